//! The commands that a script calls.

use std::cell::RefCell;

use bytes::Bytes;
use mlua::{Error, MultiValue, Value};

use super::limit::Ended;
use super::meter::Meter;
use super::tally::ScriptTally;
use crate::multi_key::keyspace::KeyspaceCommand;
use crate::number::general;
use crate::{
    Command, CommandError, CommandKind, Context, FillCommand, Host, MultiKeyCommand, Reply, Rights,
    RingCommand, ServerCommand, SessionCommand, States, TopologyQuery,
};
use quorate_core::model::{Database, WriteRole};
use quorate_core::resp::{Args, KeptRequest};

/// Executes the commands of one script.
pub(super) struct Calls<'a> {
    pub(super) states: &'a mut States,
    pub(super) host: &'a mut Host,
    pub(super) context: Context<'a>,
    pub(super) meter: &'a Meter,
    pub(super) tally: &'a mut ScriptTally,
    pub(super) is_read_only: bool,
    pub(super) rights: Option<Rights>,
    /// The script's last reading of the clock, in microseconds.
    pub(super) time: Option<u64>,
    /// Whether the script's flags, or else its first write, have decided if it counts as a producer.
    pub(super) has_role: bool,
    /// The error of the command that has met a limit.
    pub(super) refusal: &'a mut Option<Reply>,
}

impl Calls<'_> {
    /// Executes `redis.call`. Its arguments and its reply cost steps. Its work on a value is bounded by the time limit.
    pub(super) fn carry_out(&mut self, words: MultiValue) -> mlua::Result<Reply> {
        if words.is_empty() {
            return Ok(Reply::error(
                "ERR Please specify at least one argument for this redis lib call",
            ));
        }
        let Some(words) = words_of(words, self.meter)? else {
            return Ok(Reply::error(
                "ERR Lua redis lib command arguments must be strings or integers",
            ));
        };
        let request = KeptRequest::of_words(&words);
        drop(words);
        let begun = self.context.limit.elapsed();
        let reply = self.command(request.args()).map_err(Error::external)?;
        let took = self.context.limit.elapsed().saturating_sub(begun);
        self.tally.add(request.args(), &reply, took);
        if self.states.must_stop() || self.host.must_stop() {
            return Err(Error::external(self.meter.end(Ended::OtherKey)));
        }
        if self.context.limit.is_outgrown() {
            return Err(Error::external(self.meter.end(Ended::Slow)));
        }
        self.meter.check().map_err(Error::external)?;
        if self.context.limit.take_exceeded() {
            *self.refusal = Some(reply);
            return Err(Error::external(self.meter.end(Ended::Refused)));
        }
        Ok(reply)
    }

    /// Executes `redis.acl_check_cmd`. `None`: the words are not a command.
    pub(super) fn allows(&self, words: MultiValue) -> mlua::Result<Option<bool>> {
        let request = KeptRequest::of_words(&words_of(words, self.meter)?.unwrap_or_default());
        let args = request.args();
        Ok(CommandKind::of(args.word(0)).map(|kind| {
            self.rights
                .as_ref()
                .is_none_or(|rights| rights.check(kind, args).is_ok())
        }))
    }

    /// The microseconds since 1970, for `TIME` and `os.clock`. A script that runs again gets the same readings.
    pub(super) fn read_clock(&mut self) -> u64 {
        let Context { now, limit, .. } = self.context;
        self.time = limit.time(self.time);
        let now = self.time.unwrap_or_else(|| now.0.saturating_mul(1_000));
        self.host.next_time(self.context.lead.to_civil_micros(now))
    }

    fn command(&mut self, args: Args<'_>) -> Result<Reply, Ended> {
        let is_write = |kind: CommandKind| {
            kind.is_write() || matches!(kind, CommandKind::Publish | CommandKind::SPublish)
        };
        let may_not = self.is_read_only && CommandKind::of(args.word(0)).is_some_and(is_write);
        let mut parsed = Command::parse(args);
        if let Some(Err(denial)) = self
            .rights
            .as_ref()
            .map(|rights| rights.check_parsed(&parsed, args))
        {
            self.context.limit.on_denial(&denial);
            return Ok(self
                .tally
                .reject(format!("ERR ACL failure in script: {denial}")));
        }
        if let Some(rights) = &self.rights {
            rights.confine(&mut parsed, args);
        }
        if parsed.is_ok() {
            self.context.limit.on_call(self.states.database(), args);
        }
        if let Ok(Command::Data(kind, command)) = &parsed
            && kind.is_tracked(command)
        {
            self.host.on_read(command, self.states);
        }
        Ok(match parsed {
            Err(why) if why.is_unknown() => {
                Reply::error("ERR Unknown Redis command called from script")
            }
            Err(why) if why.is_arity() => self
                .tally
                .reject("ERR Wrong number of args calling Redis command from script"),
            _ if may_not => self.tally.reject(READ_ONLY),
            Err(why) if why.is_limit() => self.context.limit.exceed(why.to_string()),
            Err(why) => Reply::Error(why.to_string()),

            Ok(Command::Data(_, command)) => match command.multi_key() {
                Some(multi_key) if multi_key.script().is_none() => self.on_keys(&multi_key),
                // A script cannot run another one.
                Some(_) | None => self.tally.reject(NOT_ALLOWED),
            },
            Ok(Command::Fill(..)) => Reply::error(FillCommand::NOT_ATOMIC),
            Ok(Command::Ring(_, command)) => self.on_ring(command, args)?,
            Ok(Command::Server(_, command)) => self.on_server(command),
            Ok(Command::Session(_, command)) => self.on_session(command),
        })
    }

    /// As in Redis, a full home refuses a producer only as the first write, with an error that the script can catch.
    fn on_keys(&mut self, multi_key: &MultiKeyCommand) -> Reply {
        let headroom = self.context.bounds.headroom;
        if headroom.is_limited()
            && !self.has_role
            && let Some(role) = multi_key.role()
        {
            let is_new = matches!(&multi_key.keys[..], [key] if self.states.get(key).is_ok_and(|state| state.is_missing()));
            let growth = if is_new {
                multi_key.bytes()
            } else {
                multi_key.certain_growth()
            };
            if role == WriteRole::Producer && !headroom.admits(role, growth) {
                self.context.limit.note_lack_of_memory();
                return Reply::no_room(headroom);
            }
            self.has_role = true;
            self.states.growth.is_working = role == WriteRole::Consumer;
        }
        multi_key.apply_in(self.states, self.host, self.context)
    }

    fn on_session(&mut self, command: SessionCommand<'_>) -> Reply {
        match command {
            SessionCommand::Ping(None) => Reply::Status("PONG".to_owned()),
            SessionCommand::Ping(Some(text)) | SessionCommand::Echo(text) => Reply::bulk(text),
            SessionCommand::Select(number) => match Database::try_from(number) {
                Ok(database) => {
                    self.states.select(database);
                    Reply::Ok
                }
                Err(_) => Reply::Error(CommandError::Database.to_string()),
            },
            // A script may run on any node, so it sees no cluster even where clients do.
            SessionCommand::Topology(TopologyQuery::Cluster(_)) => Reply::error(NO_CLUSTER),
            _ => self.tally.reject(NOT_ALLOWED),
        }
    }

    fn on_server(&mut self, command: ServerCommand<'_>) -> Reply {
        use ServerCommand as C;
        let limit = self.context.limit;
        match command {
            C::Time => Reply::time(self.read_clock()),
            C::Help(lines) => {
                let lines = lines.iter().map(|line| Reply::Status((*line).to_owned()));
                Reply::Array(lines.collect())
            }
            C::Command(_) | C::Info { .. } | C::SlowLog(_) | C::MemoryStats | C::LastSave => limit
                .answer(command)
                .unwrap_or_else(|| Reply::error(NO_SERVER)),
            C::Wait { .. } => limit.answer(command).unwrap_or(Reply::Integer(0)),
            C::WaitAof { .. } => limit
                .answer(command)
                .unwrap_or_else(|| Reply::saved_copies(0)),
            C::ConfigGet { .. }
            | C::Compact(_)
            | C::ConfigSet { .. }
            | C::ConfigResetStat
            | C::LatencyEvents
            | C::LatencyReset
            | C::LatencyDoctor
            | C::ModuleList
            | C::Script(_)
            | C::FunctionFlush => self.tally.reject(NOT_ALLOWED),
        }
    }

    fn on_ring(&mut self, command: RingCommand<'_>, args: Args<'_>) -> Result<Reply, Ended> {
        if let Some(command) = KeyspaceCommand::of(&command) {
            let (reply, steps) = command.apply(self.states, self.host, self.context);
            self.meter.spend(steps as u64)?;
            return Ok(reply);
        }
        Ok(match command {
            RingCommand::Channels(_) => {
                let words = args.iter().map(Bytes::copy_from_slice).collect();
                self.host
                    .ask((self.states.database(), words), self.context.limit)
            }
            RingCommand::Publish {
                kind,
                channel,
                message,
            } => match self
                .states
                .publish(kind, channel, message, self.meter.memory_max())
            {
                Ok(()) => self.host.count_receivers(kind, channel),
                Err(reply) => {
                    self.context.limit.note_exceeded();
                    reply
                }
            },
            _ => self.tally.reject(NOT_ALLOWED),
        })
    }
}

/// Decodes the rights of a script. That takes as long as a short script, so each thread remembers the last ones.
pub(super) fn rights_of(encoded: &Bytes) -> Result<Rights, Reply> {
    thread_local! {
        static RECENT: RefCell<Vec<Rights>> = const { RefCell::new(Vec::new()) };
    }
    RECENT.with_borrow_mut(|recent| {
        if let Some(rights) = recent.iter().find(|rights| rights.encoded() == encoded) {
            return Ok(rights.clone());
        }
        let rights = Rights::decode(encoded).ok_or_else(|| Reply::error(UNKNOWN_RIGHTS))?;
        recent.truncate(RECENT_RIGHTS_MAX - 1);
        recent.insert(0, rights.clone());
        Ok(rights)
    })
}

/// The words of a command. `None`: one of them is neither a string nor a number.
fn words_of(words: MultiValue, meter: &Meter) -> mlua::Result<Option<Vec<Bytes>>> {
    let mut bytes = 0;
    let mut args: Vec<Bytes> = Vec::with_capacity(words.len());
    for word in words {
        args.push(match word {
            Value::String(text) => {
                let text = text.as_bytes();
                // A string that occurs several times is copied each time, outside of Lua's memory.
                bytes += text.len();
                if bytes > meter.memory_max() {
                    return Err(Error::external(meter.out_of_memory()));
                }
                meter.spend_bytes(text.len()).map_err(Error::external)?;
                Bytes::copy_from_slice(&text)
            }
            // Numbers in Lua 5.1 are floats. As in Redis, they are sent with all digits.
            Value::Integer(number) => Bytes::from(general(number as f64, 17)),
            Value::Number(number) => Bytes::from(general(number, 17)),
            _ => return Ok(None),
        });
    }
    Ok(Some(args))
}

const RECENT_RIGHTS_MAX: usize = 8;
const UNKNOWN_RIGHTS: &str =
    "NOPERM the node that runs the script does not understand the rules of its user";
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled in scripts";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
const NO_SERVER: &str = "ERR the node that runs the script does not serve Redis clients, so it cannot answer this command";
