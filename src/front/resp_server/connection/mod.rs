//! One connection: reads commands, runs them and sends the replies.

pub(crate) mod closing;
pub(crate) mod ending;
pub(crate) mod moved;
pub(crate) mod reading;
mod unfinished;

use std::future::poll_fn;
use std::net::IpAddr;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use self::ending::Ending;
use self::moved::{Moved, MovedRest};
use self::reading::{HasRead, Reading, read};
use super::Shared;
use super::buffers::inputs::{DISCARD_MAX, EXPLAIN_MAX, HeldInput};
use super::buffers::output::{BYTES_PER_COMMAND, Closed};
use super::buffers::socket::Socket;
use super::clients::Client;
use super::executor::Executor;
use super::state::levels::Door;
use super::state::session::{Next, SessionState};
use super::state::topology::Reached;
use crate::listen::places::{Place, Source};
use quorate_command::{Command, TrackingOptions};
use quorate_core::resp::{Parsed, Parser, Received};
use quorate_env::{RunsOn, WhenWoken, pin_in_place};
use quorate_net::LARGE_BYTES;
use quorate_node::replica::Replica;
use quorate_node::state::pubsub::Delivery;

/// A connection's state between two reads.
pub(super) struct Connection<'a> {
    shared: &'a Shared,
    parser: Parser,
    input: Vec<u8>,
    held: HeldInput<'a>,
    /// Since when a request of a client that has not logged in is incomplete.
    unfinished_since: Option<Instant>,
    /// The place of a client that has not logged in.
    place: Option<Place>,
    /// The last command was not about keys, such as `AUTH`, or it is unknown here. Clients send such commands before
    /// others.
    is_setting_up: bool,
    /// The pause after a `BUSY` reply. Nothing is read until it ends.
    back_off: Option<BoxFuture<'a, ()>>,
    executor: Executor<'a>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        client: Arc<Client>,
        door: Door,
        peer_ip: Option<IpAddr>,
        stream: Box<dyn Socket>,
    ) -> Self {
        let held = HeldInput::new(&shared.inputs, &shared.clients, Arc::clone(&client));
        let executor = Executor::new(shared, client, door, peer_ip, stream);
        let mut connection = Self {
            shared,
            parser: Parser::new(executor.limits()),
            input: Vec::new(),
            held,
            unfinished_since: None,
            place: None,
            is_setting_up: false,
            back_off: None,
            executor,
        };
        connection.follow_login();
        connection
    }

    /// Whether the client has sent `INFO` without a section.
    pub(super) const fn has_asked_info(&self) -> bool {
        self.executor.has_asked_info
    }

    /// A client that has not logged in takes one of few places, and may send no more than a login needs.
    fn follow_login(&mut self) {
        let Executor {
            session, peer_ip, ..
        } = &self.executor;
        let is_logged_in = session.is_logged_in();
        self.parser.set_authenticated(is_logged_in);
        self.place = (!is_logged_in).then(|| {
            let lost = session.client().close_switch();
            let places = &self.shared.unauthenticated;
            places.take(Source::of(*peer_ip), lost)
        });
        allow_read_ahead(&mut self.executor);
    }

    /// The connection's task runs as `runs_on` says, which this connection changes.
    pub(super) fn set_threads(&mut self, runs_on: RunsOn) {
        self.executor.output.runs_on = runs_on;
    }

    pub(super) fn set_reached(&mut self, reached: Reached) {
        self.executor.reached = reached;
    }

    /// Continues with the state of a connection that another process has served.
    pub(super) async fn restore(
        &mut self,
        state: &SessionState,
        tracking: Option<TrackingOptions>,
        rest: MovedRest,
    ) {
        let executor = &mut self.executor;
        executor.session.restore(state, &executor.config.users);
        if let Some(options) = tracking
            && executor
                .start_tracking(options, rest.prefixes)
                .await
                .is_err()
        {
            executor.session.client().kill();
        }
        if let Some(tracking) = &mut executor.tracking {
            tracking.has_opted = rest.has_opted;
            if !tracking.prefixes.is_empty() {
                // The client may have read keys through other connections meanwhile.
                executor.session.client().invalidations.push_all();
            }
        }
        if let Some((since, input)) = rest.blocked {
            executor.waits_since = Some(since);
            executor.last_ids = rest.last_ids;
            self.input = input.into();
        }
        self.follow_login();
    }

    /// Serves the connection until either side closes it or the server shuts down. Returns its state if another process
    /// is to continue with it.
    pub(super) async fn run(&mut self) -> Option<Moved> {
        let polls = self.executor.output.polls();
        let end = {
            let mut serving = Box::pin(self.serve());
            let serving = poll_fn(|context| {
                // Other tasks could run before this poll.
                polls.fetch_add(1, Ordering::Relaxed);
                serving.as_mut().poll(context)
            });
            serving.await
        };
        if matches!(end, End::Moves) && self.executor.tracking.is_some() {
            // The watches of this process end with it.
            self.executor.push_invalidation(None);
            self.executor.output.send().await;
        }
        let output = &mut self.executor.output;
        match (output.closed(), end) {
            (None, End::Moves) => return Some(self.moved()),
            // The client has already closed the connection.
            (None, End::ByClient) => {}
            (None, End::Here) => {
                // The replies are sent already, so an error does not matter. TLS sends a last message, which the
                // client may not read.
                drop(timeout(SHUTDOWN_MAX, output.stream.shutdown()).await);
            }
            (Some(closed), _) => self.note_closed(closed),
        }
        None
    }

    /// Whether nothing has begun that only this process can finish.
    fn is_between_commands(&self) -> bool {
        let Executor {
            session, listening, ..
        } = &self.executor;
        let has_input = (self.has_begun_request() && !self.is_blocked())
            || self.executor.output.stream.has_read_ahead();
        !has_input && session.is_idle() && !listening.is_active() && !self.executor.is_redirected()
    }

    /// Whether the connection's input begins with a blocking pop that has to run again.
    const fn is_blocked(&self) -> bool {
        self.executor.waits_since.is_some()
    }

    /// Whether a part of a request has arrived.
    const fn has_begun_request(&self) -> bool {
        !self.input.is_empty() || !self.parser.is_between_requests()
    }

    fn moved(&self) -> Moved {
        let Executor {
            session,
            peer_ip,
            config,
            ..
        } = &self.executor;
        let tracking = self.executor.tracking.as_ref();
        Moved {
            session: session.state(&config.users),
            identity: session.client().identity(),
            peer_ip: *peer_ip,
            tracking: session.client().tracking(),
            rest: MovedRest {
                is_sentinel: self.executor.reached.is_sentinel,
                prefixes: tracking.map_or_default(|tracking| tracking.prefixes.clone()),
                has_opted: tracking.is_some_and(|tracking| tracking.has_opted),
                blocked: self
                    .executor
                    .waits_since
                    .map(|since| (since, self.input.clone().into())),
                last_ids: self.executor.last_ids.clone(),
            },
        }
    }

    /// Returns the stream, to be closed.
    pub(super) fn into_stream(self) -> Box<dyn Socket> {
        self.executor.output.stream
    }

    fn note_closed(&self, closed: Closed) {
        let stats = &self.shared.stats;
        let client = self.executor.session.client().address();
        match closed {
            Closed::Lost | Closed::Killed | Closed::Draining => {
                debug!(client, ?closed, "closed a connection with replies unread");
            }
            Closed::Unread => {
                stats.unread_closed.fetch_add(1, Ordering::Relaxed);
                debug!(client, "closed a connection that does not read its replies");
            }
            Closed::Truncated => {
                stats.replies_truncated.fetch_add(1, Ordering::Relaxed);
                warn!(
                    client,
                    "closed a connection in the middle of a reply: the rest could not be read"
                );
            }
        }
    }

    /// Serves the connection. Returns how it has ended.
    #[expect(clippy::too_many_lines, reason = "one loop over what can happen")]
    async fn serve(&mut self) -> End {
        let mut killed = self.executor.session.client().killed();
        let activity = self.shared.coordinator.node().env.tasks.activity();
        let killed = pin!(async { drop(killed.wait_for(|is_killed| *is_killed).await) });
        let mut killed = WhenWoken::new(killed);
        let mut ending = Ending::new(self.shared, self.executor.output.stream.can_move());
        loop {
            let is_killed = self.executor.output.is_killed();
            if ending.moves() && !is_killed && self.is_between_commands() {
                return End::Moves;
            }
            if self.is_blocked() {
                let must_end = is_killed || *self.shared.draining.borrow();
                if must_end
                    || self.on_input(&mut ending).await == Next::Close
                    || self.executor.output.closed().is_some()
                {
                    return End::Here;
                }
                continue;
            }
            let reading = self.reading();
            let memory = self.shared.facts.memory_limit();
            // Until the request has been carried out, not only while it arrives.
            let is_large = self.input.len() + reading.missing_bytes >= LARGE_BYTES;
            self.executor.output.runs_on.set_background(is_large);
            let Self {
                input,
                held,
                back_off,
                executor,
                ..
            } = self;
            let Executor {
                output,
                listening,
                session,
                ..
            } = executor;
            if is_killed {
                // Checked first: a client that sends without a pause can be closed as well.
                self.explain().await;
                return End::Here;
            }
            let event = tokio::select! {
                // Commands that have arrived run before a shutdown, and messages do not delay it.
                biased;
                has_read = read(input, held, back_off, reading, memory, &mut output.stream) => match has_read {
                    Ok(has_read @ (HasRead::Some | HasRead::NoRoom)) => Event::Input(has_read),
                    Ok(HasRead::TooLate) => return End::Here,
                    Ok(HasRead::TooMuch) => Event::Killed,
                    Ok(HasRead::End) | Err(_) => return End::ByClient,
                },
                () = &mut killed => Event::Killed,
                is_over = ending.begins() => Event::Shutdown { is_over },
                () = session.client().invalidations.filled() => Event::Invalidation,
                delivery = listening.next() => Event::Delivery(delivery),
            };
            activity.on_command(input.len());
            let is_over = match event {
                Event::Killed => {
                    self.explain().await;
                    true
                }
                Event::Shutdown { is_over } => is_over,
                Event::Delivery(delivery) => {
                    executor.deliver(&delivery).await;
                    false
                }
                Event::Invalidation => {
                    Box::pin(executor.send_invalidations()).await;
                    false
                }
                Event::Input(has_read) => self.on_read(has_read, &mut ending).await == Next::Close,
            };
            if is_over || self.executor.output.closed().is_some() {
                return End::Here;
            }
            if self.executor.listening.is_behind() {
                debug!("closed a connection that does not read its messages");
                return End::Here;
            }
        }
    }

    /// Processes the input. A command without room is dropped, also as the rest of it arrives. Then the client gets an error.
    async fn on_read(&mut self, has_read: HasRead, ending: &mut Ending<'_>) -> Next {
        let is_dropped = has_read == HasRead::NoRoom;
        if is_dropped {
            self.parser.give_up();
        }
        let next = self.on_input(ending).await;
        if is_dropped {
            self.input.shrink_to_fit();
        }
        next
    }

    /// Runs the commands that have arrived, and sends the replies.
    async fn on_input(&mut self, ending: &mut Ending<'_>) -> Next {
        self.executor.follow_settings();
        self.parser.set_limits(self.executor.limits());
        let node = self.shared.coordinator.node();
        self.parser
            .set_payload_bytes_max(unfinished::payload_bytes_max(node));
        let ends = ending.on_request();
        if ends {
            self.executor.output.stream.hold_back(true);
        }
        let polled = self.executor.output.polled();
        // Boxed: an idle connection needs none of its state.
        let next = pin_in_place(|| self.process()).await;
        if self.executor.plan.failed.is_some() {
            let has_begun_request = self.has_begun_request();
            self.executor.end_failure(has_begun_request).await;
        }
        let has_waited = self.executor.output.polled() != polled;
        let is_last = (ends && !self.expects_more()) || ending.is_overdue();
        if ends && !is_last {
            self.executor.output.stream.hold_back(false);
        }
        if !has_waited && self.shared.stats.connections_open.load(Ordering::Relaxed) > 1 {
            // Let other busy connections run first. The replies are then sent together, and a client with many connections
            // wakes up once, not once for each. Those that have waited for other nodes are together already.
            tokio::task::yield_now().await;
        }
        self.executor.output.send().await;
        // Messages must not wait until the client sends no more commands.
        self.executor.deliver_waiting().await;
        if std::mem::take(&mut self.executor.output.is_shed) && !ends {
            self.back_off = Some(Box::pin(back_off(self.shared)));
        }
        match is_last && ending.on_last_reply() {
            true => Next::Close,
            false => next,
        }
    }

    /// Whether the client will send another command at once, without checking whether the connection has ended: after a
    /// login, within a transaction, or within a long pipeline.
    fn expects_more(&self) -> bool {
        self.is_setting_up
            || self.executor.session.is_in_transaction()
            || self.executor.output.stream.has_read_ahead()
    }

    /// Sends the reason to a client that is closed because of its incomplete commands.
    async fn explain(&mut self) {
        let Executor {
            session,
            output,
            config,
            ..
        } = &mut self.executor;
        if !session.client().is_over_input() {
            return;
        }
        self.input = Vec::new();
        let reason = self.shared.over_input(config);
        drop(timeout(EXPLAIN_MAX, output.stream.write_all(reason.as_bytes())).await);
        let discard = async {
            output.stream.shutdown().await?;
            tokio::io::copy(&mut output.stream, &mut tokio::io::sink()).await
        };
        drop(Box::pin(timeout(DISCARD_MAX, discard)).await);
    }

    /// Runs all complete commands of the input.
    #[expect(clippy::too_many_lines, reason = "one loop over what the parser finds")]
    async fn process(&mut self) -> Next {
        let Self {
            shared,
            parser,
            input,
            is_setting_up,
            executor,
            ..
        } = self;
        let started = executor.begin().monotonic;
        let mut at = 0;
        let mut next = Next::Go;
        let mut has_logged_in_or_out = false;
        let mut has_taken_large = false;
        let mut after_input = Next::Go;
        // With a larger quorum, the acknowledgements of the other homes wait.
        let node = shared.coordinator.node();
        let mut sole_log = node.replica().filter(|_| node.quorum.w() == 1);
        executor.prefetched.begin();
        while next == Next::Go && executor.output.closed().is_none() {
            executor.prefetch(&input[at..]);
            match parser.parse(&input[at..]) {
                Ok(Parsed::Request { consumed }) => {
                    let large;
                    let kept;
                    let args = if consumed >= LARGE_BYTES {
                        large = take_whole(input, at..at + consumed, executor);
                        at = 0;
                        has_taken_large = true;
                        // Boxed because the future is large and rarely needed.
                        kept = Box::pin(executor.keep(parser.keep(&large))).await;
                        let Some(kept) = &kept else {
                            executor.plan.end_loan();
                            continue;
                        };
                        kept.args()
                    } else {
                        at += consumed;
                        parser.args(&input[at - consumed..at])
                    };
                    executor.output.spend(consumed / BYTES_PER_COMMAND);
                    if !args.is_empty() {
                        let mut command = Command::parse(args);
                        after_input = after_input.max(executor.authorize(&mut command, args));
                        *is_setting_up = is_setup(command.as_ref().ok());
                        if let Ok(command) = &command
                            && (shared.pause.is_set() || sole_log.is_some_and(Replica::is_log_behind))
                            // Boxed because the future is large and rarely needed.
                            && !Box::pin(executor.await_turn(command, &mut sole_log, input.len().max(consumed))).await
                        {
                            break;
                        }
                        let request = Received {
                            args,
                            bytes: consumed,
                        };
                        if executor.take_at_once(&command, request) {
                            if executor.plan.is_full() {
                                executor.carry_out().await;
                            }
                        } else {
                            next = executor.take(command, request).await;
                            next = keep_if_again(next, consumed, &mut at, executor);
                        }
                    }
                    executor.plan.end_loan();
                    has_logged_in_or_out |= apply_login(parser, executor);
                }
                Ok(Parsed::TooBig { consumed, bytes }) => {
                    at += consumed;
                    executor.too_big(bytes).await;
                }
                Ok(Parsed::Incomplete { discard }) => {
                    at += discard;
                    break;
                }
                Err(error) => {
                    executor.on_protocol_error(&error).await;
                    next = Next::Close;
                }
            }
            if executor.output.is_relief_due() {
                executor.output.relieve_now().await;
            }
            executor.begin_again();
        }
        executor.end().await;
        input.drain(..at.min(input.len()));
        let ended = shared.env.clock.monotonic();
        executor.note_time(ended.saturating_duration_since(started));
        if has_logged_in_or_out {
            self.follow_login();
        }
        self.unfinished_since = match (self.has_begun_request(), at, self.unfinished_since) {
            (false, ..) => None,
            (true, 0, Some(since)) if !has_taken_large => Some(since),
            (true, ..) => Some(ended),
        };
        next.max(after_input)
    }

    /// How to wait for the next input.
    fn reading(&self) -> Reading {
        let Executor {
            config,
            session,
            listening,
            ..
        } = &self.executor;
        let wait_max = if listening.is_active() {
            // A client that waits for messages need not send anything.
            Duration::ZERO
        } else if !self.has_begun_request() {
            config.idle_max
        } else if let (Some(since), false) = (self.unfinished_since, session.is_logged_in()) {
            // From the start of the request, however many bytes arrive meanwhile.
            let now = self.shared.env.clock.monotonic();
            let left = config
                .unfinished_max
                .saturating_sub(now.saturating_duration_since(since));
            // Zero would mean no limit.
            left.max(Duration::from_nanos(1))
        } else {
            config.unfinished_max
        };
        Reading {
            wait_max,
            queued_bytes: session.queued_bytes(),
            unfinished: unfinished::measure(
                &self.parser,
                &self.input,
                session.queued_bytes(),
                self.shared.facts.memory_limit(),
                config.input_bytes_max,
            ),
            all_bytes_max: self.shared.input_bytes_max(config),
            missing_bytes: self.parser.missing(self.input.len()),
        }
    }
}

/// The pause of a client that was refused. A shutdown ends it: what the client has sent meanwhile must get a reply.
async fn back_off(shared: &Shared) {
    let mut closes_soon = shared.closes_soon.subscribe();
    tokio::select! {
        biased;
        () = async { drop(closes_soon.wait_for(Option::is_some).await) } => {}
        () = shared.coordinator.back_off() => {}
    }
}

/// Leaves a command of this length in the input if it is to run again. A large one is no longer there.
fn keep_if_again(next: Next, bytes: usize, at: &mut usize, executor: &mut Executor<'_>) -> Next {
    match next {
        Next::Again if bytes < LARGE_BYTES => *at -= bytes,
        Next::Again => return Next::Close,
        Next::Go | Next::Close => (executor.waits_since, executor.last_ids) = (None, None),
    }
    next
}

/// Sets the limits for the rest of a pipeline. Returns whether its last command has logged in or out.
fn apply_login(parser: &mut Parser, executor: &mut Executor<'_>) -> bool {
    let is_logged_in = executor.session.is_logged_in();
    let has_changed = parser.is_authenticated() != is_logged_in;
    if has_changed {
        parser.set_authenticated(is_logged_in);
        allow_read_ahead(executor);
    }
    has_changed
}

/// Only clients that are logged in get memory for commands that wait.
fn allow_read_ahead(executor: &mut Executor<'_>) {
    let is_allowed = executor.session.is_logged_in();
    let memory = is_allowed.then(|| Arc::clone(&executor.shared.memory.plans));
    executor.output.stream.read_ahead(memory);
}

/// Takes a large request out of the input without copying it. Only the bytes after it are copied, which are few: see
/// [`read`].
fn take_whole(input: &mut Vec<u8>, request: Range<usize>, executor: &mut Executor<'_>) -> Bytes {
    let behind = input.split_off(request.end);
    let whole = std::mem::replace(input, behind);
    let tasks = &executor.shared.env.tasks;
    let large = tasks.free_aside(whole).slice(request.start..);
    executor.plan.lend(large.clone());
    large
}

/// Whether a command is one that clients send before others.
const fn is_setup(command: Option<&Command<'_>>) -> bool {
    !matches!(
        command,
        Some(Command::Data(..) | Command::Fill(..) | Command::Ring(..))
    )
}

/// What happens next on a connection.
enum Event {
    Input(HasRead),
    /// `is_over`: the connection has to end.
    Shutdown {
        is_over: bool,
    },
    Delivery(Delivery),
    Invalidation,
    Killed,
}

/// How a connection has ended.
enum End {
    ByClient,
    Here,
    /// Another process takes over the connection.
    Moves,
}

const SHUTDOWN_MAX: Duration = Duration::from_secs(1);
