//! The route `WriteBack`, and what else plain writes promise beyond consensus, which involves only a majority of the homes: w
//! acknowledgements, hints for homes that are down, and that earlier hints are taken into account.

use std::borrow::Borrow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};

use crate::coordinator::Inner;
use crate::coordinator::batch::{self, Mode, beyond_majority};
use crate::coordinator::request::{Action, Request, RequestError};
use crate::coordinator::retries::Retries;
use crate::coordinator::slot::{Deferred, Next, Slot, Slots};
use crate::transactions::RecordWriter;
use quorate_core::model::{Level, Record, majority};
use quorate_protocol::{QuorumNotMet, Route};

/// Sends the records of decided writes to all homes. A write whose level needs that fails if too few have taken it.
pub(in crate::coordinator) async fn run(shared: &Arc<Inner>, slots: &mut [&mut Slot]) {
    let view = Arc::clone(&shared.node.view.borrow());
    for some in slots.chunks_mut(WRITTEN_BACK_AT_ONCE) {
        join_all(some.iter_mut().map(|slot| async {
            let is_required = beyond_majority(shared, &view, &slot.request) > Some(0);
            slot.next = Next::Done;
            match Box::pin(WriteBack(shared).send_result(&slot.request, is_required)).await {
                Ok(was_sloppy) if is_required => slot.was_sloppy |= was_sloppy,
                Err(error) if is_required => slot.fail(error),
                Ok(_) | Err(_) => {}
            }
        }))
        .await;
    }
}

impl RecordWriter for Inner {
    fn write_back(self: Arc<Self>, records: Vec<(Bytes, Record)>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let write = |(key, record)| {
                let request = Request {
                    key,
                    action: Action::Merge(Box::new(record)),
                    level: Level::Quorum,
                    is_sloppy: false,
                };
                Slot::new(&self.node, request)
            };
            let mut writes = Vec::from_iter(records.into_iter().map(write));
            batch::run(&self, &mut Slots::from_iter(&mut writes), Mode::Ordered, 0).await;
        })
    }
}

/// Moves records between homes and stand-ins.
#[derive(Clone, Copy)]
pub(super) struct WriteBack<'a>(pub(super) &'a Arc<Inner>);

impl WriteBack<'_> {
    /// Reads the keys of which a majority of the homes may have missed a sloppy write. That brings it from the stand-ins.
    pub(super) async fn collect_hints<W: Borrow<Request>>(self, writes: &[W]) {
        let node = &self.0.node;
        let owed = Arc::clone(&self.0.owed.borrow());
        if owed.is_empty() {
            return;
        }
        let view = Arc::clone(&node.view.borrow());
        let may_have_missed = |write: &&Request| {
            let homes = view.homes(node.hashed(&view, &write.key).partition);
            let missing = homes
                .iter()
                .filter(|home| !owed.stand_ins(**home).is_empty());
            write.counts_stand_ins() && missing.count() >= majority(homes.len())
        };
        let read = |write: &Request| {
            Slot::new(
                node,
                Request {
                    key: write.key.clone(),
                    action: Action::Summary,
                    ..*write
                },
            )
        };
        let mut reads = Vec::from_iter(
            writes
                .iter()
                .map(W::borrow)
                .filter(may_have_missed)
                .map(read),
        );
        if !reads.is_empty() {
            let mut reads = Slots::from_iter(&mut reads);
            Box::pin(batch::run(self.0, &mut reads, Mode::Ordered, 0)).await;
        }
    }

    /// Writes back the results of those of these writes for which a home is away.
    pub(super) async fn leave_hints<W: Borrow<Request>>(self, writes: &[W]) {
        let node = &self.0.node;
        if writes.is_empty()
            || node
                .liveness(&node.view.borrow(), node.env.clock.monotonic())
                .missing()
                .is_empty()
        {
            return;
        }
        let takes_hints = |write: &&Request| node.presence(&write.key, true).takes_hints();
        let missed = Vec::from_iter(writes.iter().map(W::borrow).filter(takes_hints));
        for some in missed.chunks(WRITTEN_BACK_AT_ONCE) {
            join_all(
                some.iter()
                    .map(|write| Box::pin(self.send_result(write, false))),
            )
            .await;
        }
    }

    /// Sends the record of a key that an update has just written to all homes, or their stand-ins. Returns whether its
    /// quorum has needed these. Unless `is_required`, what takes long is left to anti-entropy.
    async fn send_result(self, write: &Request, is_required: bool) -> Result<bool, RequestError> {
        let node = &self.0.node;
        // A majority has the result, whatever r is.
        let read = Request {
            key: write.key.clone(),
            action: Action::Get,
            level: Level::Linearizable,
            ..*write
        };
        let mut slot = Slot::new(node, read);
        let mut retries = Retries::new(node);
        loop {
            batch::run(self.0, &mut [&mut slot], Mode::WritingBack, usize::MAX).await;
            match slot.next {
                Next::Take(Route::WriteBack) => break,
                Next::Deferred(Deferred::Large { bytes }, _)
                    if is_required && slot.large_bytes.is_none() =>
                {
                    slot.large_bytes = Some(bytes);
                }
                // A write in progress has prevented the read.
                Next::Take(_) if is_required && retries.pause().await => {}
                _ if slot.error().is_some() => return Err(self.too_few_replicas(write)),
                // The record is gone already, or large.
                _ => return Ok(false),
            }
        }
        let mut slot = Slot::new(
            node,
            Request {
                level: write.level,
                ..slot.request
            },
        );
        batch::run(self.0, &mut [&mut slot], Mode::Ordered, 0).await;
        match slot.error() {
            Some(error @ RequestError::Write(_)) => Err(error),
            Some(_) => Err(self.too_few_replicas(write)),
            None => Ok(slot.was_sloppy),
        }
    }

    fn too_few_replicas(self, write: &Request) -> RequestError {
        let quorum = self.0.node.quorum;
        RequestError::Write(QuorumNotMet {
            need: write.level.write(quorum, 0).count,
            got: quorum.n() / 2 + 1,
            refusal: None,
        })
    }
}

/// Each write-back holds a value in memory.
const WRITTEN_BACK_AT_ONCE: usize = 32;
