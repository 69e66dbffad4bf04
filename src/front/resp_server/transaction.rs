//! Commands on several keys together, and transactions: the commands between `MULTI` and `EXEC`.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;

use super::executor::Executor;
use super::output::BYTES_PER_COMMAND;
use super::replies::{self};
use super::ring_wide::{failure, run_update};
use super::scripts::NotRun;
use super::session::{Next, WATCHED_MAX, Watched};
use crate::command::{
    Change, Command, CommandKind, Commands, Joint, Keys, Reply, RingCommand, SessionCommand,
};
use crate::model::{Database, Level};
use crate::net::LARGE_BYTES;
use crate::node::coordinator::{Action, Outcome, Request, Together, error_text};
use crate::resp::{QueueReader, Received, RequestQueue};

/// Commands of a transaction that are executed together, before anything else.
struct Part {
    commands: Commands,
    watched: Vec<Watched>,
}

/// What the queued requests of a [`Part`] get as replies.
struct Results {
    /// The number of requests. A part ends with a command that is about the whole ring.
    requests: usize,
    /// For each command on keys among them, why it was not executed, if so.
    refused: VecDeque<Option<String>>,
    /// The replies of those that were executed.
    replies: VecDeque<Reply>,
}

impl Executor<'_> {
    /// Runs a command on several keys.
    pub(super) async fn run_joint(&mut self, kind: CommandKind, joint: Joint) {
        let joint = match self.with_script(joint).await {
            Ok(joint) => joint,
            Err(error) => {
                self.shared.stats.count(kind, false);
                return self.refuse(error.to_string()).await;
            }
        };
        self.flush().await;
        let part = Part {
            commands: vec![(self.session.database(), joint)],
            watched: Vec::new(),
        };
        let reply = match self.transact(part).await {
            Reply::Array(replies) => replies.into_iter().next().unwrap_or(Reply::Nil),
            reply => reply,
        };
        self.count(kind, !matches!(reply, Reply::Error(_)));
        replies::send(&reply, &mut self.output, self.session.protocol()).await;
        self.output.release();
    }

    /// Checks the script of a command, and replaces its name with its source.
    async fn with_script(&self, joint: Joint) -> Result<Joint, NotRun> {
        let Some(script) = joint.script() else {
            return Ok(joint);
        };
        if script.is_named {
            let source = self.shared.scripts.get(&script.source);
            let source = source.ok_or(NotRun::Unknown)?;
            return Ok(joint.with_source(source));
        }
        self.keep_script(&script.source).await?;
        Ok(joint)
    }

    /// Remembers the versions of keys, so that a transaction fails if they change.
    pub(super) async fn watch(&mut self, keys: Keys<'_>) -> bool {
        let database = self.session.database();
        let request = |key: &[u8]| Request {
            key: Bytes::copy_from_slice(&database.key(key)),
            action: Action::Update(Change::Read),
            level: Level::Quorum,
            is_sloppy: false,
        };
        let mut names = HashSet::new();
        let requests = keys.iter().filter(|key| names.insert(*key)).map(request);
        let requests: Vec<_> = requests.collect();
        if requests.len() > WATCHED_MAX {
            return self.reply_error(TOO_MANY_WATCHED);
        }
        // The outcomes have the values too, so there must not be many at a time.
        for some in requests.chunks(WATCHED_AT_ONCE) {
            let outcomes = self.shared.coordinator.run(some.to_vec()).await.outcomes;
            for (request, outcome) in some.iter().zip(outcomes) {
                let watched = match outcome {
                    Outcome::Updated(Reply::Seen(seen, version)) => Watched {
                        key: request.key.clone(),
                        version,
                        is_live: seen.is_some(),
                        may_be_created: false,
                    },
                    Outcome::Failed(error) => return self.reply_error(&error_text(error)),
                    _ => continue,
                };
                if !self.session.watch(watched) {
                    return self.reply_error(TOO_MANY_WATCHED);
                }
            }
        }
        self.reply_simple("OK")
    }

    /// Runs the commands of a `MULTI`.
    ///
    /// Those on keys are executed together. A command that is about the whole ring, such as `FLUSHDB`, runs between those
    /// before it and those behind it. The queue holds arguments and not commands, which take far more memory:
    /// millions may be queued.
    pub(super) async fn run_transaction(&mut self, queue: &RequestQueue) -> Next {
        self.flush().await;
        let watched = self.session.take_watched();
        let is_atomic = self.is_atomic(queue, &watched).await;
        if !is_atomic && !watched.is_empty() {
            self.reply_error(TOO_MANY_KEYS);
            return Next::Go;
        }
        let (mut watched, mut next, mut reader) = (Some(watched), Next::Go, queue.reader());
        self.is_ordered = true;
        while reader.remaining() > 0 || watched.is_some() {
            let is_first = watched.is_some();
            let mut part = Part {
                commands: Vec::new(),
                watched: watched.take().unwrap_or_default(),
            };
            let mut results = Results {
                requests: reader.remaining(),
                refused: VecDeque::new(),
                replies: VecDeque::new(),
            };
            if is_atomic {
                self.gather(reader.clone(), &mut part, &mut results).await;
            }
            let count = part.commands.len();
            let replied = match part.commands.is_empty() && part.watched.is_empty() {
                true => Reply::Array(Vec::new()),
                false => self.transact(part).await,
            };
            results.replies = match replied {
                Reply::Array(replies) => replies.into(),
                Reply::Error(text) if is_first => {
                    self.reply_error(&text);
                    break;
                }
                _ if is_first => {
                    self.reply().null_array();
                    break;
                }
                // The commands before these have run.
                reply => std::iter::repeat_n(reply, count).collect(),
            };
            if is_first {
                self.reply().array(queue.len());
            }
            next = next.max(self.reply_to_part(&mut reader, results, is_atomic).await);
            if self.output.closed().is_some() {
                // The rest does not run: nobody would receive the replies.
                break;
            }
        }
        self.flush().await;
        self.output.release();
        self.is_ordered = false;
        next
    }

    /// Whether the commands of a transaction are executed together. Not if that makes no difference, or if they have too
    /// many keys for that.
    async fn is_atomic(&mut self, queue: &RequestQueue, watched: &[Watched]) -> bool {
        let (mut keys, mut commands, mut is_read) = (watched.len(), 0, true);
        let mut mergeable = 0;
        let (mut reader, mut all_bytes) = (queue.reader(), 0);
        while let Some(Received { args, bytes }) = reader.read() {
            all_bytes += bytes;
            if let Ok(Command::Data(_, command)) = Command::parse(args) {
                commands += 1;
                keys += command.keys().count();
                mergeable += command.keys().filter(|key| self.is_mergeable(key)).count();
                is_read &= command.is_read();
            }
            if keys > KEYS_MAX || all_bytes > BYTES_MAX {
                return false;
            }
            self.output.spend(bytes / BYTES_PER_COMMAND);
            self.output.relieve().await;
        }
        let is_snapshot = self.session.levels().shown().read == Level::Linearizable;
        // Changes of mergeable values have no order that a transaction could keep.
        let is_possible = mergeable == 0 || mergeable < keys;
        let makes_difference = commands > 1 && (!is_read || is_snapshot);
        !watched.is_empty() || (is_possible && makes_difference)
    }

    /// Adds the commands on keys to a part, up to one that is about the whole ring.
    async fn gather(&self, mut reader: QueueReader<'_>, part: &mut Part, results: &mut Results) {
        let (mut requests, mut database) = (0, self.session.database());
        while let Some(Received { args, .. }) = reader.read() {
            requests += 1;
            match Command::parse(args) {
                Ok(Command::Data(_, command)) => {
                    let joint = match command.joint() {
                        Some(joint) => self.with_script(joint).await,
                        None => Err(NotRun::Unknown),
                    };
                    results
                        .refused
                        .push_back(joint.as_ref().err().map(NotRun::to_string));
                    part.commands.extend(joint.map(|joint| (database, joint)));
                }
                Ok(Command::Session(_, SessionCommand::Select(number))) => {
                    // An index out of range is an error and selects nothing.
                    database = Database::try_from(number).unwrap_or(database);
                }
                Ok(Command::Ring(_, command)) if is_about_keys(&command) => {
                    results.requests = requests;
                    return;
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Replies to the commands of a part. Those on keys have these results, and all others run now.
    async fn reply_to_part(
        &mut self,
        reader: &mut QueueReader<'_>,
        mut results: Results,
        is_atomic: bool,
    ) -> Next {
        let mut next = Next::Go;
        for _ in 0..results.requests {
            let Some(Received { args, bytes }) = reader.read() else {
                break;
            };
            match Command::parse(args) {
                Err(error) => self.refuse(error.to_string()).await,
                Ok(Command::Data(kind, _)) if is_atomic => {
                    self.flush().await;
                    let reply = match results.refused.pop_front().flatten() {
                        None => results.replies.pop_front().unwrap_or(Reply::Nil),
                        Some(text) => Reply::Error(text),
                    };
                    let is_ok = !matches!(reply, Reply::Error(_));
                    self.shared.stats.count(kind, is_ok);
                    replies::send(&reply, &mut self.output, self.session.protocol()).await;
                }
                Ok(command) => next = next.max(self.run(command, bytes).await),
            }
            self.output.spend(bytes / BYTES_PER_COMMAND);
            self.output.relieve().await;
            if self.output.closed().is_some() {
                break;
            }
            self.begin_again();
        }
        next
    }

    /// Executes commands together. Replies with an array, an error, or something else if a watched key has changed.
    async fn transact(&mut self, part: Part) -> Reply {
        let coordinator = &self.shared.coordinator;
        let part = match of_one_key(part) {
            Ok((key, change)) => {
                let bytes = coordinator.updater().proposer().held_bytes(&key);
                if bytes >= LARGE_BYTES {
                    self.output.reserve(bytes).await;
                }
                return run_update(key, change, self.shared).await;
            }
            Err(part) => part,
        };
        let Part { commands, watched } = part;
        let ring_keys = commands
            .iter()
            .flat_map(|(database, joint)| joint.ring_keys(*database));
        let proposer = coordinator.updater().proposer();
        let held: usize = ring_keys.map(|key| proposer.held_bytes(&key)).sum();
        if held >= LARGE_BYTES {
            // The replies may contain these values.
            self.output.reserve(held).await;
        }
        let together = Together {
            commands,
            watched: watched.iter().map(|watched| watched.key.clone()).collect(),
            is_valid: Box::new(move |states| {
                let is_same = |watched: &Watched| {
                    states.of(&watched.key).is_some_and(|state| {
                        // Deleting a key that does not exist changes nothing.
                        let was_missing = !watched.is_live && !watched.may_be_created;
                        (was_missing && state.is_missing())
                            || state.is_as_seen(watched.version, watched.is_live)
                    })
                };
                watched.iter().all(is_same)
            }),
        };
        let replied = coordinator.run_commands(together).await;
        replied.unwrap_or_else(failure)
    }
}

/// The same as an update of one key, which takes fewer messages.
fn of_one_key(mut part: Part) -> Result<(Bytes, Change), Part> {
    let mut keys = part
        .commands
        .iter()
        .flat_map(|(database, joint)| joint.ring_keys(*database))
        .chain(part.watched.iter().map(|watched| watched.key.clone()));
    let Some(key) = keys.next() else {
        drop(keys);
        return Err(part);
    };
    let is_one = keys.all(|other| other == key);
    drop(keys);
    // A script may use other keys than the one that it names.
    let names_all_keys = |joint: &Joint| joint.script().is_none();
    let mut joints = part.commands.iter().map(|(_, joint)| joint);
    let all_have_one = joints.all(|joint| joint.has_one_key() && names_all_keys(joint));
    // Only a transaction sees that a key still does not exist, although it was deleted since.
    let is_missing = part.watched.iter().any(|watched| !watched.is_live);
    let is_watched = part.watched.len() > 1 || is_missing;
    if !is_one || !all_have_one || is_watched {
        return Err(part);
    }
    let commands = part.commands.drain(..);
    let updates = commands.filter_map(|(_, joint)| Some(joint.into_update()?.1));
    let updates = updates.collect();
    let change = match part.watched.pop() {
        None => Change::Together(updates),
        Some(watched) => match watched.version {
            Some(version) if watched.is_live => Change::LiveTransaction(version, updates),
            version => Change::Transaction(version, updates),
        },
    };
    Ok((key, change))
}

/// Whether a command on the whole ring reads or changes keys.
const fn is_about_keys(command: &RingCommand<'_>) -> bool {
    match command {
        RingCommand::Keys(_) | RingCommand::DatabaseSize | RingCommand::Flush { .. } => true,
        RingCommand::Publish { .. } | RingCommand::Channels(_) => false,
    }
}

/// How many keys `WATCH` reads together.
const WATCHED_AT_ONCE: usize = 8;
const TOO_MANY_WATCHED: &str = "ERR too many keys are watched";
const TOO_MANY_KEYS: &str = "ERR a transaction after WATCH is too large: it can have 256 keys and a megabyte; nothing was changed";
/// With more keys, commands run one after the other.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 1024 * 1024;
