//! The tasks with which a proxy keeps in touch with each member.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::info;
use xxhash_rust::xxh3::xxh3_64;

use super::Attachment;
use super::sightings::{Sightings, Touch};
use crate::membership::briefing::{BRIEFING_MAX, Briefing, CheckIn, Outline, ProxyRequest};
use crate::membership::directory::ProxySide;
use crate::membership::peer::LOST_GRACE;
use crate::membership::views::log_changes;
use quorate_core::model::{Backoff, NodeTag, lock};
use quorate_core::msgpack::decode;
use quorate_core::ring::View;
use quorate_env::until_tick;
use quorate_net::CallError;
use quorate_node::context::NodeContext;
use quorate_node::state::pubsub::Channels;

/// An attachment with the node that it serves.
#[derive(Debug)]
pub(super) struct Attending {
    pub(super) attachment: Attachment,
    pub(super) node: NodeContext,
    pub(super) channels: Arc<Channels>,
}

impl Attending {
    /// Changes what is known, and acts on it.
    pub(super) fn revise<T>(self: &Arc<Self>, change: impl FnOnce(&mut Sightings) -> T) -> T {
        let state = &self.attachment.0;
        let mut sightings = lock(&state.sightings);
        let result = change(&mut sightings);
        sightings.conclude(self.node.env.clock.monotonic());

        let mut followers = lock(&state.followers);
        let gone = followers.extract_if(.., |tag, _| !sightings.nodes.contains_key(tag));
        let gone = Vec::from_iter(gone.map(|(tag, (tasks, _))| {
            tasks.stop();
            tag
        }));
        for &tag in sightings.nodes.keys() {
            followers.entry(tag).or_insert_with(|| {
                let tasks = self.node.env.tasks.child();
                let wake = Arc::<Notify>::default();
                tasks.spawn(Arc::clone(self).follow(tag, Arc::clone(&wake)));
                (tasks, wake)
            });
        }
        drop(followers);

        // A node that has just got its first check-in takes this proxy for connected, before the reply is here.
        let nodes = sightings
            .nodes
            .iter()
            .filter(|(_, node)| !sightings.is_foreign(node));
        self.node
            .neighbours
            .set_connected(nodes.map(|(tag, _)| *tag).collect());
        self.channels.choose_relays(sightings.relays(), &gone);
        self.publish_view(&sightings);
        state.changes.send_replace(());
        result
    }

    fn publish_view(&self, sightings: &Sightings) {
        let state = &self.attachment.0;
        let before = Arc::clone(&state.view.borrow());
        let Some(ring) = sightings.adopted.as_ref().filter(|record| {
            record.ring().is_some() && (before.epoch().is_some() || sightings.has_met_all())
        }) else {
            return;
        };
        self.node.versions.set_oldest_peer(
            sightings
                .witnesses()
                .map(|outline| outline.oldest_peer)
                .fold(ring.oldest_peer, u32::min),
        );
        let members = sightings.members();
        let own = self.node.self_tag;
        let zone = lock(&state.own).0.zone.clone();
        let view = if before.ring_id() != ring.ring_id {
            info!(
                epoch = ring.version,
                members = members.len(),
                "attached to a ring"
            );
            // The epochs of another ring mean nothing in this one.
            View::new(before.params().clone(), Vec::new()).turn(ring.version, ring.phase, members)
        } else if before.version() != ring.version
            || before.members() != members
            || before.zone_of(own) != Some(&zone)
        {
            let view = before.turn(ring.version, ring.phase, members);
            log_changes(&before, &view);
            view
        } else {
            return;
        };
        state.view.send_replace(Arc::new(
            view.with_loss_state(ring.loss_state)
                .with_loans(&ring.loans)
                .with_ring_id(ring.ring_id)
                .seen_by(own, zone),
        ));
    }

    /// Checks in with one node, for as long as that is wanted.
    async fn follow(self: Arc<Self>, member: NodeTag, wake: Arc<Notify>) {
        let mut known = 0;
        let mut backoff = RETRIES;
        let mut was_turned_away = false;
        loop {
            if !Box::pin(self.connect(member, &wake)).await {
                // The search may replace its outline meanwhile.
                known = 0;
                self.set_touch(member, Touch::Lost);
                let _elapsed = timeout(self.jittered(&mut backoff), wake.notified()).await;
                continue;
            }
            let checked_in = Box::pin(self.check_in(member, &mut known)).await;
            // A handshake seems to succeed even if the member refuses this node's certificate.
            let is_turned_away = matches!(checked_in, Ok(false) | Err(CallError::ConnectionLost));
            let is_refused =
                std::mem::replace(&mut was_turned_away, is_turned_away) && is_turned_away;
            match checked_in {
                Ok(true) if self.is_foreign(member) => {
                    // Its replies must count in no quorum.
                    self.node.transport.disconnect(member);
                    sleep(self.jittered(&mut backoff)).await;
                }
                Ok(true) => {
                    backoff = RETRIES;
                    tokio::select! {
                        biased;
                        () = wake.notified() => {}
                        () = self.channels.offer_due(member) => {}
                        () = sleep(until_check_in(&self.node)) => {}
                    }
                }
                failed @ (Ok(false) | Err(_)) => {
                    self.channels.on_offer_ended(member, &[]);
                    self.set_touch(
                        member,
                        if is_refused || failed == Err(CallError::Unreachable) {
                            Touch::Lost
                        } else {
                            Touch::Silent
                        },
                    );
                    sleep(self.jittered(&mut backoff)).await;
                }
            }
        }
    }

    /// Proxies that have lost a member together must not all come back together.
    fn jittered(&self, backoff: &mut Backoff) -> Duration {
        backoff
            .take()
            .mul_f64(1.0 - self.node.env.rng.fraction() / 2.0)
    }

    /// Returns whether there is a connection. A dial that takes long begins again if there is news of the node.
    async fn connect(self: &Arc<Self>, member: NodeTag, wake: &Notify) -> bool {
        let state = &self.attachment.0;
        loop {
            let known = lock(&state.sightings)
                .nodes
                .get(&member)
                .map(|node| (node.member.quic.to_string(), node.touch));
            let Some((address, touch)) = known else {
                return false;
            };
            let news = async {
                if touch == Touch::Untried {
                    pending::<()>().await;
                }
                sleep(LOST_GRACE).await;
                self.set_touch(member, Touch::Lost);
                wake.notified().await;
            };
            tokio::select! {
                biased;
                dialled = state.dialler.dial(&address, Some(member)) => return dialled.ok() == Some(member),
                () = news => {}
            }
        }
    }

    /// Checks in with a member, and returns whether the member accepted that. `known`: the hash of the member's last
    /// outline.
    async fn check_in(
        self: &Arc<Self>,
        member: NodeTag,
        known: &mut u64,
    ) -> Result<bool, CallError> {
        let state = &self.attachment.0;
        let clock = &self.node.env.clock;
        let is_first_relay = self.channels.first_relay() == Some(member);
        let filter = self.channels.offer_filter(member, clock.monotonic());
        let request = self.request(*known, filter.clone(), is_first_relay);
        let briefing: Option<Box<Briefing>> = request.ask(&self.node, member, BRIEFING_MAX).await?;
        if let Some(node) = lock(&state.sightings).nodes.get_mut(&member) {
            node.is_refusing = briefing.is_none();
        }
        let Some(briefing) = briefing else {
            return Ok(false);
        };
        self.channels
            .on_offer_ended(member, if briefing.is_announced { &filter } else { &[] });
        let outline = decode::<Outline>(&briefing.outline).ok().map(Arc::new);
        if let Some(outline) = &outline {
            // First, because it may show that the node belongs to another ring.
            *known = xxh3_64(&briefing.outline);
            self.on_outline(member, outline);
        }

        let mut sightings = lock(&state.sightings);
        if is_first_relay {
            let members = state.view.borrow().members().len();
            let proxies = usize::from(briefing.proxies);
            self.node
                .env
                .tasks
                .watchdog()
                .set_place(members + usize::from(briefing.place), members + proxies);
            self.node.neighbours.set_proxy_count(proxies);
            sightings.hearsay = briefing
                .others
                .into_iter()
                .map(|(id, load)| (id, load.0))
                .collect();
        }
        let has_hearsay = !sightings.hearsay.is_empty();
        let Some(node) = sightings.nodes.get_mut(&member) else {
            return Ok(true);
        };
        let load = briefing.load.0;
        let is_news = node.touch != Touch::Replies
            || has_hearsay
            || node
                .load
                .as_ref()
                .is_none_or(|before| before.concerns_proxies(&load));
        node.touch = Touch::Replies;
        node.load = Some(load);
        node.replied_at = clock.monotonic();
        if let Some(port) = node
            .outline
            .as_ref()
            .and_then(|outline| outline.background_port)
        {
            state.dialler.set_background_port(member, port);
        }
        drop(sightings);
        if is_news {
            self.revise(|_| ());
        }
        Ok(true)
    }

    fn request(&self, known: u64, filter: Vec<u8>, is_first_relay: bool) -> ProxyRequest {
        let state = &self.attachment.0;
        let proxy = self.attachment.introduction();
        let sightings = lock(&state.sightings);
        ProxyRequest::CheckIn(Box::new(CheckIn {
            proxy,
            number: state.check_ins.fetch_add(1, Ordering::Relaxed),
            ring_id: sightings.ring(),
            known,
            filter: filter.into(),
            unreached: if is_first_relay {
                sightings.unreached()
            } else {
                BTreeSet::new()
            },
            searching_node: lock(&state.searching_node).take(),
            clock: Some(self.node.env.clock.machine_wall()),
        }))
    }

    pub(super) fn on_outline(self: &Arc<Self>, from: NodeTag, outline: &Arc<Outline>) {
        let now = self.node.env.clock.monotonic();
        for doubted in self.revise(|sightings| sightings.on_outline(from, outline, now)) {
            self.attachment.prompt(doubted);
        }
    }

    fn set_touch(self: &Arc<Self>, member: NodeTag, touch: Touch) {
        self.revise(|sightings| {
            if let Some(node) = sightings.nodes.get_mut(&member) {
                // Only a reply brings a lost node back.
                node.touch = if node.touch == Touch::Untried {
                    Touch::Lost
                } else {
                    node.touch.max(touch)
                };
            }
        });
    }

    fn is_foreign(&self, member: NodeTag) -> bool {
        let sightings = lock(&self.attachment.0.sightings);
        sightings
            .nodes
            .get(&member)
            .is_some_and(|node| sightings.is_foreign(node))
    }
}

/// All check-ins of a proxy share one wake-up, and those of different proxies are spread out.
pub(crate) fn until_check_in(node: &NodeContext) -> Duration {
    let offset = Duration::from_millis(node.self_tag.0 % CHECK_IN_MS);
    let interval = Duration::from_millis(CHECK_IN_MS);
    let wait = until_tick(&*node.env.clock, interval) + offset;
    wait.checked_sub(interval)
        .filter(|left| !left.is_zero())
        .unwrap_or(wait)
}

/// The time between a proxy's check-ins: as often as a quiet ring gossips.
const CHECK_IN_MS: u64 = 1_500;
const RETRIES: Backoff = Backoff::millis(20, 1_000);
