//! A connection that waits in a blocking command.

use std::future::{pending, poll_fn, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::Executor;
use crate::resp_server::state::session::Next;
use quorate_command::{BlockingPop, CommandKind, Reply, StreamsRead};
use quorate_node::blocking::{BlockedWait, PopProgress};
use quorate_node::coordinator::RequestError;

/// A command that may wait.
#[derive(Clone, Copy)]
pub(super) enum Blocking<'a> {
    Pop(&'a BlockingPop),
    Read(&'a StreamsRead),
    /// `WAITAOF`, with its timeout.
    Fsync(Option<Duration>),
}

impl Blocking<'_> {
    fn timeout_reply(self) -> Reply {
        match self {
            Self::Pop(_) | Self::Read(_) => Reply::NoArray,
            Self::Fsync(_) => Reply::no_fsyncs(),
        }
    }
}

/// Why a wait ends without an element.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interruption {
    Timeout,
    Unblocked {
        is_error: bool,
    },
    Gone,
    /// The node stops, or the user may have other rights.
    Again,
}

impl Executor<'_> {
    pub(super) async fn run_blocking(&mut self, kind: CommandKind, command: Blocking<'_>) -> Next {
        let shared = self.shared;
        let clock = &self.shared.env.clock;
        if !self.begin_alone(super::WORK_OF_UPDATES).await {
            return Next::Close;
        }
        let begun = clock.monotonic();
        let micros = clock.wall_micros();
        let since = *self.waits_since.get_or_insert(micros);
        let waited = Duration::from_micros(micros.saturating_sub(since));
        let pops = &shared.gateway.pops;
        let database = self.session.database();
        let mut last_ids = self.last_ids.take();
        let (timeout, beginning) = match command {
            Blocking::Pop(pop) => (pop.timeout, pops.begin(database, pop, since)),
            Blocking::Read(read) => (
                read.timeout(),
                pops.begin_read(database, read, &mut last_ids),
            ),
            Blocking::Fsync(timeout) => {
                let waiting = PopProgress::Waiting(BlockedWait::Unserved);
                (timeout, ready(Ok(waiting)).boxed())
            }
        };
        let end = timeout.and_then(|timeout| begun.checked_add(timeout.saturating_sub(waited)));
        let result = match beginning.await {
            Ok(PopProgress::Done(reply)) => Ok(reply),
            Ok(PopProgress::Waiting(wait)) => {
                let ended = self.wait_for_element(wait, end).await;
                self.metering.on_blocked(clock.monotonic() - begun);
                match ended {
                    Ok(result) => result,
                    Err(Interruption::Unblocked { is_error: true }) => Ok(Reply::error(
                        "UNBLOCKED client unblocked via CLIENT UNBLOCK",
                    )),
                    Err(Interruption::Timeout | Interruption::Unblocked { .. }) => {
                        Ok(command.timeout_reply())
                    }
                    Err(Interruption::Gone) => return Next::Close,
                    Err(Interruption::Again) => {
                        self.last_ids = last_ids;
                        return Next::Again;
                    }
                }
            }
            Err(error) => Err(error),
        };
        self.output.is_shed |= result == Err(RequestError::Overloaded);
        let reply = result.unwrap_or_else(|error| Reply::Error(self.retry().error(error)));
        let is_ok = self.replier().send(&reply).await;
        self.count(kind, is_ok);
        Next::Go
    }

    /// Waits until a blocking command is served or interrupted. Earlier replies, messages and invalidations are sent
    /// meanwhile.
    async fn wait_for_element(
        &mut self,
        mut wait: BlockedWait<'_>,
        end: Option<Instant>,
    ) -> Result<Result<Reply, RequestError>, Interruption> {
        let client = Arc::clone(self.session.client());
        let mut killed = client.killed();
        let mut draining = self.shared.draining.subscribe();
        let mut reloaded = self.reloaded.clone();
        let mut unblocked = client.block();
        let why = loop {
            Box::pin(self.send_invalidations()).await;
            if self.output.closed().is_some() {
                break Interruption::Gone;
            }
            let delivery = tokio::select! {
                biased;
                served = wait.served() => return served.transpose().ok_or(Interruption::Gone),
                () = poll_fn(|context| self.output.stream.poll_end(context)) => break Interruption::Gone,
                _ = killed.wait_for(|is_killed| *is_killed) => break Interruption::Gone,
                is_error = &mut unblocked => break Interruption::Unblocked { is_error: is_error == Ok(true) },
                () = async { match end { Some(end) => sleep_until(end).await, None => pending().await } } => break Interruption::Timeout,
                _ = draining.wait_for(|is_draining| *is_draining) => break Interruption::Again,
                Ok(()) = reloaded.changed() => break Interruption::Again,
                () = client.invalidations.filled() => continue,
                delivery = self.listening.next() => delivery,
            };
            Box::pin(self.deliver(&delivery)).await;
        };
        drop(unblocked);
        Box::pin(wait.leave(why == Interruption::Timeout))
            .await
            .transpose()
            .ok_or(why)
    }
}
