//! Runs the commands of a connection and collects their replies.

mod after_failure;
pub(crate) mod barriers;
mod blocking;
pub(crate) mod client;
mod direct;
mod fill;
pub(crate) mod local;
mod metering;
mod multi;
mod muting;
pub(crate) mod prefetched;
pub(crate) mod session;
mod tracking;
pub(crate) mod transaction;
mod whole_writes;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use self::blocking::Blocking;
use self::local::RequestFacts;
use self::metering::Metering;
use self::prefetched::Prefetched;
use super::buffers::inputs::QUEUED_COPIES;
use super::buffers::output::{BYTES_PER_COMMAND, Closed, Output, Signals};
use super::buffers::socket::Socket;
use super::clients::Client;
use super::commands::{monitor, ring_wide, script, server};
use super::plan::shapes::{WORK_OF_OTHERS, Wide, is_never_paused, work_of};
use super::plan::{Plan, RunContext};
use super::replies;
use super::replies::replier::Replier;
use super::replies::retry::Retry;
use super::state::levels::Door;
use super::state::listening::{self, Listening};
use super::state::scripts::NotRun;
use super::state::session::{Dispatch, Next, Session};
use super::state::topology::Reached;
use super::state::written::Written;
use super::stats::Tally;
use super::stats::counters::Counters;
use super::tracking::state::{Tracking, read_level};
use super::{Config, Shared};
use quorate_command::{
    ClientCommand, Command, CommandError, CommandKind, DataCommand, FillCommand, KeyUpdate,
    MultiKeyCommand, Needs, OUT_OF_MEMORY, ObjectQuery, Replies, Reply, RingCommand, Script,
    ServerCommand, SessionCommand, SetUpdate, Update,
};
use quorate_core::model::{EntryId, Millis};
use quorate_core::resp::{Args, Encoder, KeptRequest, Limits, ProtocolError, Received};
use quorate_env::Now;
use quorate_node::coordinator::Local;
use quorate_node::fill::CheckedTags;
use quorate_node::replica::Replica;
use quorate_node::ring_wide::key_usage;
use quorate_node::state::pubsub::{Delivery, KeyEvent};

/// Runs the commands of a connection and collects their replies.
pub(super) struct Executor<'a> {
    pub(super) shared: &'a Shared,
    pub(super) config: Arc<Config>,
    pub(super) reloaded: watch::Receiver<Arc<Config>>,
    pub(super) door: Door,
    pub(super) peer_ip: Option<IpAddr>,
    pub(super) session: Session,
    pub(super) tally: Tally,
    metering: Metering,
    pub(super) plan: Plan,
    pub(super) output: Output,
    /// A transaction runs: each command waits for the previous one, and runs even if the client has left.
    pub(super) is_ordered: bool,
    /// The wall clock when the current input arrived.
    pub(super) now: Millis,
    begun: Option<Now>,
    /// How often the task had been polled when the clock was last read.
    polled: u64,
    pub(super) listening: Listening,
    pub(super) tracking: Option<Box<Tracking>>,
    /// Direct access to the store while the current input is processed, if this node is the only one in its ring.
    pub(super) local: Option<Local<'a>>,
    pub(super) prefetched: Prefetched,
    checked_tags: CheckedTags,
    /// No command of the present input has waited for leases. If each did, a pipeline would take a round trip for each.
    may_await_leases: bool,
    /// The client has sent `INFO` without a section.
    pub(super) has_asked_info: bool,
    /// The microsecond at which the present blocking command first ran.
    pub(super) waits_since: Option<u64>,
    /// What `$` stood for when the present `XREAD` first ran.
    pub(super) last_ids: Option<Vec<EntryId>>,
    pub(super) reached: Reached,
    written: Written,
    /// Since when writes are refused because an earlier one has failed.
    failed_since: Option<Instant>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        client: Arc<Client>,
        door: Door,
        peer_ip: Option<IpAddr>,
        stream: Box<dyn Socket>,
    ) -> Self {
        let config = shared.config();
        let levels = config.levels.of_door(door);
        let signals = Signals {
            killed: client.killed(),
            draining: shared.draining.subscribe(),
        };
        let output = Output::new(
            stream,
            Arc::clone(&client),
            signals,
            shared.memory.clone(),
            Arc::clone(&shared.env.clock),
            config.write_max,
        );
        let metering = Metering::new(client.id);
        let listening = Listening::new(client.close_switch());
        let session = Session::new(client, &config.users, levels);
        Self {
            shared,
            config,
            reloaded: shared.config.subscribe(),
            door,
            peer_ip,
            session,
            tally: Tally::default(),
            written: Written::default(),
            failed_since: None,
            metering,
            plan: Plan::new(Arc::clone(&shared.memory.plans)),
            output,
            is_ordered: false,
            listening,
            tracking: None,
            now: shared.env.clock.wall(),
            begun: None,
            polled: 0,
            local: None,
            prefetched: Prefetched::default(),
            checked_tags: CheckedTags::default(),
            may_await_leases: true,
            has_asked_info: false,
            waits_since: None,
            last_ids: None,
            reached: Reached::default(),
        }
    }
}

impl Executor<'_> {
    /// Begins with pipelined commands, or continues with them after a wait. The clock and the ring are read once for
    /// all of them, because that costs as much as a command.
    pub(super) fn begin(&mut self) -> Now {
        let now = self.shared.env.clock.now();
        self.now = now.wall;
        self.session.client().progress.on_input(now.wall);
        self.begun = Some(now);
        self.polled = self.output.polled();
        self.meter_input(now.monotonic);
        self.local = self.shared.coordinator.local();
        self.follow_failure();
        self.checked_tags.clear();
        self.select();
        now
    }

    /// Reads the clock and the ring again if the task has waited since.
    pub(super) fn begin_again(&mut self) {
        if self.output.has_waited() || self.polled != self.output.polled() {
            self.begin();
        }
    }

    /// Completes the pipelined commands.
    pub(super) async fn end(&mut self) {
        self.carry_out().await;
        if self.is_tracking() {
            Box::pin(self.push_invalidations()).await;
        }
        self.local = None;
        self.may_await_leases = true;
    }

    /// Replies to the earlier commands, then reports the error.
    pub(super) async fn on_protocol_error(&mut self, error: &ProtocolError) {
        self.flush().await;
        self.output.calls.current = None;
        let stats = &self.shared.stats;
        stats.protocol_errors.fetch_add(1, Ordering::Relaxed);
        if *error == ProtocolError::Http {
            let client = self.session.client().address();
            warn!(
                client,
                "closed a connection that sent HTTP to the Redis port: a web page or a webhook may be abused to reach this node"
            );
        } else if self.session.replies() == Replies::On {
            self.reply().error(&format!("ERR {error}"));
        }
    }

    /// Applies the database that the client has selected.
    pub(super) fn select(&mut self) {
        let database = self.session.database();
        self.plan.select(database);
        self.prefetched.select(database);
        if let Some(local) = &mut self.local {
            local.select(database);
        }
    }

    /// The fast path for plain reads and writes of one key, and for updates on a single node. Returns whether the
    /// command was one. Most commands are, and the futures for all other cases would cost more than the command itself.
    pub(super) fn take_at_once(
        &mut self,
        command: &Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> bool {
        let bytes = request.bytes;
        let is_plain = self.session.is_plain()
            && !self.listening.is_active()
            && !self.is_tracking()
            && !self.is_ordered
            && !self.shared.channels.is_monitored();
        let (kind, command) = match command {
            Ok(Command::Data(kind, command)) if is_plain && let Some(plain) = command.plain() => {
                (kind, plain)
            }
            Ok(Command::Data(kind, command @ DataCommand::Update { key, update }))
                if is_plain
                    && self.local.is_some()
                    && matches!(update.needs(), Needs::Consensus)
                    && !matches!(update, Update::Key(_))
                    && update.script().is_none()
                    && std::ptr::eq(*key, request.args.word(1)) =>
            {
                self.meter_plain(*kind, command, bytes);
                self.output.spend(WORK_OF_UPDATES);
                let hash = self.prefetched.hash();
                if !self.run_here(*kind, command, RequestFacts { bytes, hash }) {
                    self.plan_narrow(
                        *kind,
                        DataCommand::Update {
                            key,
                            update: update.clone(),
                        },
                    );
                }
                return true;
            }
            Ok(Command::Fill(_, FillCommand::Fetch(args)))
                if is_plain && self.fetch_here(args.key) =>
            {
                self.meter_fetch(args.key, bytes);
                return true;
            }
            Ok(_) | Err(_) => return false,
        };
        self.meter_plain(*kind, &command, bytes);
        let hash = self.prefetched.hash();
        if !self.run_here(*kind, &command, RequestFacts { bytes, hash }) {
            if let DataCommand::Set { key, .. } = command {
                self.written.add(self.session.database(), key);
            }
            self.plan.push(
                *kind,
                command,
                self.ring_time(),
                self.shared.env.clock.lead(),
            );
        }
        true
    }

    /// Prepares a large request. If its command stores the arguments, they are packed, on a background thread because
    /// there may be many. `None`: there is no capacity for that, and the client gets an error.
    pub(super) async fn keep(&mut self, request: KeptRequest) -> Option<KeptRequest> {
        let kind = CommandKind::of(request.args().word(0));
        if !kind.is_some_and(CommandKind::has_list) {
            return Some(request);
        }
        let packing = self.shared.env.tasks.compute(move || request.packed());
        match packing.await {
            Ok(request) => Some(request),
            Err(error) => {
                let text = format!("BUSY {error}; the command was not run");
                self.refuse_request(text).await;
                None
            }
        }
    }

    /// Takes one command: runs it, queues it for a transaction, or refuses it.
    pub(super) async fn take(
        &mut self,
        command: Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> Next {
        if self.is_tracking() {
            return Box::pin(self.take_tracked(command, request)).await;
        }
        if self.session.replies() != Replies::On {
            return Box::pin(self.take_muted(command, request)).await;
        }
        self.take_answered(command, request).await
    }

    async fn take_answered(
        &mut self,
        command: Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> Next {
        let is_call = self.meter_received(&command, request);
        if let Err(error) = &command {
            self.shared.stats.refused.fetch_add(1, Ordering::Relaxed);
            if let CommandError::Unknown { name, .. } = error {
                self.shared.stats.count_unknown(name);
            }
        }
        if let Ok(command) = &command {
            if let Some(text) = self.listening.refuses(command, self.session.protocol()) {
                self.refuse(text).await;
                return Next::Go;
            }
            if self.shared.channels.is_monitored() && self.session.is_logged_in() {
                self.show(command, request.args);
            }
        }
        if let Ok(command) = &command
            && self.session.is_queueing()
            && command.may_write()
        {
            self.session.note_queued_write();
        }
        let dispatch = self.next_step(command, request);
        self.meter_dispatch(&dispatch, is_call, request.bytes);
        let next = match dispatch {
            Dispatch::Run(command) => self.run(command, request.bytes).await,
            Dispatch::Simple(text) => {
                self.reply_in_order(text).await;
                Next::Go
            }
            Dispatch::Refuse(text) => {
                self.refuse(text).await;
                Next::Go
            }
            Dispatch::Transaction(queue) => self.run_transaction(&queue).await,
        };
        self.session.publish_transaction();
        next
    }

    /// Runs a command of so many bytes, or adds it to the plan.
    pub(super) async fn run(&mut self, command: Command<'_>, bytes: usize) -> Next {
        if !self.is_ordered
            && let Some(blocking) = Blocking::of(&command)
        {
            if let Command::Data(kind, command) = &command {
                self.track(self.session.database(), *kind, command);
            }
            return Box::pin(self.run_blocking(command.kind(), blocking)).await;
        }
        match command {
            Command::Data(kind, command) => self.run_on_keys(kind, command, bytes).await,
            Command::Session(kind, SessionCommand::Client(ClientCommand::Reply(replies))) => {
                self.set_replies(kind, replies).await;
            }
            _ if self.plan_keyless(&command) => self.flush_if_full().await,
            _ if !self.begin_alone(work_alone(&command)).await => return Next::Close,
            _ if self.refuses_after_failure(command.kind(), command.may_write()) => {}
            Command::Fill(kind, command) => {
                let is_ok = Box::pin(self.run_fill(command)).await;
                self.count(kind, is_ok);
            }
            Command::Ring(kind, command) => {
                self.written.has_more |= matches!(command, RingCommand::Flush { .. });
                let is_ok = Box::pin(self.run_ring(command)).await;
                self.count(kind, is_ok);
            }
            Command::Server(kind, command) => {
                let is_ok = Box::pin(self.run_server(command)).await;
                self.count(kind, is_ok);
            }
            Command::Session(kind, command) => {
                let (is_ok, next) = Box::pin(self.run_session(command)).await;
                self.count(kind, is_ok);
                self.select();
                return next;
            }
        }
        Next::Go
    }

    async fn run_on_keys(&mut self, kind: CommandKind, command: DataCommand<'_>, bytes: usize) {
        self.track(self.session.database(), kind, &command);
        match command {
            DataCommand::Script { key, script } => {
                match self
                    .shared
                    .scripts
                    .load(&script.source, &self.shared.env.tasks)
                    .await
                {
                    Ok(_) => self.run_script(kind, key, script, bytes).await,
                    Err(why) => self.send_script_reply(kind, Err(why)).await,
                }
            }
            DataCommand::NamedScript { key, script } => match self.shared.scripts.resolve(script) {
                Some(script) => self.run_script(kind, key, script, bytes).await,
                None => {
                    self.shared.stats.count(kind, false);
                    self.refuse(NotRun::Unknown.to_string()).await;
                }
            },
            DataCommand::MultiKey(multi_key) => Box::pin(self.run_multi_key(kind, multi_key)).await,
            DataCommand::Update {
                key,
                update: Update::Key(KeyUpdate::Object(query)),
            } if query.is_about_use() => Box::pin(self.run_usage(kind, key, query)).await,
            command if self.is_whole_write(&command, bytes) => {
                Box::pin(self.write_whole(kind, command, bytes)).await;
            }
            command => {
                let has_run = self.is_own_write(&command)
                    && Box::pin(self.run_own_write(kind, command.clone())).await;
                if !has_run {
                    self.run_data(kind, command, bytes).await;
                }
            }
        }
    }

    async fn run_server(&mut self, command: ServerCommand<'_>) -> bool {
        self.publish_earlier_calls();
        self.has_asked_info |=
            matches!(&command, ServerCommand::Info { sections } if sections.is_empty());
        server::run(
            command,
            self.session.database(),
            self.shared,
            self.replier(),
        )
        .await
    }

    async fn run_ring(&mut self, command: RingCommand<'_>) -> bool {
        let out = Replier {
            protocol: self.session.protocol(),
            retry: self.retry(),
            output: &mut self.output,
        };
        ring_wide::run(command, &self.session, &self.plan, self.shared, out).await
    }

    /// `OBJECT IDLETIME` and `FREQ`. They do not read the key, which would count as a use.
    async fn run_usage(&mut self, kind: CommandKind, key: &[u8], query: ObjectQuery) {
        if !self.begin_alone(WORK_OF_OTHERS).await {
            return;
        }
        let stored = self.session.database().key(key);
        let Some(usage) = key_usage(self.shared.coordinator.node(), &stored).await else {
            let update = KeyUpdate::Object(query).into();
            return self.plan_narrow(kind, DataCommand::Update { key, update });
        };
        let figure = if query == ObjectQuery::IdleTime {
            usage.idle_seconds(self.shared.env.clock.wall())
        } else {
            let recent = self
                .shared
                .key_frequency(self.session.database(), key)
                .await;
            usage.frequency().max(recent.into())
        };
        self.replier().integer(figure);
        self.count(kind, true);
    }

    /// Prepares for a command that runs outside the plan: earlier commands run and get their replies first. Returns
    /// whether it is still to be run.
    async fn begin_alone(&mut self, work: usize) -> bool {
        self.flush().await;
        self.output.spend(work);
        self.output.closed().is_none() || self.is_ordered
    }

    pub(super) fn count(&mut self, kind: CommandKind, is_ok: bool) {
        self.shared.stats.count(kind, is_ok);
        self.tally.add(kind, None);
    }

    /// Adds a command with many keys to the plan, and lets other connections run in between.
    async fn plan_wide(&mut self, kind: CommandKind, wide: Wide<'_>) {
        let first = self.plan.begin_wide();
        let mut deleted = BTreeSet::new();
        for (key, value) in wide.parts() {
            // A second delete of a key could count a value that was written after the first.
            if !matches!(wide, Wide::Delete(_)) || deleted.insert(key) {
                self.plan.add(&wide, key, value);
            }
            self.output.spend(value.len() / BYTES_PER_COMMAND);
            self.output.relieve().await;
            if self.output.closed().is_some() && (!self.is_ordered || self.is_stopping()) {
                // No part of the command has run, and none will.
                return;
            }
        }
        self.plan.end_wide(kind, &wide, first);
    }

    pub(super) async fn run_data(
        &mut self,
        kind: CommandKind,
        command: DataCommand<'_>,
        bytes: usize,
    ) {
        if self.is_ordered && !(command.is_read() && self.plan.is_read_only()) {
            self.flush().await;
            self.begin_again();
        }
        if command.plain().is_none() {
            self.output.spend(WORK_OF_UPDATES);
        }
        if !self.run_here(kind, &command, RequestFacts { bytes, hash: None }) {
            match Wide::of(&command) {
                Some(wide) => Box::pin(self.plan_wide(kind, wide)).await,
                None => self.plan_narrow(kind, command),
            }
            self.flush_if_full().await;
        }
    }

    /// Adds a command with few keys to the plan.
    fn plan_narrow(&mut self, kind: CommandKind, command: DataCommand<'_>) {
        let wants_misses = self.shared.channels.key_events().wants(KeyEvent::KeyMiss);
        if wants_misses {
            self.plan.read_separately();
        }
        match command {
            // As a plain read, it would count as a miss.
            DataCommand::Update { key, update }
                if wants_misses && update.is_introspection() && !self.is_mergeable(key) =>
            {
                self.plan.push_merging(kind, key, update);
            }
            DataCommand::Update {
                key,
                update: update @ Update::Set(SetUpdate::Contains(_)),
            } if self.is_mergeable(key) => self.plan.push_merging(kind, key, update),
            command => self.plan.push(
                kind,
                command,
                self.ring_time(),
                self.shared.env.clock.lead(),
            ),
        }
    }

    /// Whether the value of a key is mergeable. That is the same in all databases.
    pub(crate) fn is_mergeable(&self, key: &[u8]) -> bool {
        self.shared
            .coordinator
            .is_mergeable(&self.session.database().key(key))
    }

    /// Runs a script: as an update of its key, or on this node if it has no key.
    async fn run_script(
        &mut self,
        kind: CommandKind,
        key: Option<&[u8]>,
        script: Script,
        bytes: usize,
    ) {
        // A transaction cannot use a mergeable key.
        let is_transaction = match key {
            Some(key) if self.is_mergeable(key) => false,
            Some(_) => self.local.is_some() || self.tracks_reads() || self.skips_own(),
            // It may use keys that it does not name.
            None => script.calls_commands(),
        };
        if is_transaction {
            Box::pin(self.run_prepared(kind, MultiKeyCommand::of_script(script))).await;
        } else if let Some(name) = key {
            if script.seems_to_read()
                && Box::pin(self.run_leased(kind, &MultiKeyCommand::of_script(script.clone())))
                    .await
            {
                return;
            }
            if self.tracks_reads() {
                self.track_keys(Some(self.session.database().key(name).into_owned().into()));
            }
            self.run_data(kind, DataCommand::Script { key, script }, bytes)
                .await;
        } else {
            self.flush().await;
            let env = &self.shared.env;
            let until = env.clock.monotonic() + self.shared.coordinator.updater().lock_wait_max();
            let reply = script::run_keyless(script, self.now, env, until).await;
            self.send_script_reply(kind, reply).await;
        }
    }

    async fn send_script_reply(&mut self, kind: CommandKind, reply: Result<Reply, NotRun>) {
        let reply = reply.unwrap_or_else(|why| Reply::Error(self.retry().refusal(why.to_string())));
        self.flush().await;
        self.count(kind, !matches!(reply, Reply::Error(_)));
        replies::send(&reply, &mut self.output, self.session.protocol()).await;
    }

    /// Decides what to do with a command. A script that is called by its name is queued with its source: this node may
    /// no longer know it when `EXEC` runs it.
    fn next_step<'c>(
        &mut self,
        command: Result<Command<'c>, CommandError>,
        request: Received<'_>,
    ) -> Dispatch<'c> {
        let room = self.shared.facts.memory_limit().request_bytes() / QUEUED_COPIES;
        let limit = self.limits().request_bytes_max.min(room);
        if self.session.is_queueing()
            && let Ok(Command::Data(_, DataCommand::NamedScript { script, .. })) = &command
            && let Some(source) = self.shared.scripts.get(&script.source)
        {
            let kind = match script.is_read_only {
                true => CommandKind::EvalRo,
                false => CommandKind::Eval,
            };
            self.metering.on_script_resolved(script.is_read_only);
            let mut words = vec![kind.name().as_bytes(), &source];
            words.extend(request.args.from(2).iter());
            let with_source = KeptRequest::of_words(&words);
            let request = Received {
                args: with_source.args(),
                bytes: request.bytes - script.source.len() + source.len(),
            };
            return self.session.take(command, request, limit);
        }
        self.session.take(command, request, limit)
    }

    /// Sends a message, together with those that have arrived meanwhile.
    pub(super) async fn deliver(&mut self, delivery: &Delivery) {
        listening::send(delivery, &mut self.output, self.session.protocol()).await;
        self.deliver_waiting().await;
    }

    /// Sends the waiting messages, as many as fit in the buffer.
    pub(super) async fn deliver_waiting(&mut self) {
        while self.output.len() < self.output.gathers()
            && let Some(delivery) = self.listening.take()
        {
            listening::send(&delivery, &mut self.output, self.session.protocol()).await;
        }
        self.output.send().await;
    }

    /// The time by which TTLs are judged, when the current input arrived.
    fn ring_time(&self) -> Millis {
        let clock = &self.shared.coordinator.node().clock;
        clock.read(self.now).millis()
    }

    /// Shows a command to the clients that use `MONITOR`.
    fn show(&self, command: &Command<'_>, words: Args<'_>) {
        if matches!(command.kind(), CommandKind::Auth | CommandKind::Hello) {
            return;
        }
        let now = self.shared.env.clock.wall();
        let client = self.session.client().address();
        let line = monitor::line(words, self.session.database(), client, now);
        self.shared.channels.show(line);
    }

    /// Waits while `CLIENT PAUSE` holds commands like this one. Returns false if the connection has ended meanwhile.
    pub(super) async fn until_unpaused(&mut self, command: &Command<'_>) -> bool {
        let pause = &self.shared.pause;
        if !pause.is_set() || is_never_paused(command) {
            return true;
        }
        let is_write = self.is_write(command);
        let clock = Arc::clone(&self.shared.env.clock);
        while pause.holds(is_write, clock.monotonic()) && self.output.closed().is_none() {
            // Earlier commands get their replies meanwhile.
            self.flush().await;
            self.output.send().await;
            self.output.unless_ended(pause.changed(&*clock)).await;
            self.begin();
        }
        self.output.closed().is_none()
    }

    /// Waits for the end of a pause, and lets the first write of an input of this size wait for a log that is behind. Returns
    /// false if the connection has ended meanwhile.
    pub(super) async fn await_turn(
        &mut self,
        command: &Command<'_>,
        log: &mut Option<&Replica>,
        bytes: usize,
    ) -> bool {
        let is_open = self.until_unpaused(command).await;
        if is_open
            && let Some(replica) =
                log.take_if(|replica| replica.is_log_behind() && self.is_write(command))
        {
            self.flush().await;
            replica.await_log(bytes).await;
            self.begin();
        }
        is_open
    }

    /// Whether a command may write now. One that is only queued does not.
    pub(super) fn is_write(&self, command: &Command<'_>) -> bool {
        if matches!(command, Command::Session(_, SessionCommand::Exec)) {
            return self.session.has_queued_writes();
        }
        !self.session.is_queueing() && command.may_write()
    }

    /// Whether errors may invite the client to retry. A command within a transaction cannot be repeated by itself.
    pub(super) fn retry(&self) -> Retry {
        Retry(self.config.tryagain && !self.is_ordered && !self.session.is_queueing())
    }

    /// The present limits for a request.
    pub(super) fn limits(&self) -> Limits {
        self.config.limits(self.shared.facts.memory_limit())
    }

    /// Refuses a command that is too long, if the client wants replies. Without `bytes`, it was dropped for lack of memory.
    pub(super) async fn too_big(&mut self, bytes: u64) {
        let memory = self.shared.facts.memory_limit();
        // It would fit, if the records left more room.
        if bytes == 0 && memory.request_bytes() < self.limits().request_bytes_max {
            return self.refuse_request(OUT_OF_MEMORY.to_owned()).await;
        }
        if bytes == 0 {
            let text = "TOOBIG the command has no room on this node (max_memory, client_input_bytes_max): \
                        send several; nothing was written";
            return self.refuse_request(text.to_owned()).await;
        }
        let limit = self.limits().value_bytes_max;
        let reason = match limit < self.config.value_bytes_max {
            true => "limited by max_memory",
            false => "max_value_bytes",
        };
        let text = format!(
            "TOOBIG the command has {bytes} bytes where at most {limit} ({reason}) fit; nothing was written"
        );
        self.refuse_request(text).await;
    }

    /// Refuses a request before it becomes a command. A transaction that it belongs to does not run.
    async fn refuse_request(&mut self, text: String) {
        self.output.calls.current = None;
        match self.session.replies() {
            Replies::On => self.refuse(text).await,
            Replies::Skip => self.session.set_replies(Replies::On),
            Replies::Off => {}
        }
        self.session.abort_queue();
    }

    /// Adds a simple reply, in the order of the commands.
    async fn reply_in_order(&mut self, text: &'static str) {
        if self.plan.is_empty() {
            self.reply().simple(text);
        } else {
            self.plan.push_simple(text);
            self.flush_if_full().await;
        }
    }

    /// Adds an error to the replies, in the order of the commands.
    pub(super) async fn refuse(&mut self, text: String) {
        self.output.calls.on_failure();
        self.plan.push_error(self.retry().refusal(text));
        self.flush_if_full().await;
    }

    /// Runs the plan, so that all replies so far are in the output. Boxed, so that the futures of all commands do not
    /// become as large.
    pub(super) async fn flush(&mut self) {
        if !self.plan.is_empty() || self.has_unfollowed() {
            Box::pin(self.carry_out()).await;
        }
    }

    /// Runs the plan like [`Self::flush`], but without allocating its future. Used at the end of each input.
    pub(super) async fn carry_out(&mut self) {
        if self.has_unfollowed() {
            Box::pin(self.follow_planned()).await;
        }
        if self.plan.is_empty() {
            return;
        }
        let has_waited = self.polled != self.output.polled();
        let begun = self.begun.take().filter(|_| !has_waited);
        let now = begun.unwrap_or_else(|| self.shared.env.clock.now());
        let protocol = self.session.protocol();
        let is_large = self.plan.is_large();
        let retry = self.retry();
        let must_finish = self.is_ordered && !self.plan.is_read_only();
        let rules = &self.config.levels;
        let levels = |key: &[u8]| {
            let mut levels = self.session.levels().of(key, rules);
            if self.tracking.is_some() {
                levels.read = read_level(levels.read);
            }
            (levels, rules.is_sloppy(key))
        };
        let counters = Counters {
            stats: &self.shared.stats,
            tally: &mut self.tally,
            slow: &self.shared.slow,
            slow_key: &mut self.metering.slow_key,
            rules: self.config.slow,
            client: self.session.client(),
            clock: &*self.shared.env.clock,
            started: now.monotonic,
        };
        // The errors of the plan are not those of the request that waits for it.
        let waiting = self.output.calls.current.take();
        let ran = {
            let context = RunContext {
                coordinator: &self.shared.coordinator,
                levels: &levels,
                now: now.wall,
                counters,
                must_finish,
                retry,
            };
            let mut running = pin!(self.plan.run(context, &mut self.output, protocol));
            match is_large {
                false => Some(running.await),
                true => {
                    // A client that is closed for its large input must not keep that in memory here, uncounted.
                    let mut killed = self.session.client().killed();
                    tokio::select! {
                        biased;
                        _ = killed.wait_for(|is_killed| *is_killed) => None,
                        sloppy_writes = &mut running => Some(sloppy_writes),
                    }
                }
            }
        };
        self.output.calls.current = waiting;
        self.follow_failure();
        match ran {
            Some(sloppy_writes) => self.session.note_sloppy_writes(sloppy_writes),
            None => self.output.close(Closed::Killed),
        }
    }

    /// Applies settings that have changed.
    pub(super) fn follow_settings(&mut self) {
        // Only an atomic load if nothing has changed.
        if self.reloaded.has_changed().unwrap_or(false) {
            self.config = Arc::clone(&self.reloaded.borrow_and_update());
            // It may have logged in or subscribed under the old settings while they were replaced.
            self.shared
                .close_if_revoked(self.session.client(), &self.config.users);
            self.session.on_reload(&self.config, self.door);
            self.output.write_max = self.config.write_max;
        }
    }

    pub(super) fn replier(&mut self) -> Replier<'_> {
        self.session_and_replier().1
    }

    pub(super) fn session_and_replier(&mut self) -> (&mut Session, Replier<'_>) {
        let replier = Replier {
            protocol: self.session.protocol(),
            retry: self.retry(),
            output: &mut self.output,
        };
        (&mut self.session, replier)
    }

    pub(super) fn reply(&mut self) -> Encoder<'_> {
        self.output.encoder(self.session.protocol())
    }
}

/// The work of a command that runs outside the plan.
fn work_alone(command: &Command<'_>) -> usize {
    match command {
        Command::Data(..) | Command::Fill(..) => WORK_OF_UPDATES,
        Command::Ring(..) | Command::Server(..) => WORK_OF_OTHERS,
        Command::Session(_, command) => work_of(command),
    }
}

/// The extra work of a command that is not a plain `GET` or `SET`, in short commands: it may copy a value.
const WORK_OF_UPDATES: usize = 7;
