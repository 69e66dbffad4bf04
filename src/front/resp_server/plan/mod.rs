//! Turns commands into requests for the coordinator, and outcomes into replies.
//!
//! A plan holds the pipelined commands of one client. Keys and values are copied once, into the plan's own buffer, so
//! that the read buffer is free for the next input. Large values are not copied: they share the memory of their
//! request. The plan runs in parts: at most [`VALUES_BYTES_MAX`] of values are read before the client has received the
//! previous ones.

mod barriers;
mod multi_key_reads;
mod run;
pub(crate) mod shapes;
pub(crate) mod step;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::shapes::{ValuesMax, Wide};
use self::step::{KeyStep, LevelsOf, Span, Verb};
use super::buffers::output::Output;
use super::replies::Shape;
use super::replies::retry::Retry;
use super::stats::counters::Counters;
use quorate_command::{CommandKind, DataCommand, Needs, PlainSet, Update};
use quorate_core::model::{Database, Lead, Millis};
use quorate_core::resp::Protocol;
use quorate_env::{BudgetShare, ByteBudget};
use quorate_net::LARGE_BYTES;
use quorate_node::coordinator::{
    CommandPart, Coordinator, FailedWrite, Outcome, Stream, WINDOW_MAX,
};

/// What a plan runs with.
pub(super) struct RunContext<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) levels: LevelsOf<'a>,
    pub(super) now: Millis,
    pub(super) counters: Counters<'a>,
    /// Whether all commands run even if the client leaves.
    pub(super) must_finish: bool,
    pub(super) retry: Retry,
}

/// Commands that will run together.
#[derive(Debug)]
pub(super) struct Plan {
    memory: Arc<ByteBudget>,
    /// Shared memory, if the plan needs more than every connection may use.
    share: Option<BudgetShare>,
    database: Database,
    buffer: Vec<u8>,
    /// The length of `buffer` in the last run.
    last_bytes: usize,
    /// The current request, if it is large: its parts are shared.
    lent: Bytes,
    shared: Vec<Bytes>,
    /// Bytes of shared parts, updates and queries.
    apart_bytes: usize,
    steps: Vec<KeyStep>,
    /// The planned updates, in the order of their steps.
    updates: Vec<Update>,
    /// Commands that are answered from a value.
    queries: Vec<Update>,
    replies: Vec<Planned>,
    /// Whether the plan has a command that writes.
    has_writes: bool,
    /// `Some`: a write has failed, and the client has sent the present input without knowing that.
    pub(super) failed: Option<FailedWrite>,
    /// Whether consecutive queries of one key use the same read.
    shares_reads: bool,
    /// The number of planned updates whose replies may contain a value.
    values: usize,
    /// How many updates whose replies may contain a value may run together: fewer if values are long.
    values_max: ValuesMax,
    /// About how many bytes of values the last run has read.
    read_bytes: usize,
}

/// One reply to come.
#[derive(Debug)]
enum Planned {
    Command {
        kind: CommandKind,
        shape: Shape,
        steps: Range<usize>,
    },
    Error(String),
    Simple(&'static str),
    /// Drops the replies from here to the next `Unmute`: see `CLIENT REPLY`.
    Mute,
    Unmute,
    /// The start of the reply to an `EXEC` whose commands are planned singly. `EndArray` follows the last of them.
    BeginArray(usize),
    EndArray,
    /// The commands of this step. `is_exec`: the reply is an array.
    Together {
        step: usize,
        kinds: Vec<CommandKind>,
        is_exec: bool,
    },
}

impl Planned {
    /// Whether the reply is that of an `EXEC`, or begins it.
    const fn is_exec(&self) -> bool {
        matches!(
            self,
            Self::BeginArray(_) | Self::Together { is_exec: true, .. }
        )
    }
}

impl Plan {
    /// An empty plan. It takes a part of `memory` if it becomes large.
    pub(super) fn new(memory: Arc<ByteBudget>) -> Self {
        Self {
            memory,
            share: None,
            database: Database::default(),
            buffer: Vec::new(),
            last_bytes: 0,
            lent: Bytes::new(),
            shared: Vec::new(),
            apart_bytes: 0,
            steps: Vec::new(),
            updates: Vec::new(),
            queries: Vec::new(),
            replies: Vec::new(),
            has_writes: false,
            failed: None,
            shares_reads: true,
            values: 0,
            values_max: ValuesMax::default(),
            read_bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Whether the plan must run before more commands are added.
    pub(super) fn is_full(&mut self) -> bool {
        self.steps.len() >= STEPS_MAX
            || self.replies.len() >= STEPS_MAX
            || self.values >= self.values_max.count()
            || !self.has_room()
    }

    fn has_room(&mut self) -> bool {
        let bytes = self.buffer.len() + self.apart_bytes;
        bytes < OWN_BYTES_MAX || (bytes < BUFFER_BYTES_MAX && self.has_share())
    }

    /// Whether the plan may become large. Takes the shared memory for that if necessary.
    fn has_share(&mut self) -> bool {
        if self.share.is_none() {
            self.share = self.memory.take(BUFFER_BYTES_MAX);
        }
        self.share.is_some()
    }

    /// Whether the plan has no command that writes.
    pub(super) const fn is_read_only(&self) -> bool {
        !self.has_writes
    }

    /// Gives each query of the next run its own read, so that each miss has its keyspace event.
    pub(super) const fn read_separately(&mut self) {
        self.shares_reads = false;
    }

    /// Sets the database for the commands that follow.
    pub(super) const fn select(&mut self, database: Database) {
        self.database = database;
    }

    /// Whether the plan holds parts of a large request.
    pub(super) const fn is_large(&self) -> bool {
        self.apart_bytes >= LARGE_BYTES
    }

    /// How many bytes of values to read at a time: what every connection may, or more if the last run needed more and
    /// shared memory is left.
    fn room_for_values(&self) -> (usize, Option<BudgetShare>) {
        if self.read_bytes <= OWN_BYTES_MAX {
            return (OWN_BYTES_MAX, None);
        }
        // Twice as much: there may be more this time.
        let room = (2 * self.read_bytes).clamp(LARGE_BYTES, VALUES_BYTES_MAX);
        match self.memory.take(room) {
            Some(share) => (room, Some(share)),
            None => (OWN_BYTES_MAX, None),
        }
    }

    /// How many bytes of values to read at a time, how many requests may be in progress at once, and the shared memory
    /// for both and for the plan.
    fn room_to_run(&mut self, steps: usize) -> (usize, usize, [Option<BudgetShare>; 3]) {
        let plan = self.share.take();
        let (room, values) = self.room_for_values();
        let (window, requests) = self.window(steps);
        (room, window, [plan, values, requests])
    }

    /// How many requests may be in progress at once: what every connection may, or as many as needed if shared memory is
    /// left.
    fn window(&self, steps: usize) -> (usize, Option<BudgetShare>) {
        if steps <= OWN_WINDOW {
            return (OWN_WINDOW, None);
        }
        let window = steps.min(WINDOW_MAX);
        match self.memory.take(window * REQUEST_BYTES) {
            Some(share) => (window, Some(share)),
            None => (OWN_WINDOW, None),
        }
    }

    /// Sets the large request that the next command is a part of.
    pub(super) fn lend(&mut self, request: Bytes) {
        self.lent = request;
    }

    /// Releases the large request that [`Self::lend`] has set, once its command has been taken.
    pub(super) fn end_loan(&mut self) {
        if !self.lent.is_empty() {
            self.lent = Bytes::new();
        }
    }

    /// Returns these bytes, without a copy if they are a part of the lent request.
    pub(super) fn shared(&self, bytes: &[u8]) -> Bytes {
        match self.is_lent(bytes) {
            true => self.lent.slice_ref(bytes),
            false => Bytes::copy_from_slice(bytes),
        }
    }

    fn is_lent(&self, bytes: &[u8]) -> bool {
        let lent = self.lent.as_ptr_range();
        let part = bytes.as_ptr_range();
        part.start >= lent.start && part.end <= lent.end
    }

    /// Adds an error in its place among the replies.
    pub(super) fn push_error(&mut self, text: String) {
        self.replies.push(Planned::Error(text));
    }

    /// Drops the replies to the next commands, until [`Self::unmute`]. `may_join`: together with those of the previous ones.
    pub(super) fn mute(&mut self, may_join: bool) {
        let joins = |last: &mut Planned| may_join && matches!(last, Planned::Unmute);
        if self.replies.pop_if(joins).is_none() {
            self.replies.push(Planned::Mute);
        }
    }

    pub(super) fn unmute(&mut self) {
        self.replies.push(Planned::Unmute);
    }

    /// Adds a command.
    pub(super) fn push(
        &mut self,
        kind: CommandKind,
        command: DataCommand<'_>,
        now: Millis,
        lead: Lead,
    ) {
        let first = self.steps.len();
        self.has_writes |= !command.is_read();
        let shape = match command {
            DataCommand::Get { key } => self.step(key, Verb::Get, Shape::Value),
            DataCommand::Set { key, set } => self.set(key, set),
            DataCommand::MGet { keys } => {
                keys.iter()
                    .for_each(|key| _ = self.step(key, Verb::Get, Shape::Values));
                Shape::Values
            }
            DataCommand::MSet { pairs } => {
                pairs.iter().for_each(|(key, value)| {
                    _ = self.set(
                        key,
                        PlainSet {
                            value,
                            expiry: None,
                        },
                    );
                });
                Shape::Ok
            }
            DataCommand::Del { keys } => {
                keys.distinct()
                    .for_each(|key| _ = self.step(key, Verb::Delete, Shape::Count));
                Shape::Count
            }
            DataCommand::Exists { keys } => {
                keys.iter()
                    .for_each(|key| _ = self.step(key, Verb::Summary, Shape::Count));
                Shape::Count
            }
            DataCommand::Update { key, update } => self.push_update(key, update, now, lead),
            // A script without a key has run before.
            DataCommand::Script { key, script } => {
                self.push_update(key.unwrap_or_default(), Update::Script(script), now, lead)
            }
            // The names of known scripts were replaced with their sources before.
            // Commands on several keys together have `push_multi_key`.
            DataCommand::NamedScript { .. } | DataCommand::MultiKey(_) => {
                return self.push_error(super::state::scripts::NotRun::Unknown.to_string());
            }
        };
        let steps = match shape {
            Shape::AnswerAgain(_) => first.saturating_sub(1)..first,
            _ => self.end_command(first),
        };
        self.replies.push(Planned::Command { kind, shape, steps });
    }

    /// The steps of the command that begins at `first`. Those of a read of several keys are marked.
    fn end_command(&mut self, first: usize) -> Range<usize> {
        if let [head, rest @ ..] = &mut self.steps[first..]
            && !rest.is_empty()
            && matches!(head.verb, Verb::Get | Verb::Summary)
        {
            head.part = CommandPart::First;
            rest.iter_mut()
                .for_each(|step| step.part = CommandPart::Later);
        }
        first..self.steps.len()
    }

    fn push_update(&mut self, key: &[u8], update: Update, now: Millis, lead: Lead) -> Shape {
        match update.needs() {
            Needs::Summary(query) => self.step(key, Verb::Summary, Shape::Known(query)),
            Needs::Value => {
                let number = self.queries.len();
                self.apart_bytes += update.bytes();
                self.queries.push(update);
                match self.was_read_last(key) {
                    true => {
                        if let Some(KeyStep {
                            verb: Verb::Query(range),
                            ..
                        }) = self.steps.last_mut()
                        {
                            range.end += 1;
                        }
                        Shape::AnswerAgain(number)
                    }
                    false => self.step(key, Verb::Query(number..number + 1), Shape::Answer(number)),
                }
            }
            Needs::Expiry(expiry) => match expiry {
                // An expiry in the past deletes the key, as in Redis.
                Some(at) if at.moment(now, lead) <= now => {
                    self.step(key, Verb::Delete, Shape::Count)
                }
                Some(_) => self.step(key, Verb::Expire { expiry }, Shape::Count),
                None => self.step(key, Verb::Expire { expiry }, Shape::Persisted),
            },
            Needs::Consensus => self.pass_on(key, update),
        }
    }

    /// Adds a command on a mergeable value. The coordinator knows which part of the value it needs.
    pub(super) fn push_merging(&mut self, kind: CommandKind, key: &[u8], update: Update) {
        self.has_writes |= !update.is_read();
        let shape = self.pass_on(key, update);
        let steps = self.steps.len() - 1..self.steps.len();
        self.replies.push(Planned::Command { kind, shape, steps });
    }

    /// Adds a step that leaves the whole command to the coordinator.
    fn pass_on(&mut self, key: &[u8], update: Update) -> Shape {
        self.values += usize::from(update.replies_value());
        self.apart_bytes += update.bytes();
        let verb = if update.is_read() {
            Verb::MergedRead
        } else {
            Verb::Update
        };
        self.updates.push(update);
        self.step(key, verb, Shape::Update)
    }

    /// Whether the last command is answered from the value of this key. Then the next one can use the same value: both
    /// were sent before it was read.
    fn was_read_last(&self, key: &[u8]) -> bool {
        let is_query = matches!(
            self.replies.last(),
            Some(Planned::Command {
                shape: Shape::Answer(_) | Shape::AnswerAgain(_),
                ..
            })
        );
        let last = self.steps.last().filter(|_| is_query && self.shares_reads);
        last.is_some_and(|step| self.buffer[step.key.clone()] == *self.database.key(key))
    }

    /// Where the steps of a command with many keys begin: see [`Self::add`].
    pub(super) const fn begin_wide(&self) -> usize {
        self.steps.len()
    }

    /// Adds a step of a command with many keys, for [`Self::end_wide`].
    pub(super) fn add(&mut self, wide: &Wide<'_>, key: &[u8], value: &[u8]) {
        match wide {
            Wide::Get(_) => self.step(key, Verb::Get, Shape::Values),
            Wide::Set(_) => self.set(
                key,
                PlainSet {
                    value,
                    expiry: None,
                },
            ),
            Wide::Delete(_) => self.step(key, Verb::Delete, Shape::Count),
            Wide::Exists(_) => self.step(key, Verb::Summary, Shape::Count),
        };
    }

    /// Adds the command whose steps begin at `first`.
    pub(super) fn end_wide(&mut self, kind: CommandKind, wide: &Wide<'_>, first: usize) {
        self.has_writes |= matches!(wide, Wide::Set(_) | Wide::Delete(_));
        let shape = match wide {
            Wide::Get(_) => Shape::Values,
            Wide::Set(_) => Shape::Ok,
            Wide::Delete(_) | Wide::Exists(_) => Shape::Count,
        };
        let steps = self.end_command(first);
        self.replies.push(Planned::Command { kind, shape, steps });
    }

    /// Empties the list of steps, and frees the memory of a long one.
    fn clear_steps(&mut self) {
        self.steps.clear();
        if self.steps.capacity() > 2 * STEPS_MAX {
            self.steps = Vec::new();
        }
    }

    /// Runs and empties the plan. Returns how many writes counted acknowledgements of stand-ins.
    pub(super) async fn run(
        &mut self,
        context: RunContext<'_>,
        output: &mut Output,
        protocol: Protocol,
    ) -> u64 {
        let RunContext {
            coordinator,
            levels,
            now,
            counters,
            must_finish,
            retry,
        } = context;
        // One copy of what the client sent, shared by all its requests.
        self.last_bytes = self.buffer.len();
        let buffer = Bytes::from(std::mem::take(&mut self.buffer));
        let shared = std::mem::take(&mut self.shared);
        self.apart_bytes = 0;
        self.has_writes = false;
        self.shares_reads = true;
        let steps = std::mem::take(&mut self.steps);
        let mut updates = std::mem::take(&mut self.updates);
        let mut queries = std::mem::take(&mut self.queries);
        let mut replies = std::mem::take(&mut self.replies);
        if std::mem::take(&mut self.values) > 0 {
            // Their replies may contain the current values.
            let held = || held_by_updates(&steps, &updates, &buffer, coordinator);
            make_room(output, held).await;
        }
        // Released when the whole plan has run.
        let (room, window, _shares) = self.room_to_run(steps.len());
        let mut updating = updates.drain(..);
        let mut requests = steps
            .iter()
            .map(|step| step.request(&buffer, &shared, levels, &queries, &mut updating));
        let part_of = |number: usize| steps[number].part;
        let mut stream = coordinator.stream(&mut requests, room);
        stream.keep_order(&part_of);
        stream.set_failed(self.failed);
        stream.set_window(window);
        stream.allow_combining();
        let mut run = Run {
            coordinator,
            levels,
            now,
            counters,
            output,
            protocol,
            buffer: &buffer,
            queries: &queries,
            steps: &steps,
            replied_bytes: 0,
            read_bytes: 0,
            last_read: None,
            retry,
            window,
            stream,
        };
        let must_finish = must_finish || replies.iter().any(Planned::is_exec);
        run.reply_to_all(&mut replies.drain(..)).await;
        while must_finish && run.stream.next().await.is_some() {}
        run.output.release();
        self.values_max = self.values_max.after(run.replied_bytes > VALUES_BYTES_MAX);
        self.read_bytes = run.read_bytes;
        self.failed = run.stream.failed();
        let sloppy_writes = run.stream.sloppy_writes();
        drop(run);
        drop(updating);
        queries.clear();
        self.updates = updates;
        self.queries = queries;
        self.steps = steps;
        self.replies = replies;
        self.clear_steps();
        sloppy_writes
    }

    fn step(&mut self, key: &[u8], verb: Verb, shape: Shape) -> Shape {
        let key = self.copy(&self.database.key(key));
        let part = CommandPart::Only;
        self.steps.push(KeyStep { key, verb, part });
        shape
    }

    fn set(&mut self, key: &[u8], set: PlainSet<&[u8]>) -> Shape {
        let set = set.map(|value| self.keep(value));
        self.step(key, Verb::Set(set), Shape::Ok)
    }

    /// Shares bytes that are large and a part of the lent request, and copies others.
    fn keep(&mut self, bytes: &[u8]) -> Span {
        if bytes.len() < LARGE_BYTES || !self.is_lent(bytes) {
            return Span::Copied(self.copy(bytes));
        }
        self.shared.push(self.lent.slice_ref(bytes));
        self.apart_bytes += bytes.len();
        Span::Shared(self.shared.len() - 1)
    }

    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.buffer.len();
        if self.buffer.capacity() == 0 {
            // Inputs of a client are mostly as long as the last one.
            self.buffer.reserve(self.last_bytes.min(OWN_BYTES_MAX));
        }
        self.buffer.extend_from_slice(bytes);
        start..self.buffer.len()
    }
}

/// Waits until replies of so many bytes may be made.
async fn make_room(output: &mut Output, bytes: impl FnOnce() -> usize) {
    output.await_room().await;
    let bytes = bytes();
    if bytes >= LARGE_BYTES {
        // Boxed because the future is large and rarely needed.
        Box::pin(output.reserve(bytes)).await;
    }
}

/// About how long the replies to these updates may be, by the values that this node holds.
fn held_by_updates(
    steps: &[KeyStep],
    updates: &[Update],
    buffer: &Bytes,
    coordinator: &Coordinator,
) -> usize {
    let node = coordinator.node();
    let steps = steps
        .iter()
        .filter(|step| matches!(step.verb, Verb::Update | Verb::MergedRead));
    let bytes = steps
        .zip(updates)
        .filter(|(step, _)| matches!(step.verb, Verb::Update))
        .map(|(step, update)| {
            let key = buffer.slice(step.key.clone());
            let held = coordinator.updater().proposer().held_bytes(&key);
            let part = (held > node.value_bytes_max)
                .then(|| node.reply_bytes(&key, update))
                .flatten();
            part.unwrap_or(held).min(node.value_bytes_max)
        });
    bytes.sum()
}

/// A running plan.
struct Run<'r, 'a> {
    coordinator: &'r Coordinator,
    levels: LevelsOf<'r>,
    now: Millis,
    counters: Counters<'a>,
    output: &'r mut Output,
    protocol: Protocol,
    buffer: &'r Bytes,
    queries: &'r [Update],
    steps: &'r [KeyStep],
    /// Bytes of the replies to updates.
    replied_bytes: usize,
    /// About how many bytes of values were read.
    read_bytes: usize,
    /// The value that was read for the last query.
    last_read: Option<Outcome>,
    retry: Retry,
    /// How many requests may be in progress at once.
    window: usize,
    stream: Stream<'r>,
}

/// The number of steps or replies at which a plan is full. A longer pipeline runs as several plans.
const STEPS_MAX: usize = 256;
const BUFFER_BYTES_MAX: usize = 256 * 1024;
/// About what a request in progress takes.
const REQUEST_BYTES: usize = 1024;
/// How many requests of every connection may be in progress without shared memory.
const OWN_WINDOW: usize = 32;
/// What every connection may plan without shared memory.
const OWN_BYTES_MAX: usize = 16 * 1024;
/// What every connection may use in all: for commands, for the values that they read, and for requests in progress.
pub const OWN_PLAN_BYTES: usize = 2 * OWN_BYTES_MAX + OWN_WINDOW * REQUEST_BYTES;
/// How many bytes of values are read before the client has received the previous ones; a single value may be longer.
/// Copying so much takes much longer than a round trip to other nodes.
pub(super) const VALUES_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp_server::buffers::budget::PLANS_BYTES_MAX;
    use quorate_command::Command;
    use quorate_core::resp::KeptRequest;

    #[test]
    fn questions_about_one_value_read_it_once() {
        let mut plan = Plan::new(budget(0));
        for text in ["HGET h a", "HLEN h", "HKEYS h", "HGET i a", "HGET h a"] {
            let request = KeptRequest::of_words(&text.split(' ').collect::<Vec<_>>());
            match Command::parse(request.args()) {
                Ok(Command::Data(kind, command)) => plan.push(kind, command, Millis(0), Lead::NONE),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((plan.replies.len(), plan.steps.len()), (5, 3));
    }

    #[test]
    fn a_command_with_many_keys_is_not_started_all_at_once() {
        let plan = Plan::new(budget(PLANS_BYTES_MAX));
        assert_eq!(plan.window(1_000_000).0, WINDOW_MAX);
        assert_eq!(Plan::new(budget(0)).window(1_000_000).0, OWN_WINDOW);
    }

    fn budget(bytes_max: usize) -> Arc<ByteBudget> {
        Arc::new(ByteBudget::fixed(bytes_max))
    }
}
