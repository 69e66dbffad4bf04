//! What a transaction does. Knows nothing of locks or other nodes.

use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use quorate_command::{
    Commands, Host, Listing, Listings, Pace, Reply, Sighting, States, is_unchanged,
};
use quorate_core::model::{NodeTag, Published, lock};
use quorate_core::wire::MessageId;
use quorate_protocol::runner::ForwardNumber;

/// A transaction. It may be evaluated several times, each time on other states.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Work {
    /// The keys that the transaction uses, as the ring knows them. Those that scripts use without declaring them are
    /// added.
    pub(super) keys: BTreeMap<Bytes, Need>,
    /// The transaction's commands, in slices. Each slice has the time limit of one batch, and other work gets a thread
    /// between two slices.
    pub(super) slices: Arc<[Commands]>,
    pub(super) watched: Arc<[WatchedKey]>,
    pub(super) listings: Arc<Listings>,
    /// Shared by all clones.
    pub(crate) notes: Arc<Mutex<Notes>>,
    /// The size of the transaction's commands.
    pub(crate) bytes: usize,
    /// True if the transaction never changes anything.
    pub(super) is_read: bool,
    /// True if none of its scripts names a command that writes.
    pub(super) seems_to_read: bool,
    /// True if its reads must reach the proposers of their keys, as those at level `linearizable` do.
    pub(crate) is_linearizable: bool,
    /// Where the transaction is evaluated next.
    pub(super) pace: Pace,
    /// Declared keys that its script has never used. They are locked only if it does.
    pub(super) unused: BTreeSet<Bytes>,
    /// Whether a command may use keys that it does not name.
    pub(super) finds_keys: bool,
    /// The random seed. It is the same for all evaluations, so that random choices lead a script to the same keys.
    pub(super) seed: u64,
    /// How often the transaction has found undeclared keys, and how many it found last.
    pub(super) reruns: u32,
    pub(super) found_last: usize,
    /// How many runs have lacked parts of remote values.
    pub(super) lacking_runs: u32,
    /// The most keys that the transaction may use, as it began.
    pub(super) keys_max: usize,
    /// What the earlier transactions of its group add to the records.
    pub(super) grown_before: usize,
    /// Set if the transaction stands for commands that can also run singly. It is then refused if its replies have more
    /// bytes than this, or if it reaches a limit that they would not.
    pub(crate) replies_max: Option<usize>,
    /// Set if they are the commands of a pipeline: how many steps they take if they run singly.
    pub(crate) steps: Option<usize>,
    pub(super) messenger: Arc<dyn Messenger>,
    /// True if the transaction fills in [`Notes::written`], and therefore joins no group.
    pub(crate) notes_writes: bool,
    /// True if it stands for an update of one key, and is of use only in a term. Otherwise its reply is nil.
    pub(crate) is_update: bool,
    /// Where the transaction runs.
    pub(super) place: Location,
    /// How often it was told to run elsewhere.
    pub(super) redirects: u32,
    /// Set if another node has sent it: the key of its ledger, and its number in that.
    pub(super) forwarded: Option<(Bytes, ForwardNumber)>,
}

/// Where a transaction runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location {
    /// On the node of its client, unless it meets another transaction.
    Any,
    /// On the node of its client, whatever it meets.
    Here,
    /// In a term of this member.
    Runner(NodeTag),
}

/// Reaches the subscribers of all nodes.
pub(crate) trait Messenger: fmt::Debug + Send + Sync {
    /// Delivers messages in their order; those without an ID get a new one. Returns how many clients have received each.
    fn deliver<'a>(
        &'a self,
        messages: &'a [Published],
        ids: &'a [Option<MessageId>],
    ) -> BoxFuture<'a, Vec<u64>>;
    /// How many clients would receive each.
    fn count<'a>(&'a self, messages: &'a [Published]) -> BoxFuture<'a, Vec<u64>>;
}

/// What a transaction must know of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// The key's content version, and whether it exists.
    Version,
    Value,
    /// The value itself, even if it is large.
    Whole,
}

/// What the last evaluation has left for the coordinator.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub(crate) host: Host,
    /// Patterns of keys that scripts wanted to list.
    pub(crate) unlisted: BTreeSet<Listing>,
    /// The messages that the transaction publishes.
    pub(crate) messages: Vec<Published>,
    /// How many clients have received each of the messages.
    pub(super) receivers: Vec<u64>,
    /// For a forwarded transaction: the hash of its ledger, and the number of its first message in that.
    pub(super) first_message: Option<(u64, u64)>,
    /// Set if nothing was done, and the transaction is to run in this place.
    pub(super) redirect: Option<Location>,
    /// Whether the transaction was committed with pins.
    pub(crate) was_pinned: bool,
    /// The keys that the transaction has changed, as they were right afterwards.
    pub(crate) written: BTreeMap<Bytes, Sighting>,
}

/// A key that must not have changed since `WATCH`.
#[derive(Debug, Clone)]
pub struct WatchedKey {
    /// The key, as the ring uses it.
    pub key: Bytes,
    /// What `WATCH` has found.
    pub seen: Sighting,
    /// Whether the key can change in a way that its version does not show later: it is missing, or has fields that expire.
    pub(crate) is_elusive: bool,
    pub(crate) witness: Option<Arc<dyn Witness>>,
}

/// Follows a key from the time of its `WATCH`.
pub(crate) trait Witness: fmt::Debug + Send + Sync {
    /// Resolves when the witness has received the notices of all changes so far, or has given up.
    fn caught_up(&self) -> BoxFuture<'_, ()>;

    /// Whether the key is certain not to have changed so far. Must not be called under the lock of a key in the store.
    fn has_seen_nothing(&self) -> bool;
}

impl Work {
    /// Takes O(n log n) time for n mentions of keys.
    pub(crate) fn new(
        commands: Commands,
        watched: Vec<WatchedKey>,
        seed: u64,
        messenger: Arc<dyn Messenger>,
    ) -> Self {
        let multi_keys = || commands.iter().map(|(_, multi_key)| multi_key);
        let finds_keys = multi_keys().any(|multi_key| multi_key.finds_keys());
        // Such a command may read any key.
        let least = if finds_keys {
            Need::Value
        } else {
            Need::Version
        };
        let mut keys =
            BTreeMap::from_iter(watched.iter().map(|watched| (watched.key.clone(), least)));
        for (database, multi_key) in &commands {
            let need = if multi_key.is_blind() {
                least
            } else {
                Need::Value
            };
            for key in multi_key.ring_keys(*database) {
                let known = keys.entry(key).or_insert(need);
                *known = need.max(*known);
            }
        }
        let bytes = multi_keys().map(|multi_key| multi_key.bytes()).sum();
        let uses: usize = multi_keys().map(|multi_key| multi_key.uses()).sum();
        let sources = multi_keys().filter_map(|multi_key| Some(multi_key.script()?.source.len()));
        // A script may have to be compiled.
        let is_long = uses > SLICE_COMMANDS || bytes + sources.max().unwrap_or(0) > FEW_BYTES;
        Self {
            keys,
            watched: watched.into(),
            listings: Arc::default(),
            notes: Arc::default(),
            bytes,
            is_read: multi_keys().all(|multi_key| multi_key.is_read()),
            seems_to_read: multi_keys().all(|multi_key| multi_key.seems_to_read()),
            is_linearizable: false,
            pace: if is_long { Pace::Pooled } else { Pace::Brief },
            unused: BTreeSet::new(),
            finds_keys,
            seed,
            reruns: 0,
            found_last: 0,
            lacking_runs: 0,
            keys_max: super::KEYS_MAX,
            grown_before: 0,
            replies_max: None,
            steps: None,
            messenger,
            notes_writes: false,
            is_update: false,
            place: Location::Any,
            redirects: 0,
            forwarded: None,
            slices: sliced(commands),
        }
    }

    /// Lets scripts list these keys of a database. They will probably use them, too.
    pub(crate) fn add_listing(&mut self, listing: Listing, keys: Vec<Bytes>) {
        let ring_keys = keys.iter().map(|key| listing.0.key(key).into_owned());
        self.unused.clear();
        self.keys
            .extend(ring_keys.map(|key| (key.into(), Need::Value)));
        Arc::make_mut(&mut self.listings).insert(listing, keys);
    }

    pub(super) fn add_undeclared(&mut self, keys: BTreeSet<Bytes>) {
        self.reruns += 1;
        self.found_last = keys.len();
        self.unused.retain(|key| !keys.contains(key));
        self.keys
            .extend(keys.into_iter().map(|key| (key, Need::Value)));
    }

    /// Prepares the next run, if the last one has said that the transaction is to run elsewhere. Returns whether it has.
    pub(crate) fn is_redirected(&mut self) -> bool {
        let Some(place) = lock(&self.notes).redirect.take() else {
            return false;
        };
        self.redirects += 1;
        self.place = if self.redirects > DETOURS_MAX {
            Location::Here
        } else {
            place
        };
        true
    }

    /// Ends a run that has done nothing.
    pub(super) fn redirect(&self, to: Location) -> Reply {
        lock(&self.notes).redirect = Some(to);
        Reply::Nil
    }

    /// Whether keys stay with their runner if this transaction finds them busy. The others are better off without one.
    pub(super) const fn keeps_runners(&self) -> bool {
        !self.is_read && !self.is_update
    }

    pub(super) const fn is_of_term(&self) -> bool {
        matches!(self.place, Location::Runner(_))
    }

    /// The keys whose values it reads.
    pub(crate) fn read_keys(&self) -> impl Iterator<Item = &Bytes> {
        let keys = self.keys.iter();
        keys.filter_map(|(key, need)| (*need == Need::Value).then_some(key))
    }

    /// The keys to lock, and what must be known of each.
    pub(super) fn needs(&self) -> impl Iterator<Item = (&Bytes, Need)> {
        let used = self
            .keys
            .iter()
            .filter(|(key, _)| !self.unused.contains(*key));
        let ledger = self.forwarded.iter().map(|(key, _)| (key, Need::Whole));
        // A term locks each key once, and a later group may need its value.
        let least = if self.is_of_term() {
            Need::Value
        } else {
            Need::Version
        };
        used.map(move |(key, need)| (key, least.max(*need)))
            .chain(ledger)
    }

    /// Whether no watched key has changed, not even by an earlier transaction of the same group.
    pub(super) fn is_valid(&self, states: &States) -> bool {
        self.watched.iter().all(|watched| {
            let state = states.of(&watched.key);
            state.is_some_and(|state| !state.is_changed() && watched.is_unchanged(state.sighting()))
        })
    }
}

impl WatchedKey {
    pub(super) fn is_unchanged(&self, now: Sighting) -> bool {
        let witness = self.witness.as_ref();
        is_unchanged(self.seen, now) && witness.is_none_or(|witness| witness.has_seen_nothing())
    }
}

fn sliced(commands: Commands) -> Arc<[Commands]> {
    let count = commands.len().div_ceil(SLICE_COMMANDS);
    let mut commands = commands.into_iter();
    (0..count)
        .map(|_| commands.by_ref().take(SLICE_COMMANDS).collect())
        .collect()
}

/// The number of commands in a slice. That many short commands take less than a millisecond.
pub(crate) const SLICE_COMMANDS: usize = 256;
const FEW_BYTES: usize = 128 * 1024;
/// Enough to be referred twice after the loss of a runner.
const DETOURS_MAX: u32 = 6;
