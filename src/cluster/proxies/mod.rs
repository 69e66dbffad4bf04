//! A member's side of its proxies: it briefs them, prompts them when there is news, and forgets the silent ones.

mod arrival;
mod bulletin;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep_until, timeout};
use tracing::{debug, warn};

use self::bulletin::Bulletin;
use super::membership::briefing::{BRIEFING_MAX, Briefing, CheckIn, Company, ProxyRequest};
use super::membership::{AttachedProxy, Wanted, WholeLoad};
use super::status::NodeStatus;
use quorate_core::model::{NodeTag, lock};
use quorate_core::msgpack::{decode, encode_named};
use quorate_core::ring::{Member, Role};
use quorate_env::until_tick;
use quorate_node::coordinator::Coordinator;
use quorate_node::drivers::watches::Followers;
use quorate_node::state::handoff::Owed;

/// Answers the requests that concern proxies.
#[derive(Debug)]
pub struct ProxyHost {
    status: NodeStatus,
    /// Locked while a proxy is added or forgotten.
    visits: Mutex<BTreeMap<NodeTag, LastVisit>>,
    /// The bulletin for attached proxies; `None` while no proxy needs one.
    bulletin: Mutex<Option<Arc<Bulletin>>>,
    wake: Notify,
}

/// The last check-in of a proxy.
#[derive(Debug)]
struct LastVisit {
    /// The incarnation of the proxy, and the number of the check-in.
    order: (u64, u64),
    /// Ticks are counted, not time, so that a pause of this node is not blamed on the proxy.
    silent_ticks: u32,
    had_connection: bool,
}

impl ProxyHost {
    /// A host without proxies.
    #[must_use]
    pub fn new(status: NodeStatus) -> Arc<Self> {
        Arc::new(Self {
            status,
            visits: Mutex::default(),
            bulletin: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// The coordinator of the node that hosts the proxies.
    #[must_use]
    pub const fn coordinator(&self) -> &Coordinator {
        &self.status.coordinator
    }

    /// Whether a member or an attached proxy is in the zone of this node. `None`: it is neither.
    #[must_use]
    pub fn is_in_own_zone(&self, peer: NodeTag) -> Option<bool> {
        let view = self.coordinator().view();
        let own = view.zone_of(self.coordinator().node().self_tag)?;
        let of_proxy = || Some(lock(&self.status.proxies).get(&peer)?.node.zone == own);
        view.zone_of(peer).map(|zone| zone == own).or_else(of_proxy)
    }

    /// Follows keys for the clients of this node.
    #[must_use]
    pub const fn followers(&self) -> &Followers {
        &self.status.gateway.followers
    }

    /// Starts the work of a member, until its tasks are stopped.
    pub fn start(self: &Arc<Self>, owed: watch::Receiver<Arc<Owed>>) {
        let tasks = &self.status.env.tasks;
        tasks.spawn_named("the host of proxies", Arc::clone(self).keep_informed(owed));
        if self.status.membership.keeper().is_some() {
            tasks.spawn(arrival::arrive(self.coordinator().node().clone()));
        }
    }

    /// The encoded reply to an encoded request. `None`: it is refused.
    pub fn answer<'f>(
        &'f self,
        from: NodeTag,
        request: &'f [u8],
    ) -> BoxFuture<'f, Option<Vec<u8>>> {
        Box::pin(async move {
            let status = &self.status;
            let node = self.coordinator().node();
            let request = decode(request.get(..REQUEST_BYTES_MAX).unwrap_or(request)).ok()?;
            Some(match (request, status.membership.attachment()) {
                (ProxyRequest::Prompt, Some(attachment)) => {
                    attachment.prompt(from);
                    encode_named(&())
                }
                (ProxyRequest::Outline, Some(attachment)) => encode_named(&*attachment.outline()?),
                (ProxyRequest::Prompt, None) | (_, Some(_)) => return None,
                (ProxyRequest::Outline, None) => Bulletin::of(status).outline,
                (ProxyRequest::CheckIn(check_in), None) => {
                    encode_named(&Box::pin(self.brief(from, check_in)).await?)
                }
                (ProxyRequest::List, None) => encode_named(&Vec::from_iter(
                    status.listed_proxies().iter().map(Arc::as_ref),
                )),
                (ProxyRequest::Change(request), None) => {
                    let request = decode(&request).ok()?;
                    encode_named(
                        &Box::pin(status.ring_admin().change_ring(request))
                            .await
                            .err()
                            .map(|why| why.to_string()),
                    )
                }
                (ProxyRequest::Company, None) => encode_named(&Company {
                    peers: node
                        .neighbours
                        .peers(node.self_tag, &status.coordinator.view()),
                    proxies: node.neighbours.proxies(),
                }),
            })
        })
    }

    async fn brief(&self, from: NodeTag, check_in: Box<CheckIn>) -> Option<Briefing> {
        let status = &self.status;
        let channels = self.coordinator().broadcast().channels;
        let view = status.coordinator.view();
        let ring_id = view.epoch().map(|_| view.ring_id());
        let is_of_ring = check_in
            .ring_id
            .zip(ring_id)
            .is_none_or(|(theirs, ours)| theirs == ours);
        if is_of_ring {
            self.admit(from, &check_in)?;
            status
                .policy
                .merge(&check_in.proxy.load.0.details.overrides);
            check_in
                .searching_node
                .inspect(|address| status.membership.greet(*address));
        }
        if !channels.is_announced(from) {
            let coordinator = self.coordinator().clone();
            let (done, recalled) = oneshot::channel::<()>();
            status.env.tasks.spawn(async move {
                coordinator.broadcast().recall_filters().await;
                drop(done);
            });
            // If a publisher is silent, the proxy asks again. News of the ring must not wait for that.
            let _is_late = timeout(BRIEFING_MAX / 4, recalled).await;
        }
        let fresh = || Arc::new(Bulletin::of(status));
        let bulletin = if is_of_ring {
            Arc::clone(lock(&self.bulletin).get_or_insert_with(fresh))
        } else {
            fresh()
        };
        let others = bulletin
            .others
            .iter()
            .filter(|(id, _)| check_in.unreached.contains(&id.tag()));
        let visits = lock(&self.visits);
        Some(Briefing {
            place: u16::try_from(visits.range(..from).count()).ok()?,
            proxies: u16::try_from(visits.len()).ok()?,
            outline: if bulletin.hash == check_in.known {
                Vec::new()
            } else {
                bulletin.outline.clone()
            }
            .into(),
            load: WholeLoad(bulletin.load.clone()),
            others: others
                .map(|(id, load)| (id.clone(), WholeLoad(load.clone())))
                .collect(),
            is_announced: is_of_ring && channels.is_announced(from),
        })
    }

    /// Notes a check-in. `None`: it is refused.
    fn admit(&self, from: NodeTag, check_in: &CheckIn) -> Option<()> {
        let status = &self.status;
        let node = self.coordinator().node();
        let Member {
            id,
            tag,
            role,
            incarnation,
            ..
        } = &check_in.proxy.node;
        let role_in_ring = status
            .coordinator
            .view()
            .member(from)
            .map(|member| member.role);
        let mut visits = lock(&self.visits);
        let is_overtaken = visits
            .get(&from)
            .is_some_and(|last| last.order.0 == *incarnation && last.order.1 > check_in.number);
        if is_overtaken
            || [id.tag(), *tag] != [from; 2]
            || *role != Role::Proxy
            || role_in_ring == Some(Role::Member)
        {
            return None;
        }
        let is_new = !visits.contains_key(&from);
        if is_new && visits.len() >= PROXIES_MAX {
            warn!(proxy = %id, "a proxy is refused: {PROXIES_MAX} are attached already");
            return None;
        }
        visits.insert(
            from,
            LastVisit {
                order: (*incarnation, check_in.number),
                silent_ticks: 0,
                had_connection: node.transport.connection(from).is_some(),
            },
        );
        let own_clock = status.env.clock.machine_wall();
        let proxy = AttachedProxy {
            clock_ahead_ms: check_in.clock.map(|clock| clock.ahead_of(own_clock)),
            checked_in: Some(status.env.clock.monotonic()),
            ..check_in.proxy.clone()
        };
        let offer = |proxy: &AttachedProxy| {
            (
                proxy.load.0.details.addresses.clone(),
                proxy.load.0.is_stopping,
            )
        };
        let offered = offer(&proxy);
        let before = lock(&status.proxies).insert(from, Arc::new(proxy));
        if before.is_some_and(|before| offer(&before) != offered) {
            self.wake.notify_one();
        }
        self.coordinator()
            .broadcast()
            .channels
            .set_relayed(from, &check_in.filter);
        if is_new {
            debug!(proxy = %id, "a proxy has attached");
            lock(&status.former_proxies).on_attached(from);
            node.neighbours.set_attached(from, true);
            status.membership.set_proxies(node.neighbours.proxies());
            self.wake.notify_one();
        }
        if is_new || role_in_ring.is_some() {
            // Before its upgrade, it was in the ring.
            status.membership.set_wanted(id, Wanted::Leaves);
        }
        Some(())
    }

    async fn keep_informed(self: Arc<Self>, mut owed: watch::Receiver<Arc<Owed>>) {
        let directory = &self.status.membership;
        let node = self.coordinator().node();
        let mut view = directory.view();
        let mut changes = directory.changes();
        let clock = &node.env.clock;
        let mut tick_at = clock.monotonic();
        loop {
            node.neighbours.set_connected(
                directory
                    .connected_nodes()
                    .iter()
                    .map(|entry| entry.id.tag())
                    .collect(),
            );
            if clock.monotonic() >= tick_at {
                tick_at = clock.monotonic() + until_tick(&**clock, PROXY_TICK);
                self.forget_silent();
            }
            let has_proxies = self.refresh();
            let gossiped = async {
                match &mut changes {
                    Some(changes) => changes.changed().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                Ok(()) = gossiped => {}
                Ok(()) = view.changed(), if has_proxies => {}
                Ok(()) = owed.changed(), if has_proxies => {}
                () = sleep_until(tick_at), if has_proxies => {}
            }
        }
    }

    /// Updates the bulletin, and prompts the proxies if they need it. Returns whether there are any.
    fn refresh(&self) -> bool {
        let node = self.coordinator().node();
        let next = node
            .neighbours
            .has_proxies()
            .then(|| Arc::new(Bulletin::of(&self.status)));
        let before = std::mem::replace(&mut *lock(&self.bulletin), next.clone());
        if before.is_some_and(|before| next.as_ref().is_none_or(|next| next.is_news_after(&before)))
        {
            for proxy in node.neighbours.proxies() {
                drop(ProxyRequest::Prompt.send::<()>(node, proxy, BRIEFING_MAX));
            }
        }
        next.is_some()
    }

    fn forget_silent(&self) {
        let status = &self.status;
        let node = self.coordinator().node();
        let mut visits = lock(&self.visits);
        let before = visits.len();
        visits.retain(|&proxy, last| {
            last.silent_ticks += 1;
            let is_silent = last.silent_ticks > SILENT_TICKS_MAX;
            let has_ended = last.had_connection && node.transport.connection(proxy).is_none();
            if is_silent {
                node.transport.disconnect(proxy);
            }
            if is_silent || has_ended {
                let gone = lock(&status.proxies).remove(&proxy);
                if let Some(gone) = gone {
                    lock(&status.former_proxies).on_gone(&gone, node.env.clock.monotonic());
                }
                self.coordinator().broadcast().channels.forget_peer(proxy);
                node.neighbours.set_attached(proxy, false);
            }
            !is_silent && !has_ended
        });
        if visits.len() < before {
            status.membership.set_proxies(node.neighbours.proxies());
        }
    }
}

const PROXY_TICK: Duration = Duration::from_millis(500);
/// Three check-ins in a row are missing.
const SILENT_TICKS_MAX: u32 = 9;
/// An endpoint takes 2,000 connections of nodes.
const PROXIES_MAX: usize = 1_500;
/// A check-in has 2 KiB, and nine bytes for each member that is out of reach.
const REQUEST_BYTES_MAX: usize = 32 * 1024;
