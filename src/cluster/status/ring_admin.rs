//! What an administrator asks of the ring through a node.

use futures_util::future::BoxFuture;

use super::NodeStatus;
use crate::change::copy_sizes::{CopySizes, LISTING_MAX};
use crate::change::error::RingRequestError;
use crate::change::plan::{PlanRequest, RingPlan};
use crate::change::requests::{RingDesk, RingLoss, RingRequest, StuckRing};
use crate::membership::AttachedProxy;
use crate::membership::Wanted;
use crate::membership::briefing::{BRIEFING_MAX, ProxyRequest};
use quorate_core::model::{NodeId, lock};
use quorate_core::msgpack::encode_named;
use quorate_node::ring_wide::Keyspace;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Requests, plans and examines changes of the ring.
#[derive(Debug, Clone, Copy)]
pub struct RingAdmin<'a>(pub(super) &'a NodeStatus);

impl RingAdmin<'_> {
    /// Requests a change of the ring, which then runs in the background.
    ///
    /// # Errors
    /// Says why it is not possible, and what to do.
    pub fn change_ring<'f>(
        self,
        request: RingRequest,
    ) -> BoxFuture<'f, Result<(), RingRequestError>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let own = self.0.self_id.clone();
            let view = self.0.coordinator.view().unlent();
            if self.0.membership.attachment().is_some() {
                return self.change_as_proxy(request).await;
            }
            let Some(request) = self.without_proxies(request) else {
                return Ok(());
            };
            if let RingRequest::Leave(name) = &request
                && name.as_ref().is_none_or(|name| name == own.as_str())
                && self.0.is_stopping.load(Ordering::Relaxed)
            {
                // The others would take it for down, and not wait for its hints.
                return Err(RingRequestError::IsDraining(own));
            }
            let quorum = self.0.coordinator.node().quorum;
            let directory = Arc::clone(&self.0.membership);
            let submit = move || {
                let desk = RingDesk {
                    own: &own,
                    quorum,
                    view: &view,
                    directory: &*directory,
                };
                // Before the reply: otherwise a crash would lose a request that was acknowledged.
                desk.submit(&request).inspect(|()| directory.save_wanted())
            };
            self.0.env.tasks.offload(submit).await?
        })
    }

    /// The part of a request that concerns members. Proxies are not in the ring, so they are only no longer shown as down.
    fn without_proxies(self, request: RingRequest) -> Option<RingRequest> {
        match request {
            RingRequest::Leave(Some(name))
            | RingRequest::Remove(name)
            | RingRequest::Replace(name, _)
                if self.dismiss_proxy(&name) =>
            {
                None
            }
            RingRequest::RemoveForced(mut names) if !names.is_empty() => {
                names.retain(|name| !self.dismiss_proxy(name));
                (!names.is_empty()).then_some(RingRequest::RemoveForced(names))
            }
            request => Some(request),
        }
    }

    /// Returns whether this is the name of a proxy. If it was shown as down, the other members forget it too.
    fn dismiss_proxy(self, name: &str) -> bool {
        let Some(id) = name
            .parse::<NodeId>()
            .ok()
            .filter(|_| self.0.is_proxy(name))
        else {
            return false;
        };
        if lock(&self.0.former_proxies).dismiss(id.tag()) {
            let node = self.0.coordinator.node();
            let request = encode_named(&RingRequest::Remove(name.to_owned()));
            let request = ProxyRequest::Change(request.into());
            for member in self.0.coordinator.view().unlent().members() {
                if member.reachable && member.tag != node.self_tag {
                    drop(request.send::<Option<String>>(node, member.tag, BRIEFING_MAX));
                }
            }
        }
        true
    }

    /// A proxy decides only whether it is listed. It passes other requests on to a member.
    async fn change_as_proxy(self, request: RingRequest) -> Result<(), RingRequestError> {
        let NodeStatus {
            self_id,
            membership,
            coordinator,
            ..
        } = self.0;
        let wanted = match &request {
            RingRequest::Join => Wanted::Stays,
            RingRequest::Leave(name)
                if name.as_ref().is_none_or(|name| name == self_id.as_str()) =>
            {
                Wanted::Leaves
            }
            _ => {
                let member = coordinator
                    .broadcast()
                    .channels
                    .first_relay()
                    .ok_or(RingRequestError::Unanswered)?;
                let request = ProxyRequest::Change(encode_named(&request).into());
                let refusal: Option<String> = request
                    .send(coordinator.node(), member, 2 * BRIEFING_MAX)
                    .await
                    .or(Err(RingRequestError::Unanswered))?;
                // The command goes on to watch the change in this proxy's status.
                tokio::time::sleep(BRIEFING_MAX / 2).await;
                return refusal.map_or(Ok(()), |why| Err(RingRequestError::OfMember(why)));
            }
        };
        membership.set_wanted(self_id, wanted);
        Ok(())
    }

    /// What is given up if the nodes with these names are removed by force.
    #[must_use]
    pub fn ring_loss(self, names: &[String]) -> RingLoss {
        let w = self.0.coordinator.node().quorum.w();
        RingLoss::of(&self.0.coordinator.view().unlent(), w, names)
    }

    /// What a change of the ring would move.
    ///
    /// # Errors
    /// Says why it is not possible.
    pub fn plan_ring<'f>(
        self,
        mut request: PlanRequest,
    ) -> BoxFuture<'f, Result<RingPlan, RingRequestError>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let view = self.0.coordinator.view().unlent();
            let known = self.0.membership.candidates();
            let proxies = self.0.all_proxies().await;
            let is_proxy = |name: &str| {
                let is_listed = |proxy: &Arc<AttachedProxy>| {
                    proxy.node.id.as_str() == name && view.member(proxy.node.tag).is_none()
                };
                self.0.is_proxy(name) || proxies.iter().any(is_listed)
            };
            request.leaving.retain(|name| !is_proxy(name));
            let stored = self.0.stored(&view, &self.0.membership.loads());
            let store = Arc::clone(&self.0.store);
            let replica = Arc::clone(&self.0.replica);
            let quorum = self.0.coordinator.node().quorum;
            let own = self.0.self_id.tag();
            // These go through the records, and place a large ring several times.
            let measure = move || {
                // The replica of a former home is out of date.
                let is_held = |partition| {
                    view.homes(partition).contains(&own) && replica.is_complete(partition)
                };
                let sizes = CopySizes::measure(&store, is_held);
                let unknown = request.unknown_by_source(&view, &known, &sizes);
                (sizes, unknown, view, known, request)
            };
            let (mut sizes, unknown, view, known, request) =
                self.0.env.tasks.compute(measure).await?;
            let deadline = self.0.env.clock.monotonic() + LISTING_MAX;
            for (source, partitions) in unknown?.into_iter().filter(|(source, _)| *source != own) {
                let keys = |wanted: &_| {
                    Keyspace::of(&self.0.coordinator).keys_of(source, wanted, deadline)
                };
                sizes.list(partitions, keys).await;
            }
            let plan = move || {
                let plan = RingPlan::new(&view, stored, &sizes, &request, &known)?;
                request.check_rest(&view, &known, quorum).map(|()| plan)
            };
            let plan = self.0.env.tasks.compute(plan).await??;
            Ok(plan.at_speed(self.0.transfers.speed()))
        })
    }

    /// Why the ring does not change although it should; `None`: nothing holds it up.
    #[must_use]
    pub fn stuck_change(self) -> Option<StuckRing> {
        let view = self.0.coordinator.view().unlent();
        let desk = RingDesk {
            own: &self.0.self_id,
            quorum: self.0.coordinator.node().quorum,
            view: &view,
            directory: &*self.0.membership,
        };
        desk.why_stuck(
            self.0
                .change_timer
                .has_stalled(view.version(), self.0.env.clock.monotonic()),
        )
    }
}
