//! The ring that this node knows, and its votes on the next epoch. Both are on disk before they are used.
//!
//! Each epoch is decided once: by consensus of the voters that the epoch before it names, like an update of a key. A
//! voter is a node with its data directory: with an empty one it would forget its votes, so it does not vote until an
//! epoch names its new directory.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, TryLockError};
use std::time::Duration;
use tokio::time::Instant;

use serde_bytes::{ByteBuf, Bytes as ByteSlice};
use thiserror::Error;
use tokio::sync::watch;
use tracing::{info, warn};

use super::confirmations::Confirmations;
use super::gaps::EpochGaps;
use quorate_core::model::HlcTime;
use quorate_core::model::{NodeId, NodeTag, PartitionId, Record, RecordRef, Version, lock};
use quorate_core::ring::RingRecord;
use quorate_core::wire::{
    Answer, FrameReader, Operation, Refusal, WireProposal, WireRecord, WireVersion, call, encode,
    from_wire, to_wire,
};
use quorate_env::{Disk, DiskError, SeededRng};
use quorate_protocol::{PERMIT_AT_VOTER, loan};

/// The newest epoch of the ring that a node knows, and its votes.
pub struct RingKeeper {
    own: NodeId,
    disk: Arc<dyn Disk>,
    /// The number of the data directory.
    disk_id: u64,
    /// Locked while the disk is written, so never on a thread that serves requests.
    vote: Mutex<Vote>,
    record: watch::Sender<Option<Arc<RingRecord>>>,
    on_gain: OnceLock<OnGain>,
    gaps: EpochGaps,
    /// The last value that this node has accepted, and for which epoch.
    accepted: watch::Sender<Option<(u64, Record)>>,
    confirmations: Mutex<Confirmations>,
    /// The ID of the last ring that this node has given up. Other nodes may still send its epochs.
    forgotten: Mutex<Option<u64>>,
    /// The last epoch that this node has received, if it is not on its disk, and why.
    unstored: watch::Sender<Option<(RingRecord, String)>>,
    /// See [`Self::close`]. Read only while `vote` is locked.
    is_closed: AtomicBool,
}

/// The names of the members, for the log.
fn record_names(record: &RingRecord) -> String {
    let names = record.members.iter().map(|member| member.id.to_string());
    let shown: Vec<String> = names.take(NAMES_SHOWN).collect();
    shown.join(" ")
}

/// What a voter is requested to do in one round: to promise a ballot for an epoch, or to accept a proposal with it.
#[derive(Debug)]
pub struct VoteRequest {
    pub(super) epoch: u64,
    /// The ballot of the round.
    pub ballot: Version,
    /// A record and its lineage.
    pub(super) proposal: Option<(Record, Vec<u8>)>,
}

impl VoteRequest {
    pub(super) fn operation(&self) -> Operation<'_> {
        let epoch = self.epoch;
        let Some((record, lineage)) = &self.proposal else {
            let ballot = self.ballot.into();
            return call::RingPromise { epoch, ballot }.into();
        };
        let proposal = WireProposal::new(record.into(), lineage);
        call::RingAccept { epoch, proposal }.into()
    }
}

impl From<call::RingPromise> for VoteRequest {
    fn from(call: call::RingPromise) -> Self {
        Self {
            epoch: call.epoch,
            ballot: call.ballot.into(),
            proposal: None,
        }
    }
}

impl From<call::RingAccept<'_>> for VoteRequest {
    fn from(call: call::RingAccept<'_>) -> Self {
        let record = RecordRef::from(call.proposal.record).to_record();
        Self {
            epoch: call.epoch,
            ballot: record.version,
            proposal: Some((record, call.proposal.lineage.to_vec())),
        }
    }
}

/// Called before this node acts by an epoch: with the partitions that it must clear, and those of its own that begin empty.
pub type OnGain = Box<dyn Fn(&RingRecord, &[PartitionId], &[PartitionId]) + Send + Sync>;

/// Added to the epoch of a vote in which all nodes take part, because most voters are gone or have forgotten their votes.
pub(crate) const UNANIMOUS: u64 = 1 << 63;

/// Why the ring cannot be read.
#[derive(Debug, Error)]
pub enum RingKeeperError {
    /// The disk has failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is damaged, or from a later version.
    #[error(
        "file `ring` in the data directory is damaged or of a later version: start that version, or empty the data \
         directory; never restore it from a backup"
    )]
    Damaged,
}

/// The vote on one epoch.
#[derive(Debug, Clone, Default)]
struct Vote {
    epoch: u64,
    promised: Version,
    accepted: Option<(Record, Vec<u8>)>,
}

/// The content of the file: data directory, ring, epoch of the vote, promised ballot, accepted record and its lineage.
type Stored = (u64, ByteBuf, u64, WireVersion, Option<(ByteBuf, ByteBuf)>);

impl RingKeeper {
    /// Reads what this node knew when it stopped.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub(crate) fn open(
        own: NodeId,
        disk: Arc<dyn Disk>,
        rng: &SeededRng,
    ) -> Result<Arc<Self>, RingKeeperError> {
        let stored = disk.read(FILE)?;
        let (disk_id, vote, record) = match &stored {
            Some(bytes) => read(bytes).ok_or(RingKeeperError::Damaged)?,
            // 0 stands for an unknown one.
            None => (rng.next_u64() | 1, Vote::default(), None),
        };
        let keeper = Self {
            own,
            disk,
            disk_id,
            accepted: watch::Sender::new(
                vote.accepted.clone().map(|(value, _)| (vote.epoch, value)),
            ),
            confirmations: Mutex::default(),
            forgotten: Mutex::default(),
            unstored: watch::Sender::new(None),
            is_closed: AtomicBool::new(false),
            vote: Mutex::new(vote),
            record: watch::Sender::new(record.map(Arc::new)),
            on_gain: OnceLock::new(),
            gaps: EpochGaps::default(),
        };
        if stored.is_none() {
            keeper.save(&keeper.vote_lock(), None)?;
        }
        Ok(Arc::new(keeper))
    }

    /// The epoch that [`Self::open`] would find. Nothing is written.
    pub(crate) fn stored(disk: &dyn Disk) -> Result<Option<RingRecord>, RingKeeperError> {
        match disk.read(FILE)? {
            Some(bytes) => Ok(read(&bytes).ok_or(RingKeeperError::Damaged)?.2),
            None => Ok(None),
        }
    }

    /// The newest epoch, as it changes; `None`: this node has never been in a decided ring.
    #[must_use]
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Arc<RingRecord>>> {
        self.record.subscribe()
    }

    /// The newest epoch.
    #[must_use]
    pub fn record(&self) -> Option<Arc<RingRecord>> {
        self.record.borrow().clone()
    }

    /// The [fingerprint](RingRecord::fingerprint) of this epoch; `None` if it is not the newest one.
    #[must_use]
    pub(crate) fn fingerprint(&self, epoch: u64) -> Option<u32> {
        let record = self.record().filter(|record| record.epoch == epoch)?;
        Some(record.fingerprint())
    }

    /// Whether this node belongs to another ring than the one with this ID.
    #[must_use]
    pub fn is_of_other_ring(&self, ring_id: u64) -> bool {
        self.record().is_some_and(|known| known.ring != ring_id)
    }

    /// The peers that act by another epoch.
    #[must_use]
    pub const fn gaps(&self) -> &EpochGaps {
        &self.gaps
    }

    /// The number of the data directory.
    #[must_use]
    pub const fn disk_id(&self) -> u64 {
        self.disk_id
    }

    /// The number of this node's data directory, if the ring knows the node by a different number.
    #[must_use]
    pub fn new_disk(&self) -> Option<u64> {
        (self.record()?.member(&self.own)?.disk != self.disk_id).then_some(self.disk_id)
    }

    /// Sets what is called with the partitions of which this node becomes a home.
    pub fn set_on_gain(&self, on_gain: OnGain) {
        // Later calls have no effect.
        let _set = self.on_gain.set(on_gain);
    }

    /// See [`OnGain`].
    pub(crate) fn gain(&self, record: &RingRecord, cleared: &[PartitionId], fresh: &[PartitionId]) {
        if let Some(on_gain) = self.on_gain.get() {
            on_gain(record, cleared, fresh);
        }
    }

    /// Confirms the permit of a node for an epoch, if this is the voter that it means and no later epoch may be decided. `clock` is
    /// that of this node.
    pub fn confirm(
        &self,
        node: NodeTag,
        asked: call::Permit,
        now: Instant,
        clock: HlcTime,
    ) -> bool {
        // Locked first, so that a census in the next epoch finds the node.
        let mut confirmations = lock(&self.confirmations);
        let accepted = self.accepted.borrow().as_ref().map(|(epoch, _)| *epoch);
        let record = self.record();
        let is_confirmed = asked.disk == self.disk_id
            && accepted.max(record.as_ref().map(|known| known.epoch)) <= Some(asked.epoch);
        if is_confirmed {
            // In a later epoch, the node may ask for the longer kind.
            let lends =
                record.is_some_and(|known| known.loans().is_some() && known.epoch == asked.epoch);
            let time = if lends {
                loan::PERMIT_AT_VOTER
            } else {
                PERMIT_AT_VOTER
            };
            // A little more than the holder takes, whose reading of this clock is a later one.
            let ceiling = clock
                .millis()
                .saturating_add(loan::PERMIT_AT_HOLDER.mul_f64(1.1));
            confirmations.add(node, now, time, HlcTime::from_millis(ceiling));
        }
        is_confirmed
    }

    pub(super) fn permit_holders(&self, now: Instant) -> Option<Vec<NodeTag>> {
        lock(&self.confirmations).holders(now)
    }

    /// No node whose permit has ended may have voted for a later version.
    pub(super) fn ended_ceiling(&self, now: Instant) -> HlcTime {
        lock(&self.confirmations).ended_ceiling(now)
    }

    /// Changes whenever this node accepts a value.
    pub(crate) fn accepted(&self) -> watch::Receiver<Option<(u64, Record)>> {
        self.accepted.subscribe()
    }

    /// The value that this node has accepted for the epoch after this one.
    pub(crate) fn undecided(&self, epoch: u64) -> Option<RingRecord> {
        let accepted = self.accepted.borrow();
        let (_, value) = accepted
            .as_ref()
            .filter(|(accepted_epoch, _)| *accepted_epoch == epoch + 1)?;
        RingRecord::from_bytes(value.whole()?)
    }

    /// Whether this node may act by an epoch that a peer has sent.
    ///
    /// An epoch does not say how many copies a key has, and a node with another n would place keys differently. Peers send
    /// epochs as soon as a member is connected, which can be before gossip has shown its new parameters. So the first epoch
    /// needs evidence that they are the same: it names this data directory, or `has_peer_in_ring`. The sender tries again.
    #[must_use]
    pub fn may_receive(
        &self,
        record: &RingRecord,
        has_peer_in_ring: impl FnOnce() -> bool,
    ) -> bool {
        let own = record.member(&self.own);
        self.record().is_some()
            || own.is_some_and(|own| own.disk == self.disk_id)
            || has_peer_in_ring()
    }

    /// Takes over an epoch that was decided, if it is newer. It blocks for the disk.
    pub fn receive(&self, record: RingRecord) {
        let vote = self.vote_lock();
        let known = self.record();
        let is_news = match known.as_deref() {
            _ if self.is_closed.load(Ordering::Relaxed) => false,
            _ if *lock(&self.forgotten) == Some(record.ring) => false,
            None => true,
            Some(known)
                if known.may_become(record.ring) && record.comes_from(known.ring, known.epoch) =>
            {
                true
            }
            Some(known) if known.comes_from(record.ring, record.epoch) => false,
            Some(known) if known.ring != record.ring => {
                warn!(
                    our_members = record_names(known),
                    their_members = record_names(&record),
                    "this cluster has two rings, which do not mix. {TWO_RINGS_ADVICE}"
                );
                false
            }
            Some(known) => record.epoch > known.epoch,
        };
        if !is_news {
            return;
        }
        let saved = self.save(&vote, Some(&record));
        let error = saved.as_ref().err();
        self.unstored
            .send_replace(error.map(|error| (record.clone(), error.to_string())));
        match saved {
            Ok(()) => {
                info!(epoch = record.epoch, phase = ?record.phase, members = record.members.len(), "the ring has a new epoch");
                let mut confirmations = lock(&self.confirmations);
                if known.is_none_or(|known| {
                    known.epoch + 1 != record.epoch || known.voters() != record.voters()
                }) {
                    confirmations.on_other_voters();
                }
                self.record.send_replace(Some(Arc::new(record)));
            }
            Err(error) => {
                warn!(%error, "cannot store the new epoch of the ring: this node stays in the old one");
            }
        }
    }

    /// Takes over no more epochs, and returns the one that the next start will find. It waits for one that is being stored:
    /// such work outlives the task that has begun it. If the disk takes longer than `wait_max`, the next start may find
    /// a later one.
    pub(crate) fn close(&self, wait_max: Duration) -> Option<Arc<RingRecord>> {
        self.is_closed.store(true, Ordering::Relaxed);
        let mut left = wait_max;
        while matches!(self.vote.try_lock(), Err(TryLockError::WouldBlock)) {
            let Some(rest) = left.checked_sub(CLOSE_POLL) else {
                warn!("stopped while the disk was still storing the ring (shutdown_timeout)");
                break;
            };
            left = rest;
            std::thread::sleep(CLOSE_POLL);
        }
        self.record()
    }

    /// The error of the disk that keeps this node in an old epoch.
    #[must_use]
    pub fn storing_error(&self) -> Option<String> {
        Some(self.unstored.borrow().as_ref()?.1.clone())
    }

    /// Whether there is a [`Self::storing_error`].
    #[must_use]
    pub(crate) fn is_behind(&self) -> bool {
        self.unstored.borrow().is_some()
    }

    /// Waits until there is an epoch that the disk has refused, and returns it.
    pub(crate) async fn unstored(&self) -> Option<RingRecord> {
        let mut unstored = self.unstored.subscribe();
        let refused = unstored.wait_for(Option::is_some).await.ok()?;
        Some(refused.as_ref()?.0.clone())
    }

    /// Forgets the ring and the votes on it, so that this node can join another one. It blocks for the disk.
    pub(crate) fn forget(&self) -> Result<(), DiskError> {
        let mut vote = self.vote_lock();
        self.save(&Vote::default(), None)?;
        *vote = Vote::default();
        self.unstored.send_replace(None);
        self.accepted.send_replace(None);
        *lock(&self.forgotten) = self.record.send_replace(None).map(|record| record.ring);
        Ok(())
    }

    /// Votes on the next epoch. It blocks for the disk.
    pub fn vote<T>(&self, request: &VoteRequest, reply: impl FnOnce(Answer<'_>) -> T) -> T {
        let mut vote = self.vote_lock();
        let preempted = self.voted(&mut vote, request);
        if request.proposal.is_some() {
            return reply(Answer::of::<call::RingAccept<'_>>(preempted.map(
                |by| match by {
                    Some(by) => call::AcceptReply::Preempted { by },
                    None => call::AcceptReply::Accepted {
                        promises_next: false,
                    },
                },
            )));
        }
        let accepted = vote.accepted.as_ref();
        reply(Answer::of::<call::RingPromise>(preempted.map(
            |by| match by {
                Some(by) => call::RingPromiseReply::Preempted { by },
                None => call::RingPromiseReply::Promised {
                    record: accepted.map(|(record, _)| RecordRef::from(record).into()),
                    lineage: accepted.map(|(_, lineage)| ByteSlice::new(lineage)),
                    floor: Version::default(),
                },
            },
        )))
    }

    /// `Ok(Some)`: it has promised a newer ballot.
    fn voted(&self, last: &mut Vote, request: &VoteRequest) -> Result<Option<Version>, Refusal> {
        let VoteRequest { epoch, ballot, .. } = *request;
        let is_unanimous = epoch >= UNANIMOUS;
        let epoch = epoch & !UNANIMOUS;
        let known = self.record();
        if epoch != known.as_ref().map_or_default(|known| known.epoch) + 1 {
            return Err(Refusal::OtherRing);
        }
        let own = (self.own.tag(), self.disk_id);
        if known.is_some_and(|known| !known.voters().contains(&own) && !is_unanimous) {
            return Err(Refusal::NoVote);
        }
        let mut vote = match last.epoch == epoch {
            true => last.clone(),
            false => Vote {
                epoch,
                ..Vote::default()
            },
        };
        let is_accept = request.proposal.is_some();
        if ballot < vote.promised || (ballot == vote.promised && !is_accept) {
            return Ok(Some(vote.promised));
        }
        vote.promised = ballot;
        if is_accept {
            vote.accepted.clone_from(&request.proposal);
        }
        self.save(&vote, self.record().as_deref())
            .map_err(|error| {
                warn!(%error, "cannot store a vote on the ring");
                Refusal::Busy
            })?;
        if let Some((value, _)) = vote.accepted.as_ref().filter(|_| is_accept) {
            self.accepted.send_replace(Some((epoch, value.clone())));
        }
        *last = vote;
        Ok(None)
    }

    fn save(&self, vote: &Vote, record: Option<&RingRecord>) -> Result<(), DiskError> {
        let Vote {
            epoch,
            promised,
            accepted,
        } = vote;
        let record = record.map_or_default(RingRecord::to_bytes);
        let accepted = accepted.as_ref().map(|(record, lineage)| {
            let mut encoded = Vec::new();
            encode(&WireRecord::from(RecordRef::from(record)), &mut encoded);
            (ByteBuf::from(encoded), ByteBuf::from(lineage.clone()))
        });
        let stored: Stored = (
            self.disk_id,
            ByteBuf::from(record),
            *epoch,
            to_wire(*promised),
            accepted,
        );
        let mut bytes = Vec::new();
        encode(&stored, &mut bytes);
        // Always as long, so that a node with a full disk follows the ring: changes would wait for it.
        let length = (2 * bytes.len()).next_power_of_two().max(LENGTH_MIN);
        bytes.resize(length, 0);
        self.disk.write(FILE, &bytes)
    }

    fn vote_lock(&self) -> MutexGuard<'_, Vote> {
        // std Mutex: never held across an await.
        lock(&self.vote)
    }
}

fn read(bytes: &[u8]) -> Option<(u64, Vote, Option<RingRecord>)> {
    let (disk, record, epoch, promised, accepted): Stored =
        FrameReader::new(bytes).read_own().ok()?;
    let record = match record.is_empty() {
        true => None,
        false => Some(RingRecord::from_bytes(&record)?),
    };
    let accepted = match accepted {
        None => None,
        Some((accepted, lineage)) => {
            let accepted: WireRecord<'_> = FrameReader::new(&accepted).read_own().ok()?;
            Some((RecordRef::from(accepted).to_record(), lineage.into_vec()))
        }
    };
    let vote = Vote {
        epoch,
        promised: from_wire(promised),
        accepted,
    };
    Some((disk, vote, record))
}

impl fmt::Debug for RingKeeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingKeeper")
            .field("own", &self.own)
            .finish_non_exhaustive()
    }
}

/// What to do about two rings of one cluster.
pub const TWO_RINGS_ADVICE: &str = "Keep one: the ring that has the data, usually the larger. It may not be this node's: \
    compare `quorate ring status` on a node of each. Then stop the nodes of the ring that you give up, empty their \
    data_dir (its keys are lost), set `seeds` to nodes of the ring that stays, and start them";
const NAMES_SHOWN: usize = 20;
/// The length of the file for up to some sixty nodes.
const LENGTH_MIN: usize = 64 * 1024;
/// The file in the data directory.
const FILE: &str = "ring";
/// How often a stop looks whether the disk has finished.
const CLOSE_POLL: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use quorate_core::model::{HlcTime, NodeTag};
    use quorate_core::ring::{MemberState, RingMember, Role};
    use quorate_core::wire::{WireProposal, call};
    use quorate_env::MemoryDisk;

    fn ballot(hlc: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(3),
        }
    }

    fn open(disk: &Arc<MemoryDisk>) -> Arc<RingKeeper> {
        let disk = Arc::clone(disk) as Arc<dyn Disk>;
        RingKeeper::open("a".parse().unwrap(), disk, &SeededRng::from_seed(1)).unwrap()
    }

    fn promise(keeper: &RingKeeper, epoch: u64, hlc: u64) -> String {
        let promise = VoteRequest::from(call::RingPromise {
            epoch,
            ballot: to_wire(ballot(hlc)),
        });
        keeper.vote(&promise, |answer| match answer {
            Answer::Promise(record, ..) => {
                let value =
                    record.and_then(|record| RecordRef::from(record).value.map(<[u8]>::to_vec));
                format!(
                    "promised {:?}",
                    value.map(|value| String::from_utf8(value).unwrap())
                )
            }
            Answer::Preempted((hlc, _)) => format!("preempted by {hlc}"),
            other => format!("{other:?}"),
        })
    }

    fn member(disk: u64) -> RingMember {
        RingMember {
            id: "a".parse().unwrap(),
            disk,
            role: Role::Member,
            zone: String::new(),
            weight: 1,
            state: MemberState::Up,
            place: None,
            next: None,
        }
    }

    #[test]
    fn the_first_epoch_needs_evidence_of_the_same_parameters() {
        let keeper = open(&Arc::default());
        let with_disk = |disk| RingRecord::first(1, vec![member(disk)]);
        let own = with_disk(keeper.disk_id());
        let emptied = with_disk(2);
        assert!(!keeper.may_receive(&emptied, || false));
        assert!(keeper.may_receive(&emptied, || true));
        assert!(keeper.may_receive(&own, || false));
        keeper.receive(emptied.clone());
        assert!(keeper.may_receive(&emptied.advance(), || false));
    }

    #[test]
    fn the_next_start_finds_the_epoch_with_which_the_keeper_was_closed() {
        let disk = Arc::new(MemoryDisk::default());
        let keeper = open(&disk);
        let first = RingRecord::first(1, vec![member(keeper.disk_id())]);
        keeper.receive(first.clone());
        assert_eq!(keeper.close(Duration::MAX).unwrap().epoch, 1);
        keeper.receive(first.with_disk(&"a".parse().unwrap(), 77));
        assert_eq!(open(&disk).record().unwrap().epoch, 1);
    }

    #[test]
    fn a_disk_that_hangs_does_not_keep_the_keeper_from_closing() {
        let keeper = open(&Arc::default());
        keeper.receive(RingRecord::first(1, vec![member(keeper.disk_id())]));
        let _is_storing = keeper.vote_lock();
        assert_eq!(keeper.close(4 * CLOSE_POLL).unwrap().epoch, 1);
    }

    #[test]
    fn votes_and_epochs_survive_a_restart() {
        let disk = Arc::new(MemoryDisk::default());
        let keeper = open(&disk);
        assert_eq!(promise(&keeper, 1, 5), "promised None");
        let record = Record::value(ballot(5), None, Bytes::from_static(b"ring"));
        let accept = |epoch| {
            VoteRequest::from(call::RingAccept {
                epoch,
                proposal: WireProposal::new((&record).into(), b""),
            })
        };
        keeper.vote(&accept(1), |answer| {
            assert_eq!(answer, Answer::Accepted(false));
        });
        let disk_id = keeper.disk_id();
        drop(keeper);
        let keeper = open(&disk);
        assert_eq!(keeper.disk_id(), disk_id);
        assert_eq!(promise(&keeper, 1, 4), "preempted by 5");
        assert_eq!(promise(&keeper, 1, 6), "promised Some(\"ring\")");
        keeper.vote(&accept(1), |answer| {
            assert_eq!(answer, Answer::Preempted(to_wire(ballot(6))));
        });
        assert_eq!(promise(&keeper, 2, 9), "Refused(OtherRing)");
        // Once an epoch is decided, its voters decide the next one.
        let first = RingRecord::first(1, vec![member(disk_id)]);
        keeper.receive(first.clone());
        assert_eq!(promise(&keeper, 1, 9), "Refused(OtherRing)");
        assert_eq!(promise(&keeper, 2, 9), "promised None");
        keeper.receive(first.with_disk(&"a".parse().unwrap(), 77));
        assert_eq!(
            promise(&keeper, 3, 9),
            "Refused(NoVote)",
            "another data directory votes"
        );
        // Neither an older epoch nor another ring replaces it.
        keeper.receive(first);
        keeper.receive(
            RingRecord::first(2, Vec::new())
                .with_disk(&"a".parse().unwrap(), 1)
                .advance(),
        );
        drop(keeper);
        assert_eq!(open(&disk).record().unwrap().epoch, 2);
    }
}
