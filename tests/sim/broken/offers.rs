//! The breakages of updates that take one round.

use std::sync::Arc;

use bytes::Bytes;
use quorate::model::{NodeTag, RecordRef, Stamp};
use quorate::net::PeerService;
use quorate::wire::{Operation, RequestHeader, call, to_wire};

use super::{Sent, Served, parse};
use crate::breakage::Breakage;
use crate::world::network::Network;

/// Breaks the proposer's own copy when its offers leave.
pub(crate) fn on_sent(breakage: Breakage, network: &Network, from: NodeTag, request: &Bytes) {
    let (header, operations) = parse(request);
    for operation in operations {
        if let Operation::Accept(call::Accept {
            key,
            mut proposal,
            ring,
        }) = operation
            && proposal.own.take().is_some()
            && let Some(own) = network.service(from)
        {
            let broken = match breakage {
                Breakage::OfferUnpromised => Operation::Release(call::Release {
                    key,
                    ballot: to_wire(RecordRef::from(proposal.record).version),
                }),
                Breakage::OfferStoredFirst => Operation::Accept(call::Accept {
                    key,
                    proposal,
                    ring,
                }),
                _ => return,
            };
            super::serve(&own, &header, broken);
        }
    }
}

/// `None`: no such breakage concerns the operation.
pub(super) fn serve(
    breakage: Breakage,
    network: &Network,
    sent: Sent,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let Operation::Accept(call::Accept {
        key,
        mut proposal,
        ring,
    }) = operation
    else {
        return None;
    };
    let (mut own, ballot) = (
        proposal.own_promise()?,
        RecordRef::from(proposal.record).version,
    );
    match breakage {
        Breakage::OfferReusesBallot => {
            let held = super::held(&super::serve(
                &network.service(sent.from)?,
                header,
                Operation::Summary(call::Summary { key }),
            ));
            let version = held.filter(|next| next.node == ballot.node && *next > ballot)?;
            let mut record = RecordRef::from(proposal.record);
            (record.version, record.expiry.version) = (version, version);
            (proposal.record, proposal.own) = (record.into(), None);
            return Some(super::serve(
                service,
                header,
                Operation::Accept(call::Accept {
                    key,
                    proposal,
                    ring,
                }),
            ));
        }
        Breakage::OfferAfterWrite => own.held = Some(Stamp::fresh(ballot)),
        Breakage::OfferHidesLineage => own.results = ballot,
        Breakage::OfferReleased => drop(super::serve(
            &network.service(sent.from)?,
            header,
            Operation::Release(call::Release {
                key,
                ballot: to_wire(ballot),
            }),
        )),
        _ => return None,
    }
    let own = super::encoded(&own);
    proposal.own = Some(serde_bytes::Bytes::new(&own));
    Some(super::serve(
        service,
        header,
        Operation::Accept(call::Accept {
            key,
            proposal,
            ring,
        }),
    ))
}
