//! Adds short transactions and messages to the plan, so that they can share round trips with the commands around them.

use bytes::Bytes;

use super::Executor;
use crate::resp_server::state::session::Queue;
use quorate_command::{
    ClientCommand, Command, CommandKind, DataCommand, MultiKeyCommand, RingCommand, SessionCommand,
    TrackingCommand,
};
use quorate_core::model::{Level, Published};

impl Executor<'_> {
    /// Whether a command on several keys goes into the plan.
    pub(crate) fn may_plan(&self, multi_key: &MultiKeyCommand) -> bool {
        self.plans_barriers()
            && multi_key.uses() <= USES_MAX
            && multi_key.bytes() <= BYTES_MAX
            && (multi_key.is_read() || !self.skips_own())
            // A plan does not pass this level on to a transaction.
            && (multi_key.has_one_key() || self.read_level() != Level::Linearizable || !multi_key.seems_to_read())
            // What a script has read is tracked right after it.
            && !(multi_key.script().is_some() && self.tracks_reads())
            && !multi_key.keys.iter().any(|key| self.is_mergeable(key))
    }

    /// Whether a transaction can replace a plain write of a key: it needs a majority of the homes, and waits for no more.
    pub(crate) fn may_lock(&self, key: &[u8]) -> bool {
        let reach = self
            .shared
            .coordinator
            .updater()
            .reach(&Bytes::copy_from_slice(&self.session.database().key(key)));
        reach.got >= reach.need
            && !self.is_mergeable(key)
            && self.session.levels().of(key, &self.config.levels).write != Level::All
    }

    /// Plans a command without keys, if it need not wait for the replies to earlier ones. Returns whether it did.
    pub(super) fn plan_keyless(&mut self, command: &Command<'_>) -> bool {
        let reply = match command {
            _ if !self.plans_barriers() => return false,
            _ if let Some(message) = message_of(command, BYTES_MAX) => {
                self.plan.push_message(command.kind(), message);
                return true;
            }
            _ if self.plan.is_empty() => return false,
            Command::Session(
                _,
                SessionCommand::Client(ClientCommand::Tracking(TrackingCommand::Caching(wants))),
            ) if self.opt(*wants).is_ok() => "OK",
            _ => return false,
        };
        self.plan.push_simple(reply);
        self.count(command.kind(), true);
        true
    }

    /// Plans the commands of a `MULTI` without `WATCH`. Returns `false` if that is not possible, and nothing was done.
    pub(crate) async fn plan_transaction(&mut self, queue: &Queue) -> bool {
        let Some(commands) = self.short_commands(queue).await else {
            return false;
        };
        let multi_keys = || commands.iter().map(|(_, multi_key)| multi_key);
        let on_keys =
            Vec::from_iter(multi_keys().filter(|multi_key| multi_key.message().is_none()));
        // One command on one key is atomic anyway, and keeps its level. Only a lock puts messages in the order of its writes.
        let has_messages = on_keys.len() < commands.len();
        let is_single = on_keys.len() <= 1
            && on_keys.iter().all(|multi_key| {
                multi_key.has_one_key() && !(has_messages && self.may_lock(&multi_key.keys[0]))
            })
            && !has_wide_command(queue);
        let database = self.session.database();
        let in_database = Vec::from_iter(multi_keys().map(|multi_key| (database, multi_key)));
        if !is_single && self.has_leases_for(&in_database).await {
            return false;
        }
        if is_single {
            self.plan.begin_exec(commands.len());
        }
        let mut reader = queue.requests.reader();
        while let Some(request) = reader.read() {
            let command = queue.parse(request.args);
            self.meter_queued(&command, request);
            match command {
                Ok(Command::Data(kind, command)) => {
                    self.track(self.session.database(), kind, &command);
                    if is_single {
                        self.plan_single(kind, command);
                    }
                }
                Ok(command) if is_single => _ = self.plan_keyless(&command),
                Ok(_) | Err(_) => {}
            }
        }
        if is_single {
            self.plan.end_exec();
        } else {
            self.plan.push_together(commands, true);
        }
        self.flush_if_full().await;
        true
    }

    pub(crate) async fn flush_if_full(&mut self) {
        if self.plan.is_full() {
            self.flush().await;
        }
    }

    fn plan_single(&mut self, kind: CommandKind, command: DataCommand<'_>) {
        if let DataCommand::MultiKey(multi_key) = command {
            self.plan.push_multi_key(kind, multi_key);
        } else {
            self.plan_narrow(kind, command);
        }
    }

    /// The queued commands, if they are few, valid, and all on keys or channels.
    async fn short_commands(&self, queue: &Queue) -> Option<Vec<(CommandKind, MultiKeyCommand)>> {
        let mut commands = Vec::new();
        let mut uses = USES_MAX;
        let mut bytes = BYTES_MAX;
        let mut reader = self.plans_barriers().then(|| queue.requests.reader())?;
        while let Some(request) = reader.read() {
            bytes = bytes.checked_sub(request.bytes)?;
            let command = queue.parse(request.args).ok()?;
            let kind = command.kind();
            let multi_key = match command {
                Command::Data(
                    CommandKind::Object | CommandKind::EvalSha | CommandKind::EvalShaRo,
                    _,
                ) => return None,
                Command::Data(_, command) => self.prepare(command.multi_key()?).await.ok()?,
                command => MultiKeyCommand::of_message(message_of(&command, BYTES_MAX)?),
            };
            uses = uses.checked_sub(multi_key.uses().max(1))?;
            commands.push(self.may_plan(&multi_key).then_some((kind, multi_key))?);
        }
        Some(commands)
    }

    /// Whether transactions and messages may go into the plan. A node that is alone has no round trips to save.
    fn plans_barriers(&self) -> bool {
        self.local.is_none() && !self.is_ordered && !self.listening.is_active()
    }
}

/// Whether a queued command names more than one key. Outside a transaction it may run once for each, even if all are the same.
fn has_wide_command(queue: &Queue) -> bool {
    let mut reader = queue.requests.reader();
    while let Some(request) = reader.read() {
        if let Ok(Command::Data(_, command)) = queue.parse(request.args)
            && command.keys().nth(1).is_some()
        {
            return true;
        }
    }
    false
}

/// The message of a `PUBLISH`, unless it is longer than `bytes_max` together with its channel.
pub(crate) fn message_of(command: &Command<'_>, bytes_max: usize) -> Option<Published> {
    let Command::Ring(
        _,
        RingCommand::Publish {
            kind,
            channel,
            message,
        },
    ) = *command
    else {
        return None;
    };
    (channel.len() + message.len() <= bytes_max).then(|| Published {
        kind,
        channel: Bytes::copy_from_slice(channel),
        text: Bytes::copy_from_slice(message),
    })
}

/// How often a command or transaction in a plan may name a key. A larger one is a batch in itself.
const USES_MAX: usize = 64;
const BYTES_MAX: usize = 32 * 1024;
