//! What a connection records about its commands: calls, times, hot keys and slow entries.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

use super::Executor;
use crate::resp_server::clients::calls::CallStage;
use crate::resp_server::state::session::Dispatch;
use crate::resp_server::stats::counters::SlowKey;
use crate::resp_server::stats::recent::KeySampler;
use crate::resp_server::stats::sketch::KeyAccess;
use crate::resp_server::stats::slowlog::SlowEntry;
use quorate_command::{CallName, Command, CommandError, CommandKind, DataCommand, FillCommand};
use quorate_core::resp::{KeptRequest, Received};
use quorate_node::trace;
use quorate_protocol::Route;

/// The state with which a connection times its commands and samples their keys.
#[derive(Debug)]
pub(crate) struct Metering {
    sampler: KeySampler,
    pub(super) slow_key: SlowKey,
    /// When the current input began.
    started: Option<Instant>,
    /// How much of the current input's time has already been attributed to calls.
    published: Duration,
    /// How much of the current input's time was spent waiting for other clients. As in Redis, such waits do not make a
    /// command slow.
    blocked: Duration,
    /// How many queued `EVAL` and `EVAL_RO` the client has sent as `EVALSHA` and `EVALSHA_RO`.
    named_scripts: [u32; 2],
    /// How many commands of the current input have taken the routes `SingleNode` and `Lease` without a plan.
    direct: [usize; 2],
}

impl Metering {
    pub(super) fn new(client: u64) -> Self {
        Self {
            sampler: KeySampler::new(client),
            slow_key: SlowKey::default(),
            started: None,
            published: Duration::ZERO,
            blocked: Duration::ZERO,
            named_scripts: [0; 2],
            direct: [0; 2],
        }
    }

    /// A command has taken a route without a plan. These are counted once for each input, because all connections share the counters.
    #[inline]
    pub(super) fn on_direct(&mut self, route: Route) {
        self.direct[usize::from(route == Route::Lease)] += 1;
    }

    pub(super) fn on_blocked(&mut self, time: Duration) {
        self.blocked += time;
        self.started = self.started.map(|started| started + time);
    }

    /// A script that was called by its name is queued with its source.
    pub(super) fn on_script_resolved(&mut self, is_read_only: bool) {
        let count = &mut self.named_scripts[usize::from(is_read_only)];
        *count = count.saturating_add(1);
    }
}

impl Executor<'_> {
    /// An input begins, or continues after a wait.
    pub(super) fn meter_input(&mut self, now: Instant) {
        self.metering.started.get_or_insert(now);
        self.shared.advance_traffic(now);
        self.metering.sampler.follow(&self.shared.recent);
    }

    /// Counts a command on one key.
    #[inline(always)]
    pub(super) fn meter_plain(
        &mut self,
        kind: CommandKind,
        command: &DataCommand<'_>,
        bytes: usize,
    ) {
        self.output.calls.on_call(kind.into());
        self.session.client().progress.on_command(Some(kind.into()));
        if let DataCommand::Get { key }
        | DataCommand::Set { key, .. }
        | DataCommand::Update { key, .. } = *command
        {
            self.meter_key(key, command.is_read(), bytes);
        }
    }

    /// Counts a `QUORATE FETCH` that was answered at once.
    pub(super) fn meter_fetch(&mut self, key: &[u8], bytes: usize) {
        static NAME: LazyLock<Option<CallName>> =
            LazyLock::new(|| CallName::of(KeptRequest::of_words(&["quorate", "fetch"]).args()));
        if let Some(name) = *NAME {
            self.output.calls.on_call(name);
        }
        self.session.client().progress.on_command(*NAME);
        self.meter_key(key, true, bytes);
    }

    /// Records the arrival of a request that does not take the fast path. Returns whether Redis would count it as a
    /// call even if the session refuses it.
    pub(super) fn meter_received(
        &mut self,
        command: &Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> bool {
        use CommandKind as K;
        let (name, is_call) = match command.as_ref().map(Command::kind) {
            Ok(kind) => (
                CallName::of_kind(kind, request.args),
                matches!(kind, K::Multi | K::Exec | K::Discard | K::Watch),
            ),
            Err(error) => (CallName::of(request.args), !error.discards_transaction()),
        };
        self.output.calls.current = name.map(CallStage::Received);
        self.session.client().progress.on_command(name);
        if !self.session.is_queueing() {
            self.metering.named_scripts = [0; 2];
        }
        is_call
    }

    /// Counts the request that was received, unless it is queued or rejected. `is_call`: see [`Self::meter_received`].
    pub(super) fn meter_dispatch(&mut self, dispatch: &Dispatch<'_>, is_call: bool, bytes: usize) {
        match dispatch {
            Dispatch::Run(command) => self.meter_keys(command, bytes),
            Dispatch::Transaction(_) => self.tally.add(CommandKind::Exec, None),
            Dispatch::Simple("QUEUED") => return,
            Dispatch::Refuse(_) if !is_call || !self.session.is_logged_in() => return,
            Dispatch::Simple(_) | Dispatch::Refuse(_) => {}
        }
        self.output.calls.on_accepted();
    }

    /// Counts a request that `EXEC` runs.
    pub(crate) fn meter_queued(
        &mut self,
        command: &Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) {
        let name = match (
            command.as_ref().map(Command::kind),
            &mut self.metering.named_scripts,
        ) {
            (Ok(CommandKind::Eval), [named @ (1..), _]) => {
                *named -= 1;
                Some(CommandKind::EvalSha.into())
            }
            (Ok(CommandKind::EvalRo), [_, named @ (1..)]) => {
                *named -= 1;
                Some(CommandKind::EvalShaRo.into())
            }
            _ => CallName::of(request.args),
        };
        self.output.calls.current = name.map(CallStage::Received);
        if !matches!(command, Err(CommandError::Denied(_))) {
            self.output.calls.on_accepted();
        }
        if let Ok(command) = command {
            self.meter_keys(command, request.bytes);
        }
    }

    /// Publishes the calls before the running one, which may be `INFO` or `CONFIG RESETSTAT`.
    pub(super) fn publish_earlier_calls(&mut self) {
        let now = self.shared.env.clock.monotonic();
        let took = now.saturating_duration_since(self.metering.started.unwrap_or(now));
        let before = std::mem::replace(&mut self.metering.published, took);
        self.output
            .calls
            .publish_earlier(&self.shared.stats.calls, took.saturating_sub(before));
    }

    /// Records how long the commands of one input took together.
    pub(crate) fn note_time(&mut self, took: Duration) {
        let stats = &self.shared.stats;
        let took = took.saturating_sub(std::mem::take(&mut self.metering.blocked));
        stats.took(took, &self.tally);
        let published = std::mem::take(&mut self.metering.published);
        self.output
            .calls
            .publish(&stats.calls, took.saturating_sub(published));
        let [single_node, lease] = std::mem::take(&mut self.metering.direct);
        self.shared
            .coordinator
            .count_route(Route::SingleNode, single_node);
        self.shared.coordinator.count_route(Route::Lease, lease);
        if took > self.config.slow.threshold && !self.tally.counts().is_empty() {
            self.note_slow(took);
        }
        trace::clear();
        self.tally.clear();
        self.metering.slow_key.clear();
        self.metering.started = None;
    }

    fn meter_keys(&mut self, command: &Command<'_>, bytes: usize) {
        use CommandKind as K;
        let (kind, command) = match command {
            Command::Data(kind, command) => (kind, command),
            Command::Fill(_, FillCommand::Fetch(args)) => {
                return self.meter_key(args.key, true, bytes);
            }
            Command::Fill(_, FillCommand::Fill(args)) => {
                return self.meter_key(args.key, false, bytes);
            }
            Command::Fill(..) | Command::Ring(..) | Command::Session(..) | Command::Server(..) => {
                return;
            }
        };
        let work = match kind {
            // To look for hot keys must not make any.
            K::Object | K::Memory => return,
            K::Eval | K::EvalRo | K::EvalSha | K::EvalShaRo => bytes + SCRIPT_WORK_BYTES,
            _ => bytes,
        };
        let is_read = command.is_read();
        for key in command.keys().take(KEYS_MAX) {
            self.meter_key(key, is_read, work);
        }
    }

    #[inline(always)]
    fn meter_key(&mut self, key: &[u8], is_read: bool, work: usize) {
        let database = self.session.database();
        self.metering.slow_key.offer(database, key, work);
        let access = KeyAccess {
            database,
            key,
            is_read,
        };
        self.metering.sampler.offer(access, &self.shared.recent);
    }

    fn note_slow(&self, took: Duration) {
        let counts = self.tally.counts();
        let commands = counts.iter().map(|(kind, _, count)| match count {
            1 => kind.name().to_owned(),
            count => format!("{} x {count}", kind.name()),
        });
        let level = counts.iter().find_map(|(_, level, _)| *level);
        let entry = SlowEntry {
            at_ms: self.shared.env.clock.civil().0,
            commands: commands.collect::<Vec<_>>().join(", "),
            level: level.map(|level| level.name().to_owned()),
            client: self.session.client().address().to_owned(),
            ..self
                .metering
                .slow_key
                .entry(&self.shared.coordinator, self.config.slow)
        };
        self.shared.slow.push(entry.timed(took));
    }
}

/// How many keys of one command are sampled at most.
const KEYS_MAX: usize = 1_024;
/// A script is as likely to be the slow command of a pipeline as a value of this length.
const SCRIPT_WORK_BYTES: usize = 16 * 1024;
