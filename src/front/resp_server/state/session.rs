//! The state of a connection.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::levels::{ConnectionLevels, Door};
use super::watch_list::WatchList;
use crate::resp_server::Config;
use crate::resp_server::clients::Client;
use quorate_command::{
    Command, CommandError, CommandKind, DEFAULT_USER, FillCommand, Replies, Rights, SessionCommand,
    Users,
};
use quorate_core::model::{Database, Level, Levels};
use quorate_core::resp::{Args, Protocol, Received, RequestQueue};
use quorate_node::transactions::WatchedKey;

/// Why a client is not logged in. The text is the error reply.
#[derive(Debug, Clone, Copy, Error)]
pub(crate) enum LoginError {
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    Wrong,
    #[error(
        "ERR a wrong password came from this address: passwords are not looked at for some seconds, try again"
    )]
    TooManyWrong,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
         configuration is correct?"
    )]
    NoPassword,
}

/// What the connection does after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Next {
    Go,
    /// The command has had no effect and runs again: under new settings, or in the next process.
    Again,
    Close,
}

/// What to do with a command.
#[derive(Debug)]
pub(crate) enum Dispatch<'a> {
    Run(Command<'a>),
    /// Send this reply.
    Simple(&'static str),
    /// Send this error.
    Refuse(String),
    /// Run the queued commands.
    Transaction(Queue),
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) requests: RequestQueue,
    /// What the user may do; `None`: everything.
    limits: Option<Rights>,
    /// Whether the user's rights have changed since `MULTI`.
    has_new_limits: bool,
    has_writes: bool,
    is_aborted: bool,
}

impl Queue {
    /// Parses a queued request for `EXEC`.
    pub(crate) fn parse<'a>(&self, args: Args<'a>) -> Result<Command<'a>, CommandError> {
        let mut command = Command::parse(args);
        if let Some(rights) = &self.limits {
            if self.has_new_limits {
                rights
                    .check_parsed(&command, args)
                    .map_err(CommandError::Denied)?;
            }
            rights.confine(&mut command, args);
        }
        command
    }

    /// The most commands that a transaction may queue. Short commands need a limit too, because each is run and gets a
    /// reply.
    fn commands_max(bytes_max: usize) -> usize {
        (bytes_max / QUEUED_BYTES).max(QUEUED_MIN)
    }

    /// Adds a command. Returns whether there was room for it.
    fn push(&mut self, request: Received<'_>, bytes_max: usize) -> bool {
        self.requests.len() < Self::commands_max(bytes_max)
            && self.requests.push(request, bytes_max)
    }
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    client: Arc<Client>,
    protocol: Protocol,
    is_logged_in: bool,
    /// What the connection's user may do; `None`: everything, once the client is logged in.
    limits: Option<Rights>,
    queue: Option<Queue>,
    watched: WatchList,
    replies: Replies,
    database: Database,
    levels: ConnectionLevels,
    /// Writes of the last requests that stand-ins acknowledged.
    sloppy_writes: u64,
}

/// What a client has set, for another process that continues with its connection.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionState {
    is_resp3: bool,
    /// Whether the client is logged in as the default user.
    is_logged_in: bool,
    /// The name of the user, unless that is the default user.
    pub(crate) user: Option<String>,
    database: i64,
    /// The names of the levels.
    read: Option<String>,
    write: Option<String>,
}

impl Session {
    pub(crate) fn new(client: Arc<Client>, users: &Users, door: Levels) -> Self {
        let mut session = Self {
            levels: ConnectionLevels::of_door(door),
            client,
            protocol: Protocol::Resp2,
            is_logged_in: false,
            limits: None,
            queue: None,
            watched: WatchList::default(),
            replies: Replies::On,
            database: Database::default(),
            sloppy_writes: 0,
        };
        session.log_out(users);
        session
    }

    /// Whether nothing has begun that only this process can finish.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_in_transaction() && matches!(self.replies, Replies::On)
    }

    /// What the client has set. If it needed no password, and the next process requires one, it has to log in there.
    pub(crate) fn state(&self, users: &Users) -> SessionState {
        let user = self.client.user().filter(|name| name != DEFAULT_USER);
        let (read, write) = self.levels.requested();
        SessionState {
            is_resp3: self.protocol == Protocol::Resp3,
            is_logged_in: self.is_logged_in && user.is_none() && users.anonymous().is_none(),
            user,
            database: self.database.number() as i64,
            read: read.map(|level| level.to_string()),
            write: write.map(|level| level.to_string()),
        }
    }

    /// Continues with what the client had set in another process.
    pub(crate) fn restore(&mut self, state: &SessionState, users: &Users) {
        let level = |name: &Option<String>| name.as_ref()?.parse().ok();
        self.set_levels(level(&state.read), level(&state.write));
        self.set_database(Database::try_from(state.database).unwrap_or_default());
        self.set_protocol(match state.is_resp3 {
            true => Protocol::Resp3,
            false => Protocol::Resp2,
        });
        if let Some(name) = state
            .user
            .as_deref()
            .or_else(|| state.is_logged_in.then_some(DEFAULT_USER))
        {
            self.continue_as(name, users);
        }
    }

    /// Records how many writes of the last plan counted acknowledgements of stand-ins.
    pub(crate) const fn note_sloppy_writes(&mut self, sloppy_writes: u64) {
        self.sloppy_writes = sloppy_writes;
    }

    pub(crate) const fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub(crate) const fn levels(&self) -> &ConnectionLevels {
        &self.levels
    }

    /// Whether commands simply run and get a reply: the client has logged in, has no transaction and wants replies.
    pub(crate) fn is_plain(&self) -> bool {
        self.is_logged_in && !self.is_in_transaction() && matches!(self.replies, Replies::On)
    }

    /// Whether a transaction has begun, with `MULTI` or `WATCH`.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.is_queueing() || !self.watched.is_empty()
    }

    /// Whether commands are queued for a transaction.
    pub(crate) const fn is_queueing(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether a queued command may write.
    pub(crate) fn has_queued_writes(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.has_writes)
    }

    /// Records that a command that may write is being queued.
    pub(crate) const fn note_queued_write(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.has_writes = true;
        }
    }

    /// Decides what to do with a command. `request`: what it was parsed from.
    pub(crate) fn take<'a>(
        &mut self,
        command: Result<Command<'a>, CommandError>,
        request: Received<'_>,
        queue_bytes_max: usize,
    ) -> Dispatch<'a> {
        use SessionCommand as C;
        if !self.is_logged_in && !command.as_ref().is_ok_and(is_open_to_all) {
            return Dispatch::Refuse("NOAUTH Authentication required.".to_owned());
        }
        match (command, &mut self.queue) {
            (Ok(Command::Session(_, C::Multi)), None) => {
                self.queue = Some(Queue {
                    limits: self.limits.clone(),
                    ..Queue::default()
                });
                Dispatch::Simple("OK")
            }
            (Ok(Command::Session(_, C::Multi)), Some(_)) => {
                Dispatch::Refuse("ERR MULTI calls can not be nested".to_owned())
            }
            (Err(CommandError::Arity(name)), _) if name == CommandKind::Exec.name() => {
                self.refuse_exec("wrong number of arguments for 'exec' command")
            }
            (Err(CommandError::Denied(denial)), _)
                if denial.command == CommandKind::Exec.name() =>
            {
                self.refuse_exec(&CommandError::Denied(denial).to_string())
            }
            (Ok(Command::Session(_, C::Exec)), queue) => match queue.take() {
                None => Dispatch::Refuse("ERR EXEC without MULTI".to_owned()),
                Some(queue) if queue.is_aborted => {
                    self.watched.clear();
                    let text = "EXECABORT Transaction discarded because of previous errors.";
                    Dispatch::Refuse(text.to_owned())
                }
                Some(queue) => Dispatch::Transaction(queue),
            },
            (Ok(Command::Session(_, C::Discard)), queue) => match queue.take() {
                None => Dispatch::Refuse("ERR DISCARD without MULTI".to_owned()),
                Some(_) => {
                    self.watched.clear();
                    Dispatch::Simple("OK")
                }
            },
            (Ok(Command::Session(_, C::Watch(_))), Some(_)) => {
                Dispatch::Refuse("ERR WATCH inside MULTI is not allowed".to_owned())
            }
            // These take effect at once, transaction or not, as in Redis.
            (Ok(command @ Command::Session(_, C::Quit | C::Reset)), _) | (Ok(command), None) => {
                Dispatch::Run(command)
            }
            (Err(error), None) => Dispatch::Refuse(error.to_string()),
            (Err(error), Some(queue)) if error.discards_transaction() => {
                queue.is_aborted = true;
                Dispatch::Refuse(error.to_string())
            }
            (Ok(Command::Fill(..)), Some(queue)) => {
                queue.is_aborted = true;
                Dispatch::Refuse(FillCommand::NOT_ATOMIC.to_owned())
            }
            // If the command is not valid, `EXEC` replies with its error.
            (_, Some(queue)) => {
                if queue.push(request, queue_bytes_max) {
                    return Dispatch::Simple("QUEUED");
                }
                queue.is_aborted = true;
                Dispatch::Refuse(format!(
                    "TOOBIG a transaction has at most {queue_bytes_max} bytes, and {} commands",
                    Queue::commands_max(queue_bytes_max)
                ))
            }
        }
    }

    fn refuse_exec(&mut self, why: &str) -> Dispatch<'static> {
        self.queue = None;
        self.watched.clear();
        Dispatch::Refuse(format!("EXECABORT Transaction discarded because of: {why}"))
    }

    /// Watches a key, unless it is watched already. `false`: too many are.
    pub(crate) fn watch(&mut self, key: WatchedKey) -> bool {
        self.watched.add(key)
    }

    /// Makes the next `EXEC` reply nil, unless the watch is ended first.
    pub(crate) const fn fail_watch(&mut self) {
        self.watched.fail();
    }

    /// Ends the watch and returns the keys. `None`: a `WATCH` has failed.
    pub(crate) fn take_watched(&mut self) -> Option<Vec<WatchedKey>> {
        self.watched.take()
    }

    /// Whether the client gets replies.
    pub(crate) const fn replies(&self) -> Replies {
        self.replies
    }

    /// Turns replies on or off.
    pub(crate) const fn set_replies(&mut self, replies: Replies) {
        self.replies = replies;
    }

    /// Makes `EXEC` refuse the transaction, because one of its commands could not be queued.
    pub(crate) fn abort_queue(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_aborted = true;
        }
    }

    /// Shows the state of the transaction to other clients.
    pub(crate) fn publish_transaction(&self) {
        let queued = self.queue.as_ref().map(|queue| queue.requests.len());
        self.client
            .progress
            .set_transaction(queued, !self.watched.is_empty());
    }

    /// Sets the levels of the following requests; `None`: unchanged.
    pub(crate) fn set_levels(&mut self, read: Option<Level>, write: Option<Level>) {
        self.levels.request(read, write);
    }

    /// Selects a database.
    pub(crate) fn set_database(&mut self, database: Database) {
        self.database = database;
        self.client.set_database(database);
    }

    /// Sets the version of RESP.
    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.set_protocol(protocol);
    }

    /// Writes of the last requests that stand-ins acknowledged.
    pub(crate) const fn sloppy_writes(&self) -> u64 {
        self.sloppy_writes
    }

    /// Resets the session to the state of a new connection.
    pub(crate) fn reset(&mut self, config: &Config) {
        self.queue = None;
        self.watched.clear();
        self.replies = Replies::On;
        self.levels.reset();
        self.set_database(Database::default());
        self.set_protocol(Protocol::Resp2);
        self.log_out(&config.users);
        self.client.set_name(b"");
    }

    /// Applies changed settings. A new password logs no client out, as in Redis.
    pub(crate) fn on_reload(&mut self, config: &Config, door: Door) {
        self.levels.set_door(config.levels.of_door(door));
        match self.client.user() {
            Some(name) => self.continue_as(&name, &config.users),
            None => self.log_out(&config.users),
        }
    }

    /// The selected database.
    pub(crate) const fn database(&self) -> Database {
        self.database
    }

    pub(crate) const fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(crate) const fn is_logged_in(&self) -> bool {
        self.is_logged_in
    }

    /// Bytes of commands that are queued for `EXEC`, and of watched keys.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.watched.memory()
            + self
                .queue
                .as_ref()
                .map_or_default(|queue| queue.requests.allocated_bytes())
    }

    /// What the connection's user may do; `None`: nothing has to be checked.
    pub(crate) const fn limits(&self) -> Option<&Rights> {
        self.limits.as_ref()
    }

    /// Logs the connection in with a user's rights, or logs it out if there are none.
    pub(crate) fn set_user(&mut self, rights: Option<&Rights>) {
        self.is_logged_in = rights.is_some();
        self.limits = rights.filter(|rights| !rights.are_unlimited()).cloned();
        self.client.set_user(rights.map(Rights::user));
        if let Some(queue) = self
            .queue
            .as_mut()
            .filter(|queue| queue.limits != self.limits)
        {
            queue.limits = self.limits.clone();
            queue.has_new_limits = true;
        }
    }

    fn log_out(&mut self, users: &Users) {
        self.set_user(users.anonymous().map(|user| &user.rights));
    }

    /// Takes the present rights of a user, or closes if it is gone or off.
    fn continue_as(&mut self, name: &str, users: &Users) {
        self.set_user(users.enabled(name.as_bytes()).map(|user| &user.rights));
        if !self.is_logged_in {
            self.client.kill();
        }
    }
}

fn is_open_to_all(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Session(
            _,
            SessionCommand::Auth { .. }
                | SessionCommand::Hello { .. }
                | SessionCommand::Quit
                | SessionCommand::Reset
        )
    )
}

/// The least that a queued command counts: about the cost of a command besides its bytes.
const QUEUED_BYTES: usize = 64;
/// The lowest limit on the number of queued commands, which applies if `max_value_bytes` is small.
const QUEUED_MIN: usize = 16 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::resp::KeptRequest;

    #[test]
    fn a_transaction_is_bounded_in_commands_however_short_they_are() {
        let request = KeptRequest::of_words(&["PING"]);
        let args = request.args();
        let queued = |bytes: usize, bytes_max: usize| {
            let mut queue = Queue::default();
            while queue.push(Received { args, bytes }, bytes_max) {}
            queue.requests.len()
        };
        assert_eq!(queued(14, 2 << 20), (2 << 20) / QUEUED_BYTES);
        // A small limit for values does not mean few commands.
        assert_eq!(queued(14, 14 * QUEUED_MIN + 100), QUEUED_MIN);
        assert_eq!((queued(4_096, 4_096), queued(4_097, 4_096)), (1, 0));
    }
}
