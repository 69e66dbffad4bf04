//! The operations on a key.

use serde::{Deserialize, Serialize};

use super::data::siblings::{NO_SIBLINGS, SiblingsUpdate};
use super::facts::{Cost, Events, Input, Returns, UpdateFacts};
use super::{
    BitsUpdate, Context, ExpiryArg, ExpiryUpdate, FieldsUpdate, FillUpdate, GeoUpdate, HashUpdate,
    HllUpdate, Host, KeyUpdate, Limit, ListUpdate, MetadataQuery, PayloadUpdate, PlainSet, Reply,
    Script, SetIf, SetUpdate, SortUpdate, SortedSetUpdate, State, StreamUpdate, StringUpdate,
    script,
};
use quorate_core::model::{Database, Lead, Millis, WriteRole};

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

impl From<PlainSet> for Update {
    #[inline]
    fn from(set: PlainSet) -> Self {
        Self::String(StringUpdate::Set(SetIf::plain(set.value, set.expiry)))
    }
}

impl Update {
    /// Executes the update on the state of its key, and returns the reply. If that is too large to be sent to another node,
    /// nothing is changed.
    pub fn apply(&self, state: &mut State, context: Context<'_>) -> Reply {
        if let Some(reply) = state.call_remote(self, context) {
            return reply;
        }
        let facts = self.facts();
        context.limit.make_room(facts.bytes);
        let bytes_max = context.reply_bytes_max();
        // At worst, each argument repeats the whole value.
        let product = (state.footprint() + 1).saturating_mul(facts.bytes + 1);
        let may_not_fit = product > bytes_max / size_of::<Reply>() || facts.work == Cost::Unbounded;
        let is_read = facts.access.is_read();
        if facts.returns == Returns::Short || !(is_read || may_not_fit) {
            return self.evaluate(state, context);
        }
        let before = (!is_read).then(|| state.clone());
        let reply = self.evaluate(state, context);
        let bytes = reply.decoded_memory();
        if bytes <= bytes_max {
            context.limit.make_room(bytes);
            return reply;
        }
        if let Some(before) = before {
            *state = before;
        }
        context.limit.note_exceeded();
        Reply::too_large(bytes_max)
    }

    fn evaluate(&self, state: &mut State, context: Context<'_>) -> Reply {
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
            Self::Sort(update) => update.apply(state, context),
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
        if !self.facts().keeps_placeholder {
            state.set_placeholder(None);
        }
    }

    /// Executes a read on a value. `seed`: for random entries. `reply_bytes`: the memory that the reply may take besides
    /// what it shares with the value.
    #[must_use]
    pub fn answer(
        &self,
        mut found: State,
        now: Millis,
        lead: Lead,
        seed: u64,
        reply_bytes: usize,
    ) -> Reply {
        found.decode(now);
        let context = Context {
            now,
            lead,
            database: Database::default(),
            value_bytes_max: ANSWER_BYTES_MAX,
            bounds: &crate::Bounds {
                reply_bytes,
                ..crate::Bounds::PLAIN
            },
            seed,
            limit: &Limit::at_once(),
        };
        self.evaluate(&mut found, context)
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

    /// All properties of the update.
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        let mut update = self;
        let facts = loop {
            break match update {
                Self::Metadata(query) => query.facts(),
                Self::Key(update) => update.facts(),
                Self::Expiry(update) => update.facts(),
                Self::String(update) => update.facts(),
                Self::Bits(update) => update.facts(),
                Self::Hash(update) => update.facts(),
                Self::Fields(update) => update.facts(),
                Self::Set(update) => update.facts(),
                Self::SortedSet(update) => update.facts(),
                Self::List(update) => update.facts(),
                Self::Stream(update) => update.facts(),
                Self::Hll(update) => update.facts(),
                Self::Geo(update) => update.facts(),
                Self::Sort(update) => update.facts(),
                Self::Payload(update) => update.facts(),
                Self::Script(script) => script.facts(),
                Self::Siblings(update) => update.facts(),
                Self::Fill(update) => update.facts(),
                // A recursive function would not be inlined.
                Self::Reporting(reported) => {
                    update = reported;
                    continue;
                }
            };
        };
        if !matches!(self, Self::Reporting(_)) {
            return facts;
        }
        // The reported operation looks at the key, and has the events, when it is applied.
        UpdateFacts {
            input: Input::Metadata,
            events: Events::OnChange(&[]),
            misses: facts.access.is_read() as usize,
            always_writes: false,
            keeps_placeholder: true,
            ..facts
        }
    }

    /// Whether the update never changes anything.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        self.facts().access.is_read()
    }

    /// How the update uses memory. `None`: it only reads, or is a script, whose own commands decide.
    #[must_use]
    pub const fn role(&self) -> Option<WriteRole> {
        self.facts().access.role()
    }

    /// The approximate size of the update's variable parts in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.facts().bytes
    }

    /// About how many bytes the update adds, whatever its key holds. A refusal for these needs no look at the value.
    #[must_use]
    pub const fn certain_growth(&self) -> usize {
        let facts = self.facts();
        if facts.appends { facts.bytes } else { 0 }
    }

    /// Whether the reply to the update may be as large as the value.
    #[must_use]
    pub const fn replies_value(&self) -> bool {
        !matches!(self.facts().returns, Returns::Short)
    }

    /// Whether the update returns random entries.
    #[must_use]
    pub const fn is_random(&self) -> bool {
        matches!(self.facts().returns, Returns::Random)
    }

    /// Whether the update returns all entries of a collection, however many there are.
    #[must_use]
    pub const fn reads_all(&self) -> bool {
        matches!(self.facts().returns, Returns::Everything)
    }

    /// Whether the update returns a payload, which its reader needs no second copy of.
    #[must_use]
    pub const fn returns_payload(&self) -> bool {
        matches!(self.facts().returns, Returns::Payload)
    }

    /// The payload, if the update is a `RESTORE`.
    pub(crate) fn payload(&self) -> Option<&bytes::Bytes> {
        if let Self::Reporting(update) = self {
            update.payload()
        } else if let Self::Payload(PayloadUpdate::Restore(restore)) = self {
            Some(&restore.payload)
        } else {
            None
        }
    }

    /// Whether the update asks how a key is stored. Redis reports no key miss for such commands.
    #[must_use]
    pub const fn is_introspection(&self) -> bool {
        let facts = self.facts();
        facts.access.is_read() && facts.misses == 0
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
