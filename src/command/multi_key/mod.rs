//! Commands on several keys together.
//!
//! Keys may be on different nodes. So the node that receives such a command runs it as a transaction: see
//! `node/transactions`.

pub(super) mod bits;
pub(super) mod blocking;
mod counting;
mod effort;
mod events;
mod facts;
pub(super) mod hyperloglog;
pub(super) mod keys;
pub(super) mod keyspace;
pub(super) mod operands;
pub(super) mod pop;
mod sent;
pub(super) mod sets;
mod single;
pub(super) mod sort;
pub(super) mod sorted_sets;
mod states;
pub(super) mod streams;
pub(super) mod subsequence;
mod term_writes;

use bytes::Bytes;

pub use self::sent::SentCommand;
pub use self::states::{Guess, Listing, Listings, States};
pub use self::term_writes::TermWrites;

use self::bits::MultiKeyBits;
use self::events::Before;
use self::keys::SetAll;
use self::keyspace::KeyspaceCommand;
use self::sets::MultiKeySets;
use self::sort::MultiKeySort;
use self::sorted_sets::MultiKeyRanked;
use self::subsequence::Subsequence;
use super::script;
use super::update::REPLIES_BYTES_MAX;
use super::{
    Call, CommandError, Context, DataCommand, End, GeoUpdate, Host, KeyEvent, ListUpdate, Pace,
    Reply, Script, Update,
};
use crate::{NewExpiry, PlainSet, StringUpdate};
use quorate_core::model::{Database, Kind, Packed, Published};

/// A command with all its keys. It owns them, so that it can run in a task of its own, and more than once.
#[derive(Debug, Clone)]
pub struct MultiKeyCommand {
    /// The command's keys, in the order of its arguments.
    pub keys: Vec<Bytes>,
    pub(super) operation: MultiKeyOperation,
}

/// What a command does with its keys.
#[derive(Debug, Clone)]
pub(super) enum MultiKeyOperation {
    /// An operation on one key.
    One(Update),
    /// `MGET`
    Get,
    /// `MSET`, `MSETNX`, `MSETEX`
    Set(SetAll),
    /// `DEL`
    Delete,
    /// `EXISTS`
    Exists,
    /// `RENAME`; `RENAMENX` with `true`
    Rename(bool),
    /// `COPY`: to another database, if there is one; whether an existing value is replaced.
    Copy(Option<i64>, bool),
    /// `MOVE` to this database. The command has its key twice: as the source, and as the target.
    Move(Database),
    /// `LMOVE`, `RPOPLPUSH`
    MoveElement(End, End),
    /// `LMPOP`, `ZMPOP`, with the operation on the first key that has a value.
    Pop(Update),
    /// `BLPOP` and its like.
    Blocking(Box<blocking::BlockingPop>),
    /// `XREAD`, `XREADGROUP`
    Streams(Box<streams::StreamsRead>),
    /// `PFCOUNT`
    HllCount,
    /// `PFMERGE`
    HllMerge,
    /// On sets.
    Sets(MultiKeySets),
    /// On sorted sets.
    Ranked(MultiKeyRanked),
    /// A search for places in the second key, whose result the first key gets with this event.
    StorePlaces(GeoUpdate, KeyEvent),
    /// `SORT` with patterns or `STORE`
    Sort(Box<MultiKeySort>),
    /// `BITOP`
    Bits(MultiKeyBits),
    /// `LCS`
    Subsequence(Subsequence),
    /// `KEYS`, `FLUSHDB` and their like.
    Keyspace(KeyspaceCommand),
    /// `EVAL`
    Script(Script),
    /// `PUBLISH`. Its reply is the place of its message: see [`States::messages`].
    Publish(Box<Published>),
}

impl MultiKeyCommand {
    /// An operation on one key.
    #[must_use]
    pub fn of_update(key: Bytes, update: Update) -> Self {
        if let Update::Script(script) = update {
            return Self::of_script(script);
        }
        Self {
            keys: vec![key],
            operation: MultiKeyOperation::One(update),
        }
    }

    /// A `PUBLISH`.
    #[must_use]
    pub fn of_message(message: Published) -> Self {
        Self {
            keys: Vec::new(),
            operation: MultiKeyOperation::Publish(Box::new(message)),
        }
    }

    /// The message to publish, if the command is a `PUBLISH`.
    #[must_use]
    pub fn message(&self) -> Option<&Published> {
        if let MultiKeyOperation::Publish(message) = &self.operation {
            Some(message)
        } else {
            None
        }
    }

    /// Each key with its new value, if the command is `MSET` or a `SET` without conditions.
    #[must_use]
    pub fn plain_sets(&self) -> Option<impl Iterator<Item = (&Bytes, PlainSet)>> {
        self.only_sets().then_some(())?;
        let (values, expiry) = if let MultiKeyOperation::Set(all) = &self.operation {
            (&all.values[..], all.expiry)
        } else if let MultiKeyOperation::One(Update::String(StringUpdate::Set(set))) =
            &self.operation
        {
            (std::slice::from_ref(&set.value), set.expiry)
        } else {
            return None;
        };
        let expiry = match expiry {
            NewExpiry::At(at) => Some(at),
            NewExpiry::Never | NewExpiry::Keep => None,
        };
        let sets = values
            .iter()
            .cloned()
            .map(move |value| PlainSet { value, expiry });
        Some(self.keys.iter().zip(sets))
    }

    /// A script that names at most one key.
    #[must_use]
    pub fn of_script(script: Script) -> Self {
        Self {
            keys: script.key.iter().cloned().collect(),
            operation: MultiKeyOperation::Script(script),
        }
    }

    /// The keys as the ring uses them, if the command is run in this database.
    #[must_use]
    pub fn ring_keys(&self, database: Database) -> Vec<Bytes> {
        let into = if let MultiKeyOperation::Copy(Some(into), _) = self.operation {
            Database::try_from(into).expect("the parser has checked it, and no node sends a `COPY`")
        } else if let MultiKeyOperation::Move(into) = self.operation {
            into
        } else {
            database
        };
        let keys = self.keys.iter().enumerate();
        let keys = keys.map(|(place, key)| match place {
            0 => database.key(key).into_owned(),
            _ => into.key(key).into_owned(),
        });
        keys.map(Bytes::from).collect()
    }

    /// Whether [`MultiKeyCommand::into_update`] is possible.
    #[must_use]
    pub const fn has_one_key(&self) -> bool {
        let is_one = matches!(
            self.operation,
            MultiKeyOperation::One(_)
                | MultiKeyOperation::Script(Script {
                    is_named: false,
                    ..
                })
        );
        is_one && self.keys.len() == 1
    }

    /// Converts the command to an operation on its only key; `None`: it has several keys or none.
    #[must_use]
    pub fn into_update(self) -> Option<(Bytes, Update)> {
        let update = if let MultiKeyOperation::One(update) = self.operation {
            update
        } else if let MultiKeyOperation::Script(script) = self.operation
            && !script.is_named
        {
            Update::Script(script)
        } else {
            return None;
        };
        let mut keys = self.keys.into_iter();
        keys.next()
            .map(|key| (key, update))
            .filter(|_| keys.len() == 0)
    }

    /// The script that the command runs.
    #[must_use]
    pub const fn script(&self) -> Option<&Script> {
        if let MultiKeyOperation::Script(script) = &self.operation {
            Some(script)
        } else {
            None
        }
    }

    /// Whether the command may use keys that are not among its arguments, as scripts and the patterns of `SORT` do.
    #[must_use]
    pub fn finds_keys(&self) -> bool {
        self.script().is_some()
            || matches!(self.operation, MultiKeyOperation::Keyspace(_))
            || matches!(&self.operation, MultiKeyOperation::Sort(sort) if sort.finds_keys())
    }

    /// Returns the command with this source for its script, in place of the script's SHA-1 name.
    #[must_use]
    pub fn with_source(mut self, source: Bytes) -> Self {
        if let MultiKeyOperation::Script(script) = &mut self.operation {
            script.source = source;
            script.is_named = false;
        }
        self
    }

    /// The number of key arguments of the command, including repeats.
    #[must_use]
    pub const fn uses(&self) -> usize {
        self.keys.len()
    }

    /// Executes the command, without keyspace events.
    #[cfg(test)]
    pub(crate) fn apply(&self, states: &mut States, context: Context<'_>) -> Reply {
        self.apply_in(states, &mut Host::default(), context)
    }

    /// Executes it.
    pub fn apply_in(&self, states: &mut States, host: &mut Host, context: Context<'_>) -> Reply {
        if context.limit.pace() == Pace::Brief && !self.is_quick_in(states) {
            context.limit.note_slow();
            return Reply::Nil;
        }
        if !self.is_read() && self.script().is_none() {
            host.on_write();
        }
        let before = host.wants_events().then(|| Before::of(self, states));
        let reply = self.counted(states, context, |states| {
            self.operate(states, host, context)
                .unwrap_or_else(|error| error)
        });
        if self.script().is_none() {
            context.limit.on_reply(&reply);
        }
        if let Some(before) = before {
            before.note(self, &reply, states, host);
        }
        reply
    }

    fn operate(
        &self,
        states: &mut States,
        host: &mut Host,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        self.gather_operands(states, context)?;
        match &self.operation {
            MultiKeyOperation::One(update) => apply_one(update, self.key(0), states, host, context),
            MultiKeyOperation::Pop(update) => pop::apply(update, &self.keys, states, host, context),
            MultiKeyOperation::Publish(message) => Ok(states.add_message(message)),
            MultiKeyOperation::Blocking(pop) => Ok(pop.reply(
                pop.attempt(pop.sources().len() - 1)
                    .apply_in(states, host, context),
            )),
            MultiKeyOperation::Streams(read) => read.apply(states, host, context),
            MultiKeyOperation::HllCount => hyperloglog::count_in(&self.keys, states, context),
            MultiKeyOperation::HllMerge => hyperloglog::merge_in(&self.keys, states, context),
            MultiKeyOperation::Get => keys::get(&self.keys, states, context),

            MultiKeyOperation::Delete => keys::delete(&self.keys, states),
            MultiKeyOperation::Exists => keys::exists(&self.keys, states),
            MultiKeyOperation::Set(set) => set.apply(&self.keys, states, context),
            MultiKeyOperation::Rename(if_absent) => {
                keys::rename_in(self.key(0), self.key(1), *if_absent, states, context)
            }
            MultiKeyOperation::Copy(database, replaces) => keys::copy_in(
                self.key(0),
                self.key(1),
                *database,
                *replaces,
                states,
                context,
            ),
            MultiKeyOperation::Move(into) => keys::move_in(self.key(0), *into, states, context),
            MultiKeyOperation::StorePlaces(search, _) => {
                sorted_sets::store_read(&self.keys, search.clone(), states, context)
            }
            MultiKeyOperation::Sort(sort) => sort.apply(&self.keys, states, host, context),
            MultiKeyOperation::MoveElement(from, to) => {
                self.move_element(*from, *to, states, context)
            }
            MultiKeyOperation::Sets(multi_key) => multi_key.apply(&self.keys, states, context),
            MultiKeyOperation::Ranked(multi_key) => multi_key.apply(&self.keys, states, context),
            MultiKeyOperation::Bits(multi_key) => multi_key.apply(&self.keys, states, context),
            MultiKeyOperation::Subsequence(multi_key) => {
                multi_key.apply(&self.keys, states, context)
            }
            MultiKeyOperation::Keyspace(command) => Ok(command.apply(states, host, context).0),
            MultiKeyOperation::Script(script) => {
                Ok(script::run(script, &self.keys, states, host, context))
            }
        }
    }

    /// A key; empty if there is none.
    fn key(&self, number: usize) -> &[u8] {
        self.keys.get(number).map_or(&[], |key| key)
    }

    fn move_element(
        &self,
        from: End,
        to: End,
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let source = self.key(0);
        let target = self.key(1);
        if states.get(source)?.known().is_none() {
            return Ok(Reply::Nil);
        }
        states.bytes_of(source, Kind::List)?;
        states.bytes_of(target, Kind::List)?;
        if source == target {
            return states.apply(source, ListUpdate::Move(from, to), context);
        }
        let number = match from {
            End::Left => 0,
            End::Right => -1,
        };
        if let Reply::Bulk(element) = states.apply(source, ListUpdate::Element(number), context)? {
            // Added first: the target may be full.
            let added = Packed::new(std::iter::once(&element[..]));
            states.apply(target, ListUpdate::Push(to, added, false), context)?;
        }
        states.apply(source, ListUpdate::Pop(from, None), context)
    }
}

impl MultiKeyOperation {
    /// The command that does this with these keys.
    pub(super) const fn on<'a>(self, keys: Vec<Bytes>) -> DataCommand<'a> {
        DataCommand::MultiKey(MultiKeyCommand {
            keys,
            operation: self,
        })
    }
}

/// Executes an operation on one of the keys.
fn apply_one(
    update: &Update,
    key: &[u8],
    states: &mut States,
    host: &mut Host,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let state = states.get(key)?;
    if !host.wants_events() {
        return Ok(update.apply(state, context));
    }
    let (reply, events) = update.apply_with_events(state, context);
    host.note(
        &events,
        &Bytes::copy_from_slice(&states.database().key(key)),
    );
    Ok(reply)
}

/// Checked where a command names a large value again: it can do so a thousand times. The work for different keys is in
/// proportion to what they hold, and has no time limit.
fn in_time(context: Context<'_>) -> Result<(), Reply> {
    match context.limit.is_over() {
        true => Err(context.limit.exceed("ERR the command took too long")),
        false => Ok(()),
    }
}

/// Parses `count` keys, starting at the argument `first`.
pub(super) fn keys_from(
    call: Call<'_>,
    first: usize,
    count: usize,
) -> Result<Vec<Bytes>, CommandError> {
    let keys = (first..first + count).map(|place| {
        call.key(place)?;
        Ok(call.bytes(place))
    });
    keys.collect()
}

/// `LMOVE key key LEFT | RIGHT LEFT | RIGHT`
pub(super) fn move_between(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let from = End::parse(call.word(3))?;
    let to = End::parse(call.word(4))?;
    move_element(call, from, to)
}

/// `RPOPLPUSH key key`
pub(super) fn rotate(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    move_element(call, End::Right, End::Left)
}

/// Builds the move of a list element: an update of one key if source and destination are equal, otherwise a command on two
/// keys.
fn move_element<'a>(call: Call<'a>, from: End, to: End) -> Result<DataCommand<'a>, CommandError> {
    match call.word(1) == call.word(2) {
        true => call.update(ListUpdate::Move(from, to)),
        false => Ok(MultiKeyOperation::MoveElement(from, to).on(keys_from(call, 1, 2)?)),
    }
}

/// Commands of a transaction, each with its database.
pub type Commands = Vec<(Database, MultiKeyCommand)>;

/// Executes commands one after the other.
///
/// # Errors
/// The reply to all of them, if they meet a limit. Then nothing may be written.
pub fn apply_all_in(
    commands: &Commands,
    states: &mut States,
    host: &mut Host,
    context: Context<'_>,
) -> Result<Vec<Reply>, Reply> {
    let bytes_max = context
        .value_bytes_max
        .saturating_add(REPLIES_BYTES_MAX)
        .max(context.bounds.read_bytes);
    let mut room = bytes_max;
    let follows_writes = states.growth.has_writes();
    let mut replies = Vec::with_capacity(commands.len());
    for (database, multi_key) in commands {
        states.select(*database);
        let is_late = !replies.is_empty() && context.limit.is_over();
        let reply = (!is_late).then(|| multi_key.apply_in(states, host, context));
        if states.must_stop() || host.must_stop() || context.limit.is_outgrown() {
            // They are executed again, with more keys or more time.
            return Err(Reply::Nil);
        }
        let Some(reply) = reply.filter(|_| !context.limit.take_undone()) else {
            context.limit.note_slow();
            return Err(Reply::took_long(context.limit));
        };
        if context.limit.take_exceeded() {
            return Err(reply.for_transaction(multi_key.is_read(), context));
        }
        if context.limit.take_lack_of_memory() && (commands.len() > 1 || follows_writes) {
            return Err(Reply::no_room(context.bounds.headroom));
        }
        let left = room.checked_sub(reply.memory());
        room = left.ok_or_else(|| Reply::reads_too_much(bytes_max))?;
        context.limit.make_room(bytes_max - room);
        replies.push(reply);
    }
    Ok(replies)
}
