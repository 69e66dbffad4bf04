//! The operations on a key.

use serde::{Deserialize, Serialize};

use super::data::siblings::{NO_SIBLINGS, SiblingsUpdate};
use super::{
    BitsUpdate, Context, ExpiryArg, ExpiryUpdate, FieldsUpdate, FillUpdate, GeoUpdate, HashUpdate,
    HllUpdate, Host, KeyUpdate, Limit, ListUpdate, MetadataQuery, PayloadUpdate, Reply, Script,
    SetUpdate, SortUpdate, SortedSetUpdate, State, StreamUpdate, StringUpdate, script,
};
use quorate_core::model::{Database, Lead, Millis};

/// The operation of a command on its key: a read or a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// A query that needs only the metadata of the value.
    #[serde(rename = "q")]
    Metadata(MetadataQuery),
    /// An operation on a key with any type of value.
    #[serde(rename = "k")]
    Key(KeyUpdate),
    /// A change of the expiry.
    #[serde(rename = "e")]
    Expiry(ExpiryUpdate),
    /// An operation on a string.
    #[serde(rename = "s")]
    String(StringUpdate),
    /// An operation on the bits of a string.
    #[serde(rename = "b")]
    Bits(BitsUpdate),
    /// An operation on a hash.
    #[serde(rename = "h")]
    Hash(HashUpdate),
    /// An operation on fields of a hash and when they expire.
    #[serde(rename = "f")]
    Fields(FieldsUpdate),
    /// An operation on a set.
    #[serde(rename = "m")]
    Set(SetUpdate),
    /// An operation on a sorted set.
    #[serde(rename = "z")]
    SortedSet(SortedSetUpdate),
    /// An operation on a list.
    #[serde(rename = "i")]
    List(ListUpdate),
    /// An operation on a stream.
    #[serde(rename = "x")]
    Stream(StreamUpdate),
    /// An operation on a HyperLogLog.
    #[serde(rename = "y")]
    Hll(HllUpdate),
    /// An operation on the places in a sorted set.
    #[serde(rename = "g")]
    Geo(GeoUpdate),
    /// A read of the elements of a list, a set or a sorted set, in some order.
    #[serde(rename = "o")]
    Sort(SortUpdate),
    /// An operation on a whole value in the format of Redis.
    #[serde(rename = "p")]
    Payload(PayloadUpdate),
    /// A script on the key.
    #[serde(rename = "l")]
    Script(Script),
    /// An operation on siblings.
    #[serde(rename = "v")]
    Siblings(SiblingsUpdate),
    /// An operation on a computed value or a tag.
    #[serde(rename = "c")]
    Fill(Box<FillUpdate>),
    /// Another operation, whose keyspace events are returned with its reply: see [`Reply::Reported`].
    #[serde(rename = "r")]
    Reporting(Box<Self>),
}

/// What is needed to execute an [`Update`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Only the metadata of the value, to answer this query.
    Summary(MetadataQuery),
    /// The value, for a read.
    Value,
    /// An unconditional change of the expiry; `None` removes it.
    Expiry(Option<ExpiryArg>),
    /// Consensus, because the new value depends on the current one.
    Consensus,
}

/// So that the parsers of each group of commands need to know only the operations of that group.
macro_rules! from_groups {
    ($($group:ident($of:ty)),+ $(,)?) => {$(
        impl From<$of> for Update {
            fn from(update: $of) -> Self {
                Self::$group(update)
            }
        }
    )+};
}

from_groups!(
    Metadata(MetadataQuery),
    Key(KeyUpdate),
    Expiry(ExpiryUpdate),
    String(StringUpdate),
    Bits(BitsUpdate),
    Hash(HashUpdate),
    Fields(FieldsUpdate),
    Set(SetUpdate),
    SortedSet(SortedSetUpdate),
    List(ListUpdate),
    Stream(StreamUpdate),
    Siblings(SiblingsUpdate),
    Hll(HllUpdate),
    Geo(GeoUpdate),
    Sort(SortUpdate),
    Payload(PayloadUpdate),
);

impl Update {
    /// Executes the update on the state of its key, and returns the reply.
    pub fn apply(&self, state: &mut State, context: Context<'_>) -> Reply {
        if let Some(reply) = state.call_remote(self, context) {
            return reply;
        }
        self.void_placeholder(state);
        #[cfg(any(debug_assertions, feature = "testing"))]
        self.panic_if_provoked(state);
        let replied = match self {
            Self::Metadata(query) => Ok(query.reply(state.known(), context.now, context.lead)),
            Self::Key(update) => update.apply(state),
            Self::Expiry(update) => Ok(update.apply(state, context)),
            Self::String(update) => update.apply(state, context),
            Self::Bits(update) => update.apply(state, context),
            Self::Hash(update) => update.apply(state, context),
            Self::Fields(update) => update.apply(state, context),
            Self::Set(update) => update.apply(state, context),
            Self::SortedSet(update) => update.apply(state, context),
            Self::List(update) => update.apply(state, context),
            Self::Stream(update) => update.apply(state, context),
            Self::Hll(update) => update.apply(state, context),
            Self::Geo(update) => update.apply(state, context),
            Self::Sort(update) => update.apply(state),
            Self::Payload(update) => update.apply(state, context),
            Self::Siblings(_) => Err(Reply::error(NO_SIBLINGS)),
            Self::Fill(update) => update.apply(state, context),
            Self::Script(script) => Ok(script::run_on_one(
                script,
                state,
                &mut Host::default(),
                context,
            )),
            Self::Reporting(update) => Ok(update.apply_reporting(state, context)),
        };
        replied.unwrap_or_else(|error| error)
    }

    /// A write such as `GETDEL` finds no value while one is being computed, but must still keep that from being stored.
    pub(super) fn void_placeholder(&self, state: &mut State) {
        // `EXPIRE` with a time in the future deletes nothing.
        let is_exempt = matches!(
            self,
            Self::Fill(_)
                | Self::Script(_)
                | Self::Reporting(_)
                | Self::Expiry(ExpiryUpdate::Expire(ExpiryArg::After(1..), _))
        );
        if !self.is_read() && !is_exempt {
            state.set_placeholder(None);
        }
    }

    /// Executes a read on a value. `seed`: for random entries.
    #[must_use]
    pub fn answer(&self, mut found: State, now: Millis, lead: Lead, seed: u64) -> Reply {
        found.decode(now);
        let context = Context {
            now,
            lead,
            database: Database::default(),
            value_bytes_max: ANSWER_BYTES_MAX,
            bounds: &crate::Bounds::PLAIN,
            seed,
            limit: &Limit::at_once(),
        };
        self.apply(&mut found, context)
    }

    /// Runs a script that has no key.
    #[must_use]
    pub fn run(&self, now: Millis, lead: Lead, limit: &Limit) -> Reply {
        let context = Context {
            now,
            lead,
            database: Database::default(),
            value_bytes_max: usize::MAX,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit,
        };
        self.apply(&mut State::default(), context)
    }

    /// What is needed to execute the update.
    #[must_use]
    pub fn needs(&self) -> Needs {
        match self {
            Self::Metadata(query) => Needs::Summary(*query),
            Self::Expiry(ExpiryUpdate::Persist) => Needs::Expiry(None),
            Self::Expiry(ExpiryUpdate::Expire(at, condition)) if condition.is_none() => {
                Needs::Expiry(Some(*at))
            }
            // The coordinator gets the whole command.
            Self::Siblings(_) | Self::Fill(_) | Self::Reporting(_) => Needs::Consensus,
            _ if self.is_read() => Needs::Value,
            Self::Expiry(_)
            | Self::Key(_)
            | Self::String(_)
            | Self::Bits(_)
            | Self::Hash(_)
            | Self::Fields(_)
            | Self::Set(_)
            | Self::SortedSet(_)
            | Self::List(_)
            | Self::Stream(_)
            | Self::Hll(_)
            | Self::Geo(_)
            | Self::Sort(_)
            | Self::Payload(_)
            | Self::Script(_) => Needs::Consensus,
        }
    }

    /// Whether the update never changes anything.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        match self {
            Self::Metadata(_) | Self::Sort(_) => true,
            Self::Geo(update) => update.is_read(),
            Self::Payload(update) => update.is_read(),
            Self::Siblings(update) => matches!(update, SiblingsUpdate::Get),
            Self::Key(update) => update.is_read(),
            Self::Fill(_) | Self::Expiry(_) | Self::Script(_) => false,
            Self::String(update) => update.is_read(),
            Self::Bits(update) => update.is_read(),
            Self::Hash(update) => update.is_read(),
            Self::Fields(update) => update.is_read(),
            Self::Set(update) => update.is_read(),
            Self::SortedSet(update) => update.is_read(),
            Self::List(update) => update.is_read(),
            Self::Stream(update) => update.is_read(),
            Self::Hll(update) => matches!(update, HllUpdate::Count),
            Self::Reporting(update) => update.is_read(),
        }
    }

    /// The script that the update runs.
    #[must_use]
    pub const fn script(&self) -> Option<&Script> {
        if let Self::Reporting(update) = self {
            update.script()
        } else if let Self::Script(script) = self {
            Some(script)
        } else {
            None
        }
    }

    /// The script that the update runs, so that its source can be replaced.
    pub fn script_mut(&mut self) -> Option<&mut Script> {
        if let Self::Reporting(update) = self {
            update.script_mut()
        } else if let Self::Script(script) = self {
            Some(script)
        } else {
            None
        }
    }

    /// Whether the update returns random entries.
    #[must_use]
    pub const fn is_random(&self) -> bool {
        matches!(
            self,
            Self::Hash(HashUpdate::Pick(..))
                | Self::Set(SetUpdate::Pick(_))
                | Self::SortedSet(SortedSetUpdate::Pick(..))
        )
    }

    /// Whether the reply to the update may be as large as the value.
    #[must_use]
    pub const fn replies_value(&self) -> bool {
        match self {
            Self::Metadata(_) | Self::Key(_) | Self::Expiry(_) | Self::Bits(_) => false,
            Self::Hll(_) | Self::Fill(_) => false,
            Self::String(update) => update.replies_value(),
            Self::Stream(update) => update.replies_value(),
            Self::Reporting(update) => update.replies_value(),
            Self::Hash(update) => update.is_read(),
            Self::Geo(update) => update.is_read(),
            Self::Payload(update) => update.is_read(),
            Self::Fields(_) | Self::Siblings(_) | Self::Sort(_) => true,
            Self::List(
                ListUpdate::Push(..)
                | ListUpdate::Trim(..)
                | ListUpdate::Set(..)
                | ListUpdate::Remove(..)
                | ListUpdate::Insert(..),
            )
            | Self::Set(SetUpdate::Add(_) | SetUpdate::Remove(_))
            | Self::SortedSet(
                SortedSetUpdate::Add(..)
                | SortedSetUpdate::Increment(..)
                | SortedSetUpdate::Remove(_)
                | SortedSetUpdate::RemoveRange(_),
            ) => false,
            // Also removed entries.
            Self::Set(_) | Self::SortedSet(_) | Self::List(_) | Self::Script(_) => true,
        }
    }

    /// The approximate size of the update's variable parts in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Metadata(_) | Self::Expiry(_) | Self::Sort(_) => 0,
            Self::Geo(update) => update.bytes(),
            Self::Payload(update) => update.bytes(),
            Self::Bits(update) => update.bytes(),
            Self::Key(update) => update.bytes(),
            Self::String(update) => update.bytes(),
            Self::Hash(update) => update.bytes(),
            Self::Fields(update) => update.bytes(),
            Self::Set(update) => update.bytes(),
            Self::SortedSet(update) => update.bytes(),
            Self::List(update) => update.bytes(),
            Self::Stream(update) => update.bytes(),
            Self::Hll(update) => update.bytes(),
            Self::Reporting(update) => update.bytes(),
            Self::Siblings(update) => update.bytes(),
            Self::Fill(update) => update.bytes(),
            Self::Script(script) => script.bytes(),
        }
    }

    /// Whether the update may take longer than a millisecond on a value of this size. If so, it is executed on another
    /// thread, where it does not delay other requests. This check is cheap.
    #[must_use]
    pub fn is_slow(&self, held_bytes: usize) -> bool {
        let bytes = held_bytes.saturating_add(self.bytes());
        match self {
            Self::Script(_) => true,
            Self::Reporting(update) => update.is_slow(held_bytes),
            Self::Siblings(_) => false,
            Self::Hll(update) => update.bytes().saturating_mul(CHANGED_BYTES) > SLOW_ENTRIES_BYTES,
            Self::Sort(_) => bytes.saturating_mul(CHANGED_BYTES) > SLOW_ENTRIES_BYTES,
            Self::Geo(update) if update.search().is_some() => {
                bytes.saturating_mul(MEASURED_BYTES) > SLOW_ENTRIES_BYTES
            }
            // These look at all entries, and each change of one copies some of its neighbours.
            Self::Hash(_)
            | Self::Set(_)
            | Self::SortedSet(_)
            | Self::List(_)
            | Self::Fields(_)
            | Self::Geo(_)
            | Self::Stream(_) => {
                bytes.saturating_add(self.bytes().saturating_mul(CHANGED_BYTES))
                    > SLOW_ENTRIES_BYTES
            }
            Self::Key(KeyUpdate::Object(_)) | Self::Payload(PayloadUpdate::Dump) => {
                bytes > SLOW_ENTRIES_BYTES
            }
            Self::Payload(update) => {
                update.bytes().saturating_mul(RESTORED_BYTES) > SLOW_ENTRIES_BYTES
                    || bytes > SLOW_BYTES
            }
            Self::Metadata(_)
            | Self::Key(_)
            | Self::Expiry(_)
            | Self::String(_)
            | Self::Fill(_)
            | Self::Bits(_) => bytes > SLOW_BYTES,
        }
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Update {
    /// Parses a command on one key.
    ///
    /// # Errors
    /// The error reply, if the command is wrong or not on one key.
    pub fn of_words<W: AsRef<[u8]>>(words: &[W]) -> Result<Self, Reply> {
        let request = quorate_core::resp::KeptRequest::of_words(words);
        let update = match super::Command::parse(request.args()) {
            Ok(super::Command::Data(_, command)) => command.update(),
            Ok(_) => None,
            Err(error) => return Err(Reply::Error(error.to_string())),
        };
        let update = update.map(|(_, update)| update);
        update.ok_or_else(|| Reply::error("ERR it is not about one key"))
    }
}

/// The maximum size of the replies of a transaction, in addition to one value of the maximum size.
/// With this limit they fit into a frame between nodes.
pub(super) const REPLIES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The amount that can be copied in a millisecond.
pub(super) const SLOW_BYTES: usize = 2 * 1024 * 1024;
/// The size of a collection whose entries can be found in a millisecond.
const SLOW_ENTRIES_BYTES: usize = 512 * 1024;
/// Changing or sorting one entry takes as long as finding this many entries.
const CHANGED_BYTES: usize = 32;
/// Measuring the distance to one place takes as long as finding this many entries.
const MEASURED_BYTES: usize = 8;
/// Restoring one byte of a payload, which may be compressed, takes as long as finding this many bytes of entries.
const RESTORED_BYTES: usize = 256;
/// The most that a random selection of entries may have.
const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;

#[cfg(any(debug_assertions, feature = "testing"))]
impl Update {
    /// Lets tests provoke a panic half way through a write (`APPEND`), or in a read (`HGET`).
    fn panic_if_provoked(&self, state: &mut State) {
        if let Self::String(StringUpdate::Append(word)) | Self::Hash(HashUpdate::Get(word)) = self
            && word == "provoke-a-panic"
        {
            state.delete();
            unreachable!("provoked by a test");
        }
    }
}
