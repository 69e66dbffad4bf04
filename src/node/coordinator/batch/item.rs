//! One request of a batch: its state machine and its outcome.

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::nearest::Distances;
use crate::clock::trust::JUMP_MS;
use crate::context::NodeContext;
use crate::coordinator::slot::{Deferred, Earlier, Slot};
use crate::coordinator::state_read::StateRead;
use crate::coordinator::{Action, Inner, Outcome, Request, RequestError};
use crate::peers::voters::{other_homes, voters};
use crate::state::handoff::Owed;
use quorate_command::{ExpiryArg, Queries, Reply};
use quorate_core::model::{
    Body, Expiry, HashedKey, Kind, Lead, Level, Millis, NodeTag, PartitionId, Record, Stamp,
    Summary, Version, majority,
};
use quorate_core::ring::{Member, MemberState, View};
use quorate_core::wire::Refusal;
use quorate_protocol::snapshot::ReadAges;
use quorate_protocol::{
    FirstTry, JointVoters, NearestHomes, OtherHomes, QuorumNotMet, ReadOp, ReadPlan, StandIn,
    StandIns, Voters, Want, WriteOp, WritePlan, replica_count,
};

/// One request in progress.
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(super) struct Item {
    pub(super) key: Bytes,
    pub(super) hash: u64,
    pub(super) partition: PartitionId,
    /// The part of the batch that the request belongs to.
    pub(super) part: usize,
    /// Only replicas in the coordinator's own zone count.
    pub(super) is_local_only: bool,
    /// A replica refused the state that the others hold, because of an update in progress.
    pub(super) is_contended: bool,
    /// The read was stopped, to be repeated later.
    pub(super) deferred: Option<Deferred>,
    /// A home was not connected, or has another ring: a retry in a moment may succeed.
    pub(super) is_to_retry: bool,
    /// Stand-ins keep the partition, so an update may find the key unknown.
    is_lent: bool,
    /// The home that is asked for a final answer.
    pub(super) final_from: Option<usize>,
    pub(super) partial: Option<Box<PartialRead>>,
    pub(super) states: Option<Box<StateRead>>,
    /// `Some`: the read has to keep an order with others.
    pub(super) ages: Option<ReadAges>,
    wanted: Wanted,
    pub(super) operation: Op,
}

/// What a read of a part of a value asks, and what homes have answered.
#[derive(Default)]
pub(super) struct PartialRead {
    pub(super) queries: Queries,
    /// For each state that was evaluated on a home.
    pub(super) replies: Vec<(Stamp, Vec<Reply>)>,
    /// A home wants to be asked again, with the admission and the time of a large request.
    pub(super) is_put_off: bool,
    /// True if the read is repeated as a whole read, to repair a home.
    pub(super) needs_whole: bool,
}

/// How the requests of a batch are run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinator) enum Mode {
    /// Requests run in one order with the updates of their keys, if their levels ask for a majority.
    Ordered,
    /// The newest version wins. This needs no majority of the homes.
    Unordered,
    /// Like `Ordered`, and each record that is read is to be written back.
    WritingBack,
}

/// What a request asks for, besides its operation.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    level: Level,
    is_dump: bool,
}

/// A request that is about to become an item.
pub(super) struct Entry {
    pub(super) request: Request,
    hash: u64,
    part: usize,
    may_be_final: bool,
    is_observed: bool,
    /// `None` for a first attempt.
    earlier: Option<Box<Earlier>>,
    states: Option<Box<StateRead>>,
}

impl Entry {
    pub(super) fn of(slot: &mut Slot, part: usize) -> Self {
        Self {
            request: slot.request.clone(),
            hash: slot.hash,
            part,
            may_be_final: slot.may_be_final,
            is_observed: slot.observed.is_some(),
            earlier: slot.earlier.take(),
            states: slot.states.clone(),
        }
    }
}

pub(super) enum Op {
    Read(ReadOp),
    Write { op: WriteOp, payload: Payload },
    Expire(ExpireOp),
}

/// What a write stores.
pub(super) struct Payload {
    /// `None`: a tombstone.
    pub(super) value: Option<Bytes>,
    pub(super) expires_at: Option<Millis>,
    /// What the expiry was computed from, if that is relative.
    pub(super) ttl: Option<Ttl>,
    /// The version of the expiry, if the write passes on an existing record. `None`: the version of the write.
    pub(super) expiry_version: Option<Version>,

    /// The version of a delta of a mergeable value never changes.
    pub(super) kind: Kind,
}

/// The TTL of a write.
#[derive(Clone, Copy)]
pub(super) struct Ttl {
    /// When the TTL was turned into an expiry.
    computed: Instant,
    /// The time of a home, if it has shown that this node's clock was behind then.
    outdated_by: Option<Millis>,
}

impl Ttl {
    /// A home has refused the write of this version, and named a later one.
    pub(super) fn on_refused(&mut self, version: Version, by: Version, now: Instant) {
        let own_time = version.hlc.millis().saturating_add(now - self.computed);
        if by.node == NodeTag::NO_WRITER && by.hlc.millis().0 > own_time.0 + JUMP_MS / 2 {
            self.outdated_by.get_or_insert_with(|| by.hlc.millis());
        }
    }
}

/// A change of expiry: each replica applies it to its own record and replies with the result. From
/// then on it is like a read with a quorum of w: replicas that hold an older state are repaired.
pub(super) struct ExpireOp {
    pub(super) read: ReadOp,
    pub(super) plan: ReadPlan,
    pub(super) expiry: Expiry,
    /// The newest value's expiry before the change.
    pub(super) before: Option<(Stamp, Option<Millis>)>,
    pub(super) restamps_left: u8,
}

/// What a batch was started with.
pub(super) struct Start<'a> {
    pub(super) mode: Mode,
    pub(super) takes_large: bool,
    pub(super) shared: &'a Inner,
    pub(super) view: &'a View,
    /// The wall clock, and the monotonic one.
    pub(super) wall: Millis,
    pub(super) moment: Instant,
    /// The cluster's clock.
    pub(super) now: Millis,
    /// Which nodes hold hints, and for which homes.
    pub(super) owed: &'a Owed,
    pub(super) distances: Distances<'a>,
}

impl Item {
    pub(super) fn new(start: &Start<'_>, mut entry: Entry) -> Self {
        let Some(earlier) = entry.earlier.take() else {
            return Self::of(start, entry);
        };
        if let Earlier::Decided(record) = *earlier {
            entry.request.action = Action::Merge(record);
            return Self::of(start, entry);
        }
        let mut item = Self::of(start, entry);
        match (&mut item.operation, *earlier) {
            (Op::Write { op, .. }, Earlier::Write(write)) => op.follow(&write),
            (Op::Expire(op), Earlier::Expiry(before)) => op.before = before,
            _ => {}
        }
        item
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each action")]
    fn of(start: &Start<'_>, entry: Entry) -> Self {
        let ages = entry.is_observed.then(ReadAges::default);
        let Start {
            shared,
            view,
            wall,
            now,
            owed,
            ..
        } = *start;
        let Entry {
            request,
            hash,
            part,
            may_be_final,
            mut states,
            ..
        } = entry;
        let is_sloppy = request.counts_stand_ins();
        let Request {
            key,
            mut action,
            level,
            ..
        } = request;
        let partial = PartialRead::of(start, &mut action);
        let is_read = action.is_read();
        let is_dump = matches!(action, Action::Dump);
        let level = if is_read {
            level
        } else {
            view.write_level(level)
        };
        let partition = view.params().partitions.of(hash);
        let hashed = HashedKey {
            bytes: &key,
            hash,
            partition,
        };
        let mut homes = Homes {
            is_sloppy,
            is_ordered: start.mode != Mode::Unordered,
            may_settle: is_read
                && level == Level::Quorum
                && shared
                    .local_reads
                    .as_ref()
                    .is_some_and(|reads| reads.may_settle(view, hashed)),
            owed: owed_homes(owed, view.homes(partition)),
            ..Homes::of(shared, view, partition)
        };
        let quorum = shared.node.quorum;
        let reads = view.needed(level.read(quorum, homes.in_zone()).count);
        let writes = view.needed(level.write(quorum, homes.in_zone()).count);
        // The homes of a zone are no majority either.
        homes.is_sloppy |=
            level == Level::LocalQuorum && (1..homes.count()).contains(&homes.in_zone().into());
        if !homes.is_sloppy && usize::from(reads) == majority(homes.count()) {
            // Any majority has every write that has succeeded.
            homes.owed = Voters::NOBODY;
        }
        let is_ordinary_read = is_read && states.is_none() && start.mode == Mode::Ordered;
        let nearest = (may_be_final && is_ordinary_read && homes.may_give_final())
            .then(|| start.distances.nearest(&key, homes.homes, reads))
            .flatten();
        let read = |need, want| homes.read(start, level, need, want, nearest);
        let version = || Version {
            hlc: shared.node.clock.tick(wall),
            node: shared.node.clock.writer(shared.node.writer),
        };
        let write = |value, expiry| {
            let version = version();
            let payload = Payload::new(value, expiry, version, start.moment, &shared.node);
            let op = homes.first_write(level, writes, version, &payload);
            Op::Write { op, payload }
        };
        let operation = match action {
            _ if let Some(states) = &mut states => {
                states.need = reads;
                Op::Read(read(
                    reads,
                    Want::States {
                        needs_home: states.needs_home,
                    },
                ))
            }
            Action::Get | Action::Dump | Action::Query(_) => Op::Read(read(reads, Want::Record)),
            Action::Set(set) => write(Some(set.value), set.expiry),
            Action::Delete => write(None, None),
            Action::Merge(record) => homes.write_versioned(level, writes, &record),
            // Updates and barriers never get here.
            Action::Summary | Action::Update(_) | Action::Barrier(_) => {
                Op::Read(read(reads, Want::Summary))
            }
            Action::Expire { expiry } => {
                let plan = homes.read_plan(level, writes, Want::Summary, now);
                Op::Expire(ExpireOp::new(
                    &homes,
                    plan,
                    expiry,
                    version(),
                    shared.node.lead(),
                ))
            }
        };
        // More homes may be known in a moment.
        let is_to_retry = homes.count() < usize::from(reads.max(writes))
            && shared
                .node
                .contacts
                .on_unreachable(shared.node.self_tag, start.moment);
        Self {
            key,
            hash,
            partition,
            part,
            states,
            is_local_only: level == Level::LocalQuorum && homes.in_zone() > 0,
            // While the homes change, only an update reaches all of them.
            is_contended: homes.others.is_some() && matches!(operation, Op::Expire(_)),
            deferred: None,
            is_to_retry,
            is_lent: homes.is_lent,
            final_from: nearest.map(|nearest| nearest.first),
            partial,
            ages,
            wanted: Wanted { level, is_dump },
            operation,
        }
    }

    /// Whether a read of a part of a value has to fetch all of it.
    pub(super) fn reads_whole(&self) -> bool {
        self.partial
            .as_ref()
            .is_none_or(|partial| partial.needs_whole)
    }

    /// True if the item reads a value and has no outcome yet.
    pub(super) fn may_be_deferred(&self) -> bool {
        matches!(&self.operation, Op::Read(op) if op.wants_record() && op.outcome().is_none())
    }

    /// The stand-in with this replica number, if it is not a home.
    pub(super) fn stand_in(&self, replica: usize) -> Option<StandIn> {
        match &self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => op.stand_in(replica),
            Op::Write { op, .. } => op.stand_in(replica),
        }
    }

    pub(super) const fn level(&self) -> Level {
        self.wanted.level
    }

    /// Whether the outcome rests on the home with this number.
    pub(super) fn has_reached(&self, home: usize) -> bool {
        match &self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => op.is_confirmed_by(home),
            Op::Write { op, .. } => op.is_applied_by(home),
        }
    }

    /// Whether the item is a read that a final answer has completed.
    pub(super) fn is_final(&self) -> bool {
        self.read().is_some_and(ReadOp::is_final)
    }

    /// The item's read, if its first answer was not final and it now waits for other homes.
    pub(super) fn gone_on(&self) -> Option<&ReadOp> {
        let first = self.final_from?;
        self.read()
            .filter(|op| op.outcome().is_none() && op.has_replied(first) && !op.asks_first_alone())
    }

    /// True if the item's quorum included stand-ins.
    pub(super) const fn was_sloppy(&self) -> bool {
        match &self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => op.was_sloppy(),
            Op::Write { op, .. } => op.was_sloppy(),
        }
    }

    /// The item's read, including the read that is part of a change of expiry.
    pub(super) const fn read(&self) -> Option<&ReadOp> {
        match &self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => Some(op),
            Op::Write { .. } => None,
        }
    }

    /// The length of the newest value that a read has seen so far.
    pub(super) fn newest_bytes(&self) -> usize {
        let newest = self.read().and_then(ReadOp::newest);
        let bytes = newest.and_then(|held| held.value_bytes).unwrap_or(0);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    pub(super) const fn read_mut(&mut self) -> Option<&mut ReadOp> {
        match &mut self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => Some(op),
            Op::Write { .. } => None,
        }
    }

    pub(super) const fn has_failed(&self) -> bool {
        match &self.operation {
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => {
                matches!(op.outcome(), Some(Err(_)))
            }
            Op::Write { op, .. } => matches!(op.outcome(), Some(Err(_))),
        }
    }

    /// True if the item has stopped competing with other writes of its key.
    fn has_backed_off(&self) -> bool {
        match &self.operation {
            Op::Read(_) => false,
            Op::Write { op, .. } => op.is_contended(),
            Op::Expire(op) => op.restamps_left == 0,
        }
    }

    /// What a retry needs of this attempt; `None` if a retry is of no use.
    pub(super) fn again(&self) -> Option<Earlier> {
        if !self.has_failed() || !(self.is_to_retry || self.has_backed_off()) {
            return None;
        }
        match &self.operation {
            // The homes that have replied can decide by an update, without the missing one.
            Op::Read(_) if self.is_prevented() && self.wanted.level != Level::One => None,
            Op::Read(_) => Some(Earlier::Nothing),
            Op::Write { op, .. } if op.is_nowhere() && self.is_lent => Some(Earlier::Nothing),
            Op::Write { op, .. } if op.is_undecided() => None,
            Op::Write { op, payload } if op.is_decided() => {
                Some(Earlier::Decided(Box::new(payload.record(op.version()))))
            }
            Op::Write { op, .. } => Some(Earlier::Write(Box::new(op.clone()))),
            Op::Expire(op) => Some(Earlier::Expiry(op.before)),
        }
    }

    /// True if the item is an update that must not be sent to the homes one by one.
    pub(super) const fn is_left_to_update(&self) -> bool {
        self.is_contended && matches!(self.operation, Op::Expire(_))
    }

    /// What an update needs to know, if one must follow this failure. It follows a write that the homes have not decided, a read
    /// that a write in progress has prevented, and a change of expiry while the homes change. It does not follow a read at level
    /// `one`, where nothing is repaired before the reply.
    pub(super) fn first_try(&self, outcome: &Outcome) -> Option<FirstTry> {
        let is_prevented = *outcome == Outcome::Failed(RequestError::Contended);
        match &self.operation {
            Op::Read(_) => (is_prevented && (self.wanted.level != Level::One || self.is_unclear()))
                .then_some(FirstTry::Prevented),
            Op::Expire(_) => is_prevented.then_some(FirstTry::Skipped),
            Op::Write { op, .. } => Some(match op.first_try(self.is_to_retry)? {
                // The update must replace the expiry that this node's own replica has taken.
                FirstTry::Undecided { .. } if self.outdated_by().is_some() => FirstTry::Skipped,
                first => first,
            }),
        }
    }

    /// The time of a home that has refused a write because its expiry was computed in the past.
    pub(super) fn outdated_by(&self) -> Option<Millis> {
        match &self.operation {
            Op::Write { payload, .. } => payload.ttl?.outdated_by,
            Op::Read(_) | Op::Expire(_) => None,
        }
    }

    /// Whether only an update can find out what the client wants to know. It waits for the end of a transaction that has locked
    /// the key, and finds out when a hash expires whose fields expire, too.
    fn is_unclear(&self) -> bool {
        let (held, has_value) = match &self.operation {
            Op::Read(_) if self.states.is_some() => return false,
            Op::Read(op) => (op.outcome(), op.wants_record()),
            Op::Expire(ExpireOp { read: op, .. }) => (op.outcome(), false),
            Op::Write { .. } => (None, false),
        };
        matches!(held, Some(Ok(Some(held))) if !held.kind.is_clear(has_value))
    }

    /// Whether an update has prevented the read, so that it is retried as one.
    pub(super) fn is_prevented(&self) -> bool {
        let is_read_prevented = match &self.operation {
            Op::Read(read) | Op::Expire(ExpireOp { read, .. }) => read.is_contended(),
            Op::Write { .. } => false,
        };
        self.is_contended || is_read_prevented
    }

    /// The result for the client. Every item has an outcome once the batch has finished waiting.
    /// `now` decides what has expired.
    pub(super) fn outcome(&self, now: Millis) -> Outcome {
        if self.is_unclear() {
            return Outcome::Failed(RequestError::Contended);
        }
        let live = |held: &Option<Summary>| held.filter(|summary| summary.is_live(now));
        match &self.operation {
            Op::Read(op) => match op.outcome() {
                Some(Ok(held)) if op.wants_record() => {
                    let record = live(held).and_then(|_| op.answered());
                    if self.wanted.is_dump {
                        let seen = record.zip(*held).and_then(|(record, held)| {
                            let value = match &record.body {
                                Body::Value(value) => value.clone(),
                                Body::Large(large) => large.entries().encode(),
                                Body::Tombstone => return None,
                            };
                            Some((value, record.kind, held.expires_at))
                        });
                        return Outcome::Answered(vec![Reply::Seen(seen, None)]);
                    }
                    if let Some(replies) = record.and_then(|record| self.replies_for(record)) {
                        return Outcome::Answered(replies.to_vec());
                    }
                    match record.map(|record| (&record.body, record.kind)) {
                        Some((Body::Value(value), Kind::String)) => {
                            Outcome::Value(Some(value.clone()))
                        }
                        Some((Body::Value(value), kind)) => {
                            Outcome::Collection(kind, value.clone())
                        }
                        Some((Body::Large(large), _)) => Outcome::Large(large.clone()),
                        Some((Body::Tombstone, _)) | None => Outcome::Value(None),
                    }
                }
                Some(Ok(held)) => Outcome::Summary(live(held)),
                Some(Err(_)) if self.is_prevented() => Outcome::Failed(RequestError::Contended),
                Some(Err(error)) if self.is_lent && op.is_unvouched() => {
                    Outcome::Failed(RequestError::Read(QuorumNotMet {
                        refusal: Some(Refusal::Unknown),
                        ..*error
                    }))
                }
                Some(Err(error)) => Outcome::Failed(RequestError::Read(*error)),
                None => unanswered(),
            },
            Op::Write { op, payload } => match op.outcome() {
                Some(Ok(prior)) if payload.value.is_none() => Outcome::Deleted(prior.live),
                Some(Ok(_)) => Outcome::Written,
                Some(Err(error)) => Outcome::Failed(RequestError::Write(*error)),
                None => unanswered(),
            },
            Op::Expire(op) => match op.read.outcome() {
                Some(Ok(held)) => Outcome::Expiry {
                    existed: live(held).is_some(),
                    had_end: op.before.is_some_and(|(_, at)| at.is_some()),
                },
                Some(Err(_)) if self.is_prevented() => Outcome::Failed(RequestError::Contended),
                Some(Err(error)) => Outcome::Failed(RequestError::Write(*error)),
                None => unanswered(),
            },
        }
    }
}

impl Payload {
    fn new(
        value: Option<Bytes>,
        expiry: Option<ExpiryArg>,
        version: Version,
        now: Instant,
        node: &NodeContext,
    ) -> Self {
        let ttl = match expiry {
            Some(ExpiryArg::After(_)) => Some(Ttl {
                computed: now,
                outdated_by: None,
            }),
            Some(ExpiryArg::At(_)) | None => None,
        };
        Self {
            value,
            expires_at: expiry.map(|expiry| expiry.moment(version.hlc.millis(), node.lead())),
            ttl,
            kind: Kind::String,
            expiry_version: None,
        }
    }

    fn record(&self, version: Version) -> Record {
        Record {
            version,
            expiry: Expiry {
                version: self.expiry_version.unwrap_or(version),
                at: self.expires_at,
            },
            body: self.value.clone().map_or(Body::Tombstone, Body::Value),
            kind: self.kind,
            covers: false,
        }
    }

    fn of(record: &Record) -> Self {
        Self {
            value: record.whole().cloned(),
            expires_at: record.expiry.at,
            ttl: None,
            kind: record.kind,

            expiry_version: (!record.kind.is_mergeable()).then_some(record.expiry.version),
        }
    }
}

impl ExpireOp {
    fn new(
        homes: &Homes<'_>,
        plan: ReadPlan,
        asked: Option<ExpiryArg>,
        version: Version,
        lead: Lead,
    ) -> Self {
        let at = asked.map(|expiry| expiry.moment(version.hlc.millis(), lead));
        let plan = ReadPlan {
            // All homes must receive the change.
            voters: Voters::EVERYONE,
            frugal: false,
            is_ordered: false,
            stand_ins: match homes.is_sloppy {
                true => StandIns::ForEachFailure,
                false => StandIns::Never,
            },
            ..plan
        };
        Self {
            read: ReadOp::new(homes.count(), plan),
            plan,
            expiry: Expiry { version, at },
            before: None,
            restamps_left: RESTAMPS_MAX,
        }
    }

    /// Everything written up to this version was flushed; see [`ReadOp::on_flush`].
    pub(super) fn on_flush(&mut self, up_to: Version) {
        self.read.on_flush(up_to);
        self.before = self.before.filter(|(stamp, _)| stamp.value > up_to);
    }

    pub(super) fn note_before(&mut self, held: Option<Summary>, before: Option<Millis>) {
        let Some(stamp) = held.map(|summary| summary.stamp) else {
            return;
        };
        if self.before.is_none_or(|(newest, _)| newest < stamp) {
            self.before = Some((stamp, before));
        }
    }
}

/// The home nodes of a key, as a coordinator sees them.
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
struct Homes<'a> {
    homes: &'a [NodeTag],
    /// Whether each is in the coordinator's own zone.
    near: SmallVec<bool, 3>,
    /// The coordinator's own number, if it is one of them.
    own: Option<usize>,
    is_sloppy: bool,
    is_ordered: bool,
    is_lent: bool,
    /// A read of all of them would make the next one local.
    may_settle: bool,
    owed: Voters,
    /// While the homes change: those on both sides.
    others: Option<BothSides>,
}

/// The homes of a key on both sides of a change of the ring.
struct BothSides {
    /// Which homes need a quorum, and whether each is in the coordinator's own zone.
    voters: JointVoters,
    near: SmallVec<bool, 6>,
    of_reads: OtherHomes,
    /// The homes that leave the ring and cannot be reached.
    removed: Voters,
}

impl<'a> Homes<'a> {
    fn of(shared: &Inner, view: &'a View, partition: PartitionId) -> Self {
        let homes = view.homes(partition);
        let zone = |tag| view.zone_of(tag);
        let own_zone = zone(shared.node.self_tag);
        let is_all_near = own_zone.is_some() && !view.has_zones();
        let is_near = |&home: &NodeTag| is_all_near || zone(home) == own_zone;
        Self {
            homes,
            near: homes.iter().map(is_near).collect(),
            own: homes.iter().position(|&home| home == shared.node.self_tag),
            is_ordered: false,
            is_sloppy: false,
            is_lent: view.loan(partition).is_some(),
            may_settle: false,
            owed: Voters::NOBODY,
            others: view.others(partition).map(|_| {
                let writers = view.writers(partition);
                let is_removed =
                    |member: &Member| member.state == MemberState::Leaving && !member.reachable;
                BothSides {
                    voters: voters(view, partition),
                    near: writers.iter().map(is_near).collect(),
                    of_reads: other_homes(view, partition),
                    removed: Voters::those(writers.len(), |home| {
                        view.member(writers[home]).is_some_and(is_removed)
                    }),
                }
            }),
        }
    }

    const fn count(&self) -> usize {
        self.homes.len()
    }

    fn in_zone(&self) -> u8 {
        let near = self.near.iter().filter(|&&near| near).count();
        replica_count(near)
    }

    fn voters(&self, level: Level) -> Voters {
        if level == Level::LocalQuorum && self.in_zone() > 0 {
            Voters::those(self.count(), |home| self.near[home])
        } else {
            Voters::EVERYONE
        }
    }

    /// Whether one of the homes may complete a read by itself. If this node is one, it has just tried.
    fn may_give_final(&self) -> bool {
        self.own.is_none() && self.others.is_none() && !self.is_lent && self.owed == Voters::NOBODY
    }

    fn read(
        &self,
        start: &Start<'_>,
        level: Level,
        need: u8,
        want: Want,
        nearest: Option<NearestHomes>,
    ) -> ReadOp {
        // States are merged, and not repaired before the reply.
        let is_merging = matches!(want, Want::States { .. });
        let others = match (level, self.others.as_ref().filter(|_| !is_merging)) {
            (Level::One | Level::LocalQuorum, _) | (_, None) => OtherHomes::NONE,
            (Level::Quorum | Level::All | Level::Linearizable, Some(others)) => others.of_reads,
        };
        let plan = ReadPlan {
            others,
            strict: level == Level::Linearizable && !is_merging,
            ..self.read_plan(level, need, want, start.now)
        };
        let op = if let Some(NearestHomes {
            first,
            quorum,
            is_near,
        }) = nearest
        {
            let mut op = ReadOp::thrifty(self.count(), ReadPlan { first, ..plan }, quorum);
            if is_near && start.shared.final_odds.are_good(start.view.has_zones()) {
                op.ask_first_alone();
            }
            op
        } else if level == Level::Quorum
            && let Some(asked) = self.fastest(start, need)
        {
            ReadOp::thrifty(self.count(), plan, asked)
        } else {
            ReadOp::new(self.count(), plan)
        };
        if start.view.continues() || !self.is_sloppy {
            op.synced_only(self.is_sloppy)
        } else {
            op
        }
    }

    /// The `need` homes that are likely to reply first, with this node if it is one. `None`: all have to be asked.
    fn fastest(&self, start: &Start<'_>, need: u8) -> Option<Voters> {
        let node = &start.shared.node;
        if self.may_settle || self.others.is_some() || self.owed != Voters::NOBODY {
            return None;
        }
        let peers = match usize::from(need).saturating_sub(self.own.iter().count()) {
            0 => SmallVec::new(),
            count => {
                node.liveness(start.view, start.moment)
                    .fastest(self.homes.iter().copied(), count)?
                    .0
            }
        };
        Some(Voters::those(self.count(), |home| {
            Some(home) == self.own || peers.contains(&self.homes[home])
        }))
    }

    /// Whether a request that needs the given number of replies takes part in the order of the key's writes.
    fn orders(&self, level: Level, need: u8) -> bool {
        let are_all_voters = level != Level::LocalQuorum
            || self.in_zone() == 0
            || usize::from(self.in_zone()) == self.count();
        self.is_ordered
            && are_all_voters
            && (majority(self.count())..=self.count()).contains(&usize::from(need))
    }

    /// The write of a client.
    fn first_write(&self, level: Level, need: u8, version: Version, payload: &Payload) -> WriteOp {
        // In a loan, the delete of an unknown key is a write like any other.
        if (payload.value.is_none() && !self.is_lent) || !self.orders(level, need) {
            return self.write(level, need, version);
        }
        let node = version.node.of_writes_sent_once();
        self.write(level, need, Version { node, ..version })
            .sent_once()
    }

    /// The write of a record that has its version already.
    fn write_versioned(&self, level: Level, need: u8, record: &Record) -> Op {
        let op = self.write(level, need, record.version);
        Op::Write {
            op: if record.kind.is_mergeable() {
                op
            } else {
                op.decided()
            },
            payload: Payload::of(record),
        }
    }

    fn write(&self, level: Level, need: u8, version: Version) -> WriteOp {
        let voters = match &self.others {
            None => self.voters(level).into(),
            Some(both) => both.voters_at(level),
        };
        let plan = WritePlan {
            need,
            voters,
            is_sloppy: self.is_sloppy,
        };
        let Some(both) = &self.others else {
            return WriteOp::new(self.count(), plan, version);
        };
        let mut op = WriteOp::new(both.near.len(), plan, version);
        op.give_up_on(both.removed);
        op
    }

    fn read_plan(&self, level: Level, need: u8, want: Want, now: Millis) -> ReadPlan {
        ReadPlan {
            need,
            voters: self.voters(level),
            strict: level == Level::Linearizable,
            is_ordered: self.orders(level, need),
            frugal: level == Level::One,
            want,
            // Prefer the local copy, then one in the same zone.
            first: self
                .own
                .or_else(|| self.near.iter().position(|&near| near))
                .unwrap_or(0),
            stand_ins: match self.is_sloppy
                || (level != Level::Linearizable && usize::from(need) > majority(self.count()))
            {
                true => StandIns::WhereNeeded,
                false => StandIns::Never,
            },
            owed: self.owed,
            now,
            others: OtherHomes::NONE,
        }
    }
}

impl BothSides {
    /// Which homes must acknowledge a write. `local_quorum` needs those of its zone that reads ask.
    fn voters_at(&self, level: Level) -> JointVoters {
        let is_near = |home: usize| self.near[home] && self.voters.homes.contains(home);
        let near = Voters::those(self.near.len(), is_near);
        match level {
            Level::LocalQuorum if near != Voters::NOBODY => near.into(),
            _ => self.voters,
        }
    }
}

/// How many acknowledgements a write needs beyond a majority of the homes. `None`: it needs no majority, so it is not ordered.
pub(in crate::coordinator) fn beyond_majority(
    shared: &Inner,
    view: &View,
    request: &Request,
) -> Option<usize> {
    let partition = shared.node.hashed(view, &request.key).partition;
    let homes = Homes {
        is_ordered: true,
        ..Homes::of(shared, view, partition)
    };
    let level = view.write_level(request.level);
    let need = view.needed(level.write(shared.node.quorum, homes.in_zone()).count);
    homes
        .orders(level, need)
        .then(|| usize::from(need) - majority(homes.count()))
}

fn owed_homes(owed: &Owed, homes: &[NodeTag]) -> Voters {
    if owed.is_empty() {
        return Voters::NOBODY;
    }
    Voters::those(homes.len(), |home| !owed.stand_ins(homes[home]).is_empty())
}

/// The error of a request that no replica has answered.
pub(super) const fn no_reply(request: &Request) -> RequestError {
    if request.is_read() {
        RequestError::Read(NO_REPLIES)
    } else {
        RequestError::Write(NO_REPLIES)
    }
}

/// Never reached: the deadline gives an outcome to every item that has none.
fn unanswered() -> Outcome {
    debug_assert!(false, "an item without an outcome");
    Outcome::Failed(RequestError::Write(NO_REPLIES))
}

const NO_REPLIES: QuorumNotMet = QuorumNotMet {
    need: 0,
    got: 0,
    refusal: None,
};

/// See `VERSIONS_MAX` of [`WriteOp`].
const RESTAMPS_MAX: u8 = 32;
