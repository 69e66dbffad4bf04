//! Operations on whole databases: flush and count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::consensus::UpdateError;
use crate::context::NodeContext;
use crate::coordinator::RequestError;
use crate::coordinator::retries::Retries;
use crate::replica::holds::HOLD;
use quorate_core::model::{
    Database, DatabaseSet, HlcTime, Millis, NodeTag, PartitionId, Version, majority,
};
use quorate_core::ring::View;
use quorate_core::wire::{FrameReader, HoldWords, Refusal, call, to_wire};
use quorate_env::Now;
use quorate_protocol::runner::TERM_MAX;
use quorate_protocol::times::absent_after;
use quorate_protocol::{ALL_KEYS, Presence, QuorumNotMet, Standing};

/// The operations on whole databases.
#[derive(Debug)]
pub struct Databases {
    node: Arc<NodeContext>,
    flushes_begun: AtomicU64,
}

/// A flush whose version is decided.
struct Flush {
    databases: DatabaseSet,
    up_to: Version,
    /// Under which the homes hold the databases for it.
    number: HoldWords,
}

impl Databases {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self {
            node,
            flushes_begun: AtomicU64::new(0),
        }
    }

    /// Flushes everything in these databases that was acknowledged before now, whichever node's
    /// clock its version is from.
    ///
    /// There are two rounds, and in each a majority of the home nodes of every partition must reply. In the first round
    /// the homes report the newest time that their clocks have seen, and stop promising ballots until the second one.
    /// The flush gets a version above all of these. So it covers everything that was acknowledged, and everything that
    /// an update in progress may still derive from that, because one of these homes promised its ballot before. A home
    /// that restarted without its data does not know what its clock had seen. It counts only if all homes have replied:
    /// then no acknowledged write is unknown to all of them.
    pub fn flush<'f>(
        &'f self,
        databases: &'f [Database],
    ) -> BoxFuture<'f, Result<(), RequestError>> {
        Box::pin(async move {
            if let Err(ahead_ms) = self.node.check_clock(|| false).await {
                return Err(RequestError::ClockRefused(ahead_ms));
            }
            let databases: DatabaseSet = databases.iter().copied().collect();
            let alone = self.node.alone_in(&self.node.view.borrow());
            if let Some(service) = alone {
                let stamp = || self.stamp(self.node.env.clock.wall());
                self.node.flushes.flush_alone(databases, stamp);
                service.leases.revoke_all();
                let is_kept = service.handoff.keep_flushes().await;
                let failed = || NotFlushed::refused(Refusal::HintsFailed);
                return match is_kept {
                    true => Ok(()),
                    false => Err(RequestError::Write(failed().why)),
                };
            }
            let mut retries = Retries::new(&self.node);
            let deadline = retries.deadline();
            loop {
                let begun = self.node.env.clock.monotonic();
                let flushed = self.flush_once(databases, deadline).await;
                // If a home was slow and its hold expired, another attempt may succeed.
                let is_worth_it = self.node.env.clock.monotonic() + (HOLD / 2) < deadline;
                match flushed {
                    Ok(()) => return Ok(()),
                    Err(NotFlushed { is_late: true, .. }) if is_worth_it => {
                        sleep_until(begun + PAUSE).await;
                    }
                    // Home nodes may be about to connect, as after a pause of this node.
                    Err(_) if retries.wait().await => {}
                    Err(NotFlushed { why, .. }) => return Err(RequestError::Write(why)),
                }
            }
        })
    }

    /// How many live values a database has in the whole ring, each counted once.
    pub fn count(&self, database: Database) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(async move {
            let mut retries = Retries::new(&self.node);
            loop {
                match self.count_now(database).await {
                    // Homes may get connected in a moment.
                    Err(_) if retries.wait().await => {}
                    counted => return counted,
                }
            }
        })
    }

    async fn count_now(&self, database: Database) -> Result<u64, RequestError> {
        let mut known = self.node.flushes.encoded();
        let mut all = self.count_all(database).await?;
        // A node that did not know of a flush may have counted flushed values. It knows now, so count again.
        for _ in 0..RECOUNTS_MAX {
            let before = std::mem::replace(&mut known, self.node.flushes.encoded());
            if before == known {
                break;
            }
            all = self.count_all(database).await?;
        }
        Ok(all)
    }

    /// One attempt to flush: see [`Self::flush`].
    async fn flush_once(
        &self,
        databases: DatabaseSet,
        deadline: Instant,
    ) -> Result<(), NotFlushed> {
        let clock = &self.node.env.clock;
        let view = Arc::clone(&self.node.view.borrow());
        let sequence = self.flushes_begun.fetch_add(1, Ordering::Relaxed);
        let number: HoldWords = (self.node.writer.0, sequence);
        let mut operations = self.node.frame(clock.wall());
        operations.push(call::Hold {
            databases: databases.bits(),
            flush: number,
        });
        let mut held = Held::new();
        if let Some(service) = &self.node.service {
            let complete = service.replica.complete_bits();
            if let Ok(newest) = service.hold(databases, number, clock.now()) {
                self.pass(newest, self.node.self_tag, complete, &mut held);
            }
        }
        let node = Arc::clone(&self.node);
        let mut replies = self.node.call_all(&view, &operations, move |response| {
            node.note_lease_marks(response);
            let holding = response.reply_to::<call::Hold>()?.ok();
            Ok(holding.map(|holding| (holding.newest, holding.complete.to_vec())))
        });
        let round_end = (clock.monotonic() + HOLD).min(deadline);
        let mut lacking = self.lacking(&view, &held);
        while lacking.is_some()
            && let Ok(Some((node, answer))) = timeout_at(round_end, replies.recv()).await
        {
            if let Some((newest, complete)) = answer {
                self.pass(newest, node, complete, &mut held);
                lacking = self.lacking(&view, &held);
            }
        }
        if let Some((need, got)) = lacking {
            let is_late = round_end < deadline && !replies.is_closed();
            self.release(&view, number, clock.now());
            return Err(NotFlushed::new(need, got, is_late));
        }
        if let Some(closed) = self.node.recalls_closed([ALL_KEYS]) {
            closed.await;
        }
        let up_to = self.stamp(clock.wall());
        if !self.node.clock.may_keep(up_to, clock.monotonic()) {
            // No other node would accept this version, and here it would hide acknowledged writes.
            self.release(&view, number, clock.now());
            return Err(NotFlushed::refused(Refusal::ClockDrift));
        }
        let flush = Flush {
            databases,
            up_to,
            number,
        };
        self.flush_up_to(&view, flush, &held, deadline).await
    }

    /// Flushes databases that these nodes hold for it.
    async fn flush_up_to(
        &self,
        view: &View,
        Flush {
            databases,
            up_to,
            number,
        }: Flush,
        held: &Held,
        deadline: Instant,
    ) -> Result<(), NotFlushed> {
        let clock = &self.node.env.clock;
        let mut operations = self.node.frame(clock.wall());
        operations.push(call::Flush {
            databases: databases.bits(),
            up_to: to_wire(up_to),
            flush: number,
        });
        // Count only nodes that reported their clock in the first round.
        let mut flushed = Held::new();
        let note = |node: NodeTag, flushed: &mut Held| {
            flushed.extend(held.get(&node).map(|complete| (node, complete.clone())));
        };
        let own = self.node.service.as_ref().map(|service| {
            (
                service
                    .replica
                    .flush_held(databases, up_to, number, clock.now()),
                service.handoff.keep_flushes(),
            )
        });
        let flushes = Arc::clone(&self.node.flushes);
        let mut replies = self.node.call_all(view, &operations, move |response| {
            let is_done = response.reply_to::<call::Flush>()?.is_ok();
            if is_done {
                flushes.share(databases, up_to);
            }
            Ok(is_done)
        });
        if let Some((Ok(()), is_kept)) = own
            && timeout_at(deadline, is_kept).await == Ok(true)
        {
            note(self.node.self_tag, &mut flushed);
        }
        let mut lacking = self.lacking(view, &flushed);
        let mut round_end = deadline;
        let mut known_since = clock.monotonic();
        let others = view
            .members()
            .iter()
            .filter(|member| member.tag != self.node.self_tag);
        let mut unconfirmed = others.count();
        while let Ok(Some((node, is_done))) = timeout_at(round_end, replies.recv()).await {
            if is_done {
                unconfirmed = unconfirmed.saturating_sub(1);
                note(node, &mut flushed);
            }
            let was_lacking = lacking.is_some();
            lacking = self.lacking(view, &flushed);
            if was_lacking && lacking.is_none() {
                // Wait a little for the other homes as well: a read at level `one` asks only one of them.
                known_since = clock.monotonic();
                round_end = (known_since + STRAGGLERS).min(deadline);
            }
        }
        if lacking.is_none() && unconfirmed > 0 {
            // One of them may be a runner that still holds the flushed values.
            sleep_until(known_since + TERM_MAX).await;
        }
        lacking.map_or(Ok(()), |(need, got)| Err(NotFlushed::new(need, got, true)))
    }

    /// Cancels the flush with this number, so that updates can continue.
    fn release(&self, view: &View, number: HoldWords, now: Now) {
        let none = DatabaseSet::default();
        let mut operations = self.node.frame(now.wall);
        let nothing = to_wire(Version::default());
        operations.push(call::Flush {
            databases: none.bits(),
            up_to: nothing,
            flush: number,
        });
        if let Some(replica) = self.node.replica() {
            let _late = replica.flush_held(none, Version::default(), number, now);
        }
        // Where it does not arrive, the hold expires soon.
        drop(self.node.call_all(view, &operations, |_| Ok(())));
    }

    /// Notes that a node holds databases for a flush, and moves this node's clock past its own. A
    /// node whose clock is too far ahead is ignored.
    fn pass(&self, newest: HlcTime, node: NodeTag, complete: Vec<u8>, held: &mut Held) {
        if self
            .node
            .clock
            .hlc
            .observe(newest, self.node.env.clock.wall())
            .is_ok()
        {
            held.insert(node, complete);
        }
    }

    /// The first partition with too few replies: how many it needs, and how many there are. It
    /// needs a majority of its homes, and so many that every read and every acknowledged write has
    /// one of them in its quorum. Only complete homes count, unless all homes have replied.
    fn lacking(&self, view: &View, nodes: &Held) -> Option<(usize, usize)> {
        let quorum = self.node.quorum;
        let fewest = usize::from(quorum.r().min(quorum.w()));
        let need = |homes: usize| majority(homes).max((homes + 1).saturating_sub(fewest));
        let mut partitions = view.params().partitions.all();
        partitions.find_map(|partition| {
            let homes = view.homes(partition);
            let answered = |homes: &[NodeTag]| {
                let answered = homes.iter().filter_map(|home| nodes.get(home));
                answered.fold((0, 0), |(all, complete), bits| {
                    (all + 1, complete + usize::from(has_bit(bits, partition)))
                })
            };
            let (all, complete) = answered(homes);
            let got = if all == homes.len() { all } else { complete };
            let of_homes = (need(homes.len()), got);
            // While the homes change, those on the other side must know of the flush too, whatever they hold.
            let others = view.others(partition);
            let others = others.map(|others| (need(others.len()), answered(others).0));
            let mut counts = [of_homes].into_iter().chain(others);
            counts.find(|(need, got)| got < need)
        })
    }

    fn stamp(&self, wall: Millis) -> Version {
        Version {
            hlc: self.node.clock.tick(wall),
            node: self.node.clock.writer(self.node.writer),
        }
    }

    /// Counts the live values of a database in the whole ring, each once.
    async fn count_all(&self, database: Database) -> Result<u64, RequestError> {
        let view = Arc::clone(&self.node.view.borrow());
        let wall = self.node.env.clock.wall();
        let mut operations = self.node.frame(wall);
        operations.push(call::Count {
            database: database.number() as u8,
        });
        let mut replies = self.node.call_all(&view, &operations, |response| {
            let counts = match response.reply_to::<call::Count>()? {
                Ok(counts) => counts,
                Err(call::NoReply::Refused(Refusal::Busy)) => return Ok(Err(HIDDEN)),
                Err(_) => return Ok(Ok(None)),
            };
            let mut reader = FrameReader::new(counts.pairs);
            let mut of: BTreeMap<PartitionId, u32> = BTreeMap::new();
            // To the end of the reply.
            while let Ok((partition, count)) = reader.read_own() {
                of.insert(partition, count);
            }
            Ok(Ok(Some(of)))
        });
        let mut of_nodes = BTreeMap::<_, BTreeMap<_, _>>::new();
        if let Some(replica) = self.node.replica()
            && !self.node.withholds_counts()
        {
            let own = replica.count_live(database, wall).await;
            let own = own.ok_or(HIDDEN)?.into_iter();
            of_nodes.insert(
                self.node.self_tag,
                own.filter(|(partition, _)| replica.is_complete(*partition))
                    .collect(),
            );
        }
        let begun = self.node.env.clock.monotonic();
        while let Some(patience) = patience_for_counts(&view, &of_nodes, self.node.timeout)
            && let Ok(Some((node, counts))) = timeout_at(begun + patience, replies.recv()).await
        {
            of_nodes.extend(counts?.map(|counts| (node, counts)));
        }
        let mut all = 0;
        for partition in view.params().partitions.all() {
            let of_home = |home: &NodeTag| of_nodes.get(home)?.get(&partition).copied();
            let counts = || view.homes(partition).iter().filter_map(of_home);
            // A home that has missed writes is outvoted. Of equally frequent counts, that of the first home wins.
            let votes = |count: &u32| counts().filter(|other| other == count).count();
            let count = counts().rev().max_by_key(votes);
            all += u64::from(count.ok_or(RequestError::Read(QuorumNotMet {
                need: 1,
                got: 0,
                refusal: None,
            }))?);
        }
        Ok(all)
    }
}

/// How long to wait for further counts, in all. `None`: each member with data has replied. Once a majority of the homes has
/// counted each partition, no flush can have been missed, and the others are not needed.
fn patience_for_counts(
    view: &View,
    counts: &BTreeMap<NodeTag, BTreeMap<PartitionId, u32>>,
    timeout: Duration,
) -> Option<Duration> {
    view.members()
        .iter()
        .find(|member| view.homes_held(member.tag) > 0 && !counts.contains_key(&member.tag))?;
    let has_majority = |partition| {
        let standing = |home| {
            Standing::of(counts.contains_key(&home), || {
                counts[&home].contains_key(&partition)
            })
        };
        Presence::of(view.homes(partition), None, standing).has_voters()
    };
    Some(if view.params().partitions.all().all(has_majority) {
        absent_after(timeout)
    } else {
        timeout
    })
}

/// The nodes that hold databases for a flush, with one bit per partition: whether it is complete there.
type Held = BTreeMap<NodeTag, Vec<u8>>;

fn has_bit(bits: &[u8], partition: PartitionId) -> bool {
    let place = usize::from(partition.0);
    let byte = bits.get(place / 8);
    byte.is_some_and(|byte| byte >> (place % 8) & 1 == 1)
}

/// Why a flush was not confirmed.
struct NotFlushed {
    why: QuorumNotMet,
    /// A home was slow: another attempt may succeed.
    is_late: bool,
}

impl NotFlushed {
    fn new(need: usize, got: usize, is_late: bool) -> Self {
        let why = QuorumNotMet {
            need: u8::try_from(need).unwrap_or(u8::MAX),
            got: u8::try_from(got).unwrap_or(u8::MAX),
            refusal: None,
        };
        Self { why, is_late }
    }

    fn refused(refusal: Refusal) -> Self {
        let why = QuorumNotMet {
            need: 1,
            got: 0,
            refusal: Some(refusal),
        };
        let is_late = false;
        Self { why, is_late }
    }
}

/// A home cannot count, because a term that does not end hides its writes. Another home may have missed them.
const HIDDEN: RequestError = RequestError::Update(UpdateError::Locked);
/// The most times that a count is repeated because a flush became known meanwhile. Once is rare, twice very rare.
const RECOUNTS_MAX: usize = 2;
/// Between attempts to flush.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a slow node may delay a flush that the others have acknowledged.
const STRAGGLERS: Duration = Duration::from_millis(100);
