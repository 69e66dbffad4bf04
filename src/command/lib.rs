//! The commands of Redis: their names and properties, how their arguments are parsed, and their effect on the state
//! of a key.
//!
//! A command is parsed once, by the node that receives it from a client. Its effect on a key is sent between nodes as
//! an [`Update`]. All code that executes a command uses [`Update::apply`]: on the state that a quorum has returned,
//! on the state that a majority has agreed on, and in transactions and scripts.
//!
//! This module does not deal with replicas, connections or clocks: the state, the time and the limits are passed in.
//! `docs/reference/commands.md` documents the commands for users, and the differences from Redis.

#![warn(
    clippy::wildcard_enum_match_arm,
    reason = "a new command must not compile until each dispatcher knows it"
)]

mod acl;
mod control;
mod data;

mod bounds;
mod call_counts;
mod call_name;
mod change;
mod cursor;
mod draw;
mod effort;
mod error;
mod event_classes;
mod events;
mod facts;
mod fill;
mod glob;
mod growth;
mod host;
mod key_event;
mod multi_key;
mod number;
mod plain_set;
mod queries;
pub mod rdb;
mod readers;
mod refusals;
mod reply;
mod roles;
mod script;
mod shown;
mod shown_entries;
mod state;
mod table;
mod update;
mod wire_version;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

pub use self::acl::{
    ACL_BYTES_MAX, ACL_CATEGORIES, AclError, AclFault, DEFAULT_USER, Denial, Denied, Rights, User,
    Users, commands_in, is_foreign_command, key_flags,
};
pub use self::bounds::Bounds;
pub use self::call_counts::{CallCounts, CallName, CallTally};
pub use self::change::{Change, Copied, PlainWrite, RACED};
pub use self::control::acl::AclQuery;
pub use self::control::connection::{ClientCommand, ClientFilter, ClientType, KillFilter, Replies};
use self::control::help;
pub use self::control::pubsub::ChannelQuery;
pub use self::control::scripting::ScriptQuery;
pub use self::control::server::{CommandFilter, CommandQuery, SlowLogQuery};
pub use self::control::topology::{ClusterQuery, SentinelQuery, TopologyQuery};
pub use self::control::tracking::{
    TrackingCommand, TrackingMode, TrackingOptions, TrackingPrefixes,
};
pub use self::cursor::Cursor;
pub use self::data::bitfield::{FieldAction, FieldOperation, Overflow};
pub use self::data::bits::{BitRange, BitsUpdate, PositionRange};
pub use self::data::collections::Picked;
pub use self::data::expiry::{ExpireCondition, ExpiryUpdate, Only};
pub use self::data::expiry_arg::ExpiryArg;
pub use self::data::field_expiry::{FieldsUpdate, SetFields};
pub use self::data::geo::GeoUpdate;
pub use self::data::hashes::{HashSetReply, HashUpdate};
pub use self::data::hyperloglog::HllUpdate;
pub use self::data::keys::{Condition, KeyUpdate, KeysQuery, ObjectQuery, ScanPage};
pub use self::data::lists::{Beside, End, ListUpdate, Wanted};
pub use self::data::metadata::{MetadataQuery, TtlFormat};
pub use self::data::payloads::{PayloadUpdate, Restore};
pub use self::data::sets::SetUpdate;
pub use self::data::siblings::SiblingsUpdate;
pub use self::data::sort::SortUpdate;
pub use self::data::sorted_sets::{
    AddOptions, NameBound, Page, ScoreBound, Selection, SortedSetUpdate,
};
pub use self::data::streams::StreamUpdate;
pub use self::data::strings::{NewExpiry, SetIf, SetReply, StringUpdate};
pub(crate) use self::error::SCRIPT_SOURCE_BYTES_MAX;
pub use self::error::{CHANNEL_BYTES_MAX, CommandError};
pub use self::event_classes::EventClasses;
pub use self::fill::parse::{FetchArgs, FillArgs, FillCommand, Invalidated};
pub use self::fill::update::{FillClaim, FillUpdate, FillValue};
pub use self::glob::{PATTERN_BYTES_MAX, Pattern, PatternTooLong};
pub use self::growth::Growth;
pub use self::host::{Host, ReceiverCounts, RingQuery, ScriptReads};
pub use self::key_event::KeyEvent;
use self::multi_key::MultiKeyOperation;
pub use self::multi_key::blocking::BlockingPop;
use self::multi_key::keys::SetAll;
pub use self::multi_key::streams::StreamsRead;
pub use self::multi_key::{
    Commands, Guess, Listing, Listings, MultiKeyCommand, SentCommand, States, TermWrites,
    apply_all_in,
};
pub use self::plain_set::PlainSet;
pub use self::queries::{Effort, Queries};
pub use self::refusals::{OUT_OF_MEMORY, TOOK_LONG, UNSAVED};
pub use self::reply::{Reply, Rows, Typed, WRONG_TYPE};
pub use self::script::{
    Ended, KnownScripts, Limit, Pace, Script, ScriptError, Watch, check_script, script_bytes_max,
    script_name,
};
pub use self::shown::{Part, Show, Shown};
pub use self::shown_entries::ShownEntries;

pub use self::state::content_version::{Sighting, is_unchanged};
pub use self::state::decision::{committed_writes, decided_number, writes_so_far};
pub use self::state::held::{Held, Staged, StepReply, Write};
pub use self::state::known::Known;
pub use self::state::locks::Step;

pub use self::state::remote::{Asker, Original};
pub use self::state::remote::{Lack, RemoteCalls};
pub use self::state::{Context, State};
pub use self::table::kind::{commands, keys_in};
pub use self::table::{CommandFacts, CommandKind};
pub use self::update::{Needs, Update};
pub use self::wire_version::STAGES_SINCE;
use quorate_core::model::{ChannelKind, Level, check_key_name};
use quorate_core::resp::{Args, integer};

/// The version of Redis that is reported to clients. Replies have the form of this version. redis-py refuses
/// client-side caching with an earlier one.
pub const REDIS_VERSION: &str = "7.4.0";

/// A parsed command.
#[derive(Debug)]
pub enum Command<'a> {
    /// A command on keys.
    Data(CommandKind, DataCommand<'a>),
    /// A command on a computed value and its tags.
    Fill(CommandKind, FillCommand<'a>),
    /// A command on the whole ring.
    Ring(CommandKind, RingCommand<'a>),
    /// A command on the client's connection.
    Session(CommandKind, SessionCommand<'a>),
    /// A command on this node.
    Server(CommandKind, ServerCommand<'a>),
}

/// A command on keys.
#[derive(Debug, Clone)]
pub enum DataCommand<'a> {
    /// `GET`
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// `SET` without conditions, `SETEX`, `PSETEX`
    Set {
        /// The key.
        key: &'a [u8],
        /// The write.
        set: PlainSet<&'a [u8]>,
    },
    /// `MGET`
    MGet {
        /// The keys.
        keys: Keys<'a>,
    },
    /// `MSET`
    MSet {
        /// The keys and their values.
        pairs: Pairs<'a>,
    },
    /// `DEL`, `UNLINK`
    Del {
        /// The keys.
        keys: Keys<'a>,
    },
    /// `EXISTS`, `TOUCH`
    Exists {
        /// The keys.
        keys: Keys<'a>,
    },
    /// Any other command on one key.
    Update {
        /// The key.
        key: &'a [u8],
        /// The operation on it.
        update: Update,
    },
    /// A command on several keys together.
    MultiKey(MultiKeyCommand),
    /// `EVAL`
    Script {
        /// The key, if the script has one.
        key: Option<&'a [u8]>,
        /// The script.
        script: Script,
    },
    /// `EVALSHA`: the `source` of the script contains its SHA-1 name.
    NamedScript {
        /// The key, if the script has one.
        key: Option<&'a [u8]>,
        /// The script.
        script: Script,
    },
}

/// A command on the whole ring.
#[derive(Debug, Clone, Copy)]
pub enum RingCommand<'a> {
    /// `SCAN`, `KEYS`, `RANDOMKEY`
    Keys(KeysQuery<'a>),
    /// `QUORATE EXPORT MOMENT`
    Backup {
        /// Where the backup goes on; `0` begins one.
        cursor: &'a [u8],
        /// The pattern of the keys.
        pattern: &'a [u8],
    },
    /// `QUORATE EXPORT`
    Export {
        /// As for `SCAN`.
        cursor: u64,
        /// Only keys that match it are returned.
        pattern: &'a [u8],
    },
    /// `QUORATE INFO`
    TransferFacts,
    /// `DBSIZE`
    DatabaseSize,
    /// `FLUSHDB`, `FLUSHALL`
    Flush {
        /// Whether all databases are flushed.
        is_all: bool,
    },
    /// `PUBSUB ...`
    Channels(ChannelQuery<'a>),
    /// `PUBLISH`, `SPUBLISH`
    Publish {
        /// Whether the channel is sharded.
        kind: ChannelKind,
        /// The channel.
        channel: &'a [u8],
        /// The message.
        message: &'a [u8],
    },
}

/// A command on the client's connection.
#[derive(Debug, Clone, Copy)]
pub enum SessionCommand<'a> {
    /// `PING`, optionally with a text to return.
    Ping(Option<&'a [u8]>),
    /// `ECHO`
    Echo(&'a [u8]),
    /// `HELLO`
    Hello {
        /// The version of RESP to use, 2 or 3; `None` keeps the current one.
        version: Option<i64>,
        /// User and password.
        auth: Option<(&'a [u8], &'a [u8])>,
        /// The connection's name.
        name: Option<&'a [u8]>,
    },
    /// `AUTH`
    Auth {
        /// The user, if given.
        user: Option<&'a [u8]>,
        /// The password.
        password: &'a [u8],
    },
    /// `ACL ...`
    Acl(AclQuery<'a>),
    /// `QUIT`
    Quit,
    /// `RESET`
    Reset,
    /// `SELECT`
    Select(i64),
    /// `CLIENT ...`
    Client(ClientCommand<'a>),
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `WATCH`
    Watch(Keys<'a>),
    /// `UNWATCH`
    Unwatch,
    /// `SUBSCRIBE`, `PSUBSCRIBE`, `SSUBSCRIBE`
    Subscribe(Keys<'a>, ChannelKind),
    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE`, `SUNSUBSCRIBE`; without names from all.
    Unsubscribe(Args<'a>, ChannelKind),
    /// `MONITOR`
    Monitor,
    /// `CLUSTER`, `SENTINEL`, `ROLE`
    Topology(TopologyQuery<'a>),
    /// `QUORATE LEVEL`: sets the given levels, or returns the current ones if none is given.
    Level {
        /// The new level for reads.
        read: Option<Level>,
        /// The new level for writes.
        write: Option<Level>,
    },
    /// `QUORATE LAST`: how the last requests were executed.
    Last,
}

/// A command on this node.
#[derive(Debug, Clone, Copy)]
pub enum ServerCommand<'a> {
    /// `COMMAND ...`
    Command(CommandQuery<'a>),
    /// `INFO`
    Info {
        /// The requested sections.
        sections: Args<'a>,
    },
    /// `CONFIG GET`
    ConfigGet {
        /// The patterns for the names of settings.
        patterns: Args<'a>,
    },
    /// `CONFIG SET`
    ConfigSet {
        /// Names and values.
        pairs: Args<'a>,
    },
    /// `CONFIG RESETSTAT`
    ConfigResetStat,
    /// `SLOWLOG ...`
    SlowLog(SlowLogQuery),
    /// `MEMORY STATS`
    MemoryStats,
    /// `LATENCY LATEST`, `LATENCY HISTORY`: always empty, because such events are not recorded.
    LatencyEvents,
    /// `LATENCY RESET`
    LatencyReset,
    /// `LATENCY DOCTOR`
    LatencyDoctor,
    /// `SCRIPT ...`
    Script(ScriptQuery<'a>),
    /// `FUNCTION FLUSH`
    FunctionFlush,
    /// `MODULE LIST`: always empty.
    ModuleList,
    /// `TIME`
    Time,
    /// `WAIT`
    Wait {
        /// How many copies besides one are to have the client's writes.
        replicas: usize,
        /// How long the client waits; `None`: without end.
        timeout: Option<Duration>,
    },
    /// `BGSAVE` and `BGREWRITEAOF`, with the reply.
    Compact(&'static str),
    /// `LASTSAVE`
    LastSave,
    /// `WAITAOF`
    WaitAof {
        /// Whether the client asks for the local file.
        is_local: bool,
        /// How many copies of the client's writes are to be on disk.
        copies: usize,
        /// How long the client waits; `None`: without end.
        timeout: Option<Duration>,
    },
    /// The text for `CLIENT HELP` and similar commands.
    Help(&'static [&'static str]),
}

/// A command with some subcommands about a key, and others about this node.
#[derive(Debug)]
pub(crate) enum KeyOrNode<'a> {
    Key(DataCommand<'a>),
    Node(ServerCommand<'a>),
}

/// The keys of a command with several keys.
#[derive(Debug, Clone, Copy)]
pub struct Keys<'a>(Args<'a>);

/// The keys and values of a command with several keys.
#[derive(Debug, Clone, Copy)]
pub struct Pairs<'a>(Args<'a>);

impl<'a> Command<'a> {
    fn key_or_node(kind: CommandKind, command: KeyOrNode<'a>) -> Self {
        match command {
            KeyOrNode::Key(command) => Self::Data(kind, command),
            KeyOrNode::Node(command) => Self::Server(kind, command),
        }
    }

    /// For a parser that returns commands of several classes.
    const fn any(_: CommandKind, command: Self) -> Self {
        command
    }

    /// Parses a command. `args` must not be empty.
    ///
    /// # Errors
    /// If the command does not exist or its arguments are wrong. The text is that of Redis.
    pub fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let Some(kind) = CommandKind::of(args.word(0)) else {
            return Err(CommandError::unknown(args));
        };
        if !kind.takes(args.len()) {
            return Err(CommandError::Arity(kind.name().to_owned()));
        }
        if args.len() > kind.args_max() {
            return Err(CommandError::TooManyOptions(kind.name(), kind.args_max()));
        }
        let call = Call { kind, args };
        table::parse(call).or_else(|error| call.help().ok_or(error))
    }

    /// Which command this is.
    #[must_use]
    pub const fn kind(&self) -> CommandKind {
        match self {
            Self::Data(kind, _)
            | Self::Fill(kind, _)
            | Self::Ring(kind, _)
            | Self::Session(kind, _)
            | Self::Server(kind, _) => *kind,
        }
    }

    /// Whether the command may change data.
    #[must_use]
    pub const fn may_write(&self) -> bool {
        match self {
            Self::Data(_, command) => !command.is_read(),
            Self::Fill(..) => true,
            Self::Ring(_, command) => command.may_write(),
            Self::Session(..) | Self::Server(..) => false,
        }
    }
}

impl<'a> DataCommand<'a> {
    /// The keys in the command's arguments.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let multi_key = match self {
            Self::MultiKey(multi_key) => multi_key.keys.as_slice(),
            Self::Get { .. } | Self::Set { .. } | Self::Update { .. } => &[],
            Self::MGet { .. } | Self::MSet { .. } | Self::Del { .. } | Self::Exists { .. } => &[],
            Self::Script { .. } | Self::NamedScript { .. } => &[],
        };
        self.words().chain(multi_key.iter().map(|key| &key[..]))
    }

    /// The keys that are borrowed from the command's arguments. Empty for a `MultiKeyCommand`, which owns its keys.
    fn words(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (one, words, step) = match *self {
            Self::Get { key } | Self::Set { key, .. } | Self::Update { key, .. } => {
                (Some(key), None, 1)
            }
            Self::Script { key, .. } | Self::NamedScript { key, .. } => (key, None, 1),
            Self::MGet { keys } | Self::Del { keys } | Self::Exists { keys } => {
                (None, Some(keys.0), 1)
            }
            Self::MSet { pairs } => (None, Some(pairs.0), 2),
            Self::MultiKey(_) => (None, None, 1),
        };
        let several = words.into_iter().flat_map(Args::iter).step_by(step);
        one.into_iter().chain(several)
    }

    /// Returns the same command if it is a plain read or write of one value, as most commands are.
    #[must_use]
    pub const fn plain(&self) -> Option<Self> {
        match *self {
            Self::Get { key } => Some(Self::Get { key }),
            Self::Set { key, set } => Some(Self::Set { key, set }),
            Self::MGet { .. } | Self::MSet { .. } | Self::Del { .. } | Self::Exists { .. } => None,
            Self::Update { .. } | Self::Script { .. } | Self::NamedScript { .. } => None,
            Self::MultiKey(_) => None,
        }
    }

    /// Whether the command changes nothing. Several such commands can run at the same time, because their order makes no
    /// difference.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        match self {
            Self::Get { .. } | Self::MGet { .. } | Self::Exists { .. } => true,
            Self::Set { .. } | Self::MSet { .. } | Self::Del { .. } => false,
            Self::Update { update, .. } => update.is_read(),
            Self::Script { script, .. } | Self::NamedScript { script, .. } => script.is_read_only,
            Self::MultiKey(multi_key) => multi_key.is_read(),
        }
    }

    /// Converts the command to an operation on one key, which may occur several times in the arguments. `None` if it has
    /// several keys or none, or is a script whose source is unknown.
    #[must_use]
    pub fn update(self) -> Option<(&'a [u8], Update)> {
        let mut keys = self.words();
        let key = self.words().next()?;
        if !keys.all(|other| other == key) {
            return None;
        }
        let owned = |set: PlainSet<&[u8]>| set.map(Bytes::copy_from_slice).into();
        let update = match self {
            Self::Get { .. } => Update::String(StringUpdate::Get),
            Self::Set { set, .. } => owned(set),
            Self::MGet { keys } => Update::String(StringUpdate::GetTimes(keys.len())),
            Self::MSet { pairs } => owned(PlainSet {
                value: pairs.iter().last()?.1,
                expiry: None,
            }),
            Self::Del { .. } => Update::Key(KeyUpdate::Delete(Condition::Always)),
            Self::Exists { keys } => Update::Metadata(MetadataQuery::Exists(keys.len())),
            Self::Update { update, .. } => update,
            Self::Script { script, .. } => Update::Script(script),
            Self::NamedScript { .. } | Self::MultiKey(_) => return None,
        };
        Some((key, update))
    }

    /// Converts the command to one that owns its keys. `None`: it is a script whose source is unknown.
    #[must_use]
    pub fn multi_key(self) -> Option<MultiKeyCommand> {
        let own = |keys: Keys<'_>| keys.iter().map(Bytes::copy_from_slice).collect();
        let is_script = matches!(self, Self::Script { .. } | Self::MultiKey(_));
        let mut words = self.words();
        let first = words.next();
        if !is_script && first.is_some_and(|first| words.all(|key| key == first)) {
            let (key, update) = self.update()?;
            let keys = vec![Bytes::copy_from_slice(key)];
            let operation = MultiKeyOperation::One(update);
            return Some(MultiKeyCommand { keys, operation });
        }
        let (keys, operation) = match self {
            Self::MultiKey(multi_key) => return Some(multi_key),
            Self::MGet { keys } => (own(keys), MultiKeyOperation::Get),
            Self::Del { keys } => (own(keys), MultiKeyOperation::Delete),
            Self::Exists { keys } => (own(keys), MultiKeyOperation::Exists),
            Self::MSet { pairs } => {
                let pairs = pairs.iter();
                let pairs = pairs.map(|(key, value)| {
                    (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                });
                let (keys, values) = pairs.unzip();
                (keys, MultiKeyOperation::Set(SetAll::plain(values)))
            }
            Self::Script { key, script } => {
                let key = key.map(Bytes::copy_from_slice);
                (key.into_iter().collect(), MultiKeyOperation::Script(script))
            }
            // They have one key, or no source.
            Self::Get { .. }
            | Self::Set { .. }
            | Self::Update { .. }
            | Self::NamedScript { .. } => {
                return None;
            }
        };
        Some(MultiKeyCommand { keys, operation })
    }
}

impl RingCommand<'_> {
    /// Whether the command may change data.
    const fn may_write(&self) -> bool {
        match self {
            Self::Flush { .. } | Self::Publish { .. } => true,
            Self::Keys(_)
            | Self::DatabaseSize
            | Self::Channels(_)
            | Self::Export { .. }
            | Self::Backup { .. }
            | Self::TransferFacts => false,
        }
    }
}

impl<'a> Keys<'a> {
    /// The number of keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys, in the order of the arguments.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.0.iter()
    }

    /// The keys without repeats, each at its first mention.
    pub fn distinct(self) -> impl Iterator<Item = &'a [u8]> {
        let mut named = BTreeSet::new();
        self.iter()
            .filter(move |key| self.len() == 1 || named.insert(*key))
    }
}

impl<'a> Pairs<'a> {
    /// The number of key-value pairs.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len() / 2
    }

    /// Whether there are no pairs.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The key-value pairs, in the order of the arguments.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        (0..self.len()).map(move |pair| (self.0.word(2 * pair), self.0.word(2 * pair + 1)))
    }
}

/// A command that is being parsed, with functions that all parsers use.
#[derive(Debug, Clone, Copy)]
struct Call<'a> {
    kind: CommandKind,
    args: Args<'a>,
}

impl<'a> Call<'a> {
    const fn len(&self) -> usize {
        self.args.len()
    }

    /// An argument; empty if there is none.
    fn word(&self, number: usize) -> &'a [u8] {
        self.args.word(number)
    }

    /// An argument in upper case: the name of an option or a subcommand.
    fn upper(&self, number: usize) -> Vec<u8> {
        self.word(number).to_ascii_uppercase()
    }

    /// An argument as owned bytes.
    fn bytes(&self, number: usize) -> Bytes {
        self.args.bytes(number)
    }

    fn key(&self, number: usize) -> Result<&'a [u8], CommandError> {
        let key = self.word(number);
        check_key_name(key)?;
        Ok(key)
    }

    /// All arguments as keys.
    fn keys(&self) -> Result<Keys<'a>, CommandError> {
        let keys = self.args.from(1);
        keys.iter().try_for_each(check_key_name)?;
        Ok(Keys(keys))
    }

    fn integer(&self, number: usize) -> Result<i64, CommandError> {
        integer(self.word(number)).ok_or(CommandError::NotAnInteger)
    }

    /// An optional number that is not below zero.
    fn count(&self, number: usize) -> Result<Option<u64>, CommandError> {
        if self.args.get(number).is_none() {
            return Ok(None);
        }
        let count = integer(self.word(number)).and_then(|count| u64::try_from(count).ok());
        count.map(Some).ok_or(CommandError::NotPositive)
    }

    /// An operation on the key in its first argument.
    fn update(&self, update: impl Into<Update>) -> Result<DataCommand<'a>, CommandError> {
        let key = self.key(1)?;
        let update = update.into();
        Ok(DataCommand::Update { key, update })
    }

    /// The error for an incomplete pair of arguments.
    const fn unpaired(&self) -> CommandError {
        CommandError::Unpaired(self.kind.name())
    }

    /// The reply to the subcommand `HELP`, if this is the request and the command has subcommands.
    fn help(&self) -> Option<Command<'a>> {
        let is_help = self.len() == 2 && self.word(1).eq_ignore_ascii_case(b"help");
        let lines = help::lines(self.kind).filter(|_| is_help)?;
        Some(Command::Server(self.kind, ServerCommand::Help(lines)))
    }

    /// The error for a subcommand with too few or too many arguments.
    fn subcommand_arity(&self) -> CommandError {
        let name = error::lossy(self.word(1)).to_ascii_lowercase();
        CommandError::Arity(format!("{}|{name}", self.kind.name()))
    }

    /// The error for an unknown subcommand.
    fn unknown_subcommand(&self) -> CommandError {
        if self.word(1).eq_ignore_ascii_case(b"help") && help::lines(self.kind).is_some() {
            return self.subcommand_arity();
        }
        CommandError::UnknownSubcommand {
            command: self.kind.name().to_ascii_uppercase(),
            name: error::lossy(self.word(1)),
        }
    }
}

/// The error of a command that has panicked.
pub const PANICKED: &str = "ERR internal error: the command has panicked, and nothing was changed";

quorate_core::decodable!(Queries; Change, Reply);
