//! A connection that waits in a blocking command.

use std::future::{pending, poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::Executor;
use crate::resp_server::state::session::Next;
use quorate_command::{
    BlockingPop, Command, CommandKind, DataCommand, Reply, ServerCommand, StreamsRead,
};
use quorate_core::model::{Database, Level};
use quorate_node::blocking::{BlockedWait, PopProgress, ReplicaWait, Writes};
use quorate_node::coordinator::RequestError;

use crate::resp_server::commands::persistence::{is_logging, without_waiting};
use quorate_cluster::image::SavedCopies;
use quorate_node::blocking::Awaited;

/// A command that may wait.
#[derive(Clone, Copy)]
pub(super) enum Blocking<'a> {
    Pop(&'a BlockingPop),
    Read(&'a StreamsRead),
    /// `WAITAOF`, with its number of copies, whether one is to be local, and its timeout.
    Fsync(usize, bool, Option<Duration>),
    /// `WAIT`, with its number and its timeout.
    Replicas(usize, Option<Duration>),
}

impl<'a> Blocking<'a> {
    /// `None`: the command never waits.
    #[inline]
    pub(super) fn of(command: &'a Command<'_>) -> Option<Self> {
        if let Command::Data(_, DataCommand::MultiKey(multi_key)) = command {
            let pop = multi_key.blocking().map(Self::Pop);
            pop.or_else(|| multi_key.waiting_read().map(Self::Read))
        } else if let Command::Server(
            _,
            ServerCommand::WaitAof {
                is_local,
                copies,
                timeout,
            },
        ) = *command
        {
            // Redisson asks for nothing first, and would let each lock wait for the disk if it learned of a log.
            (copies > 0).then_some(Self::Fsync(copies, is_local, timeout))
        } else if let Command::Server(_, ServerCommand::Wait { replicas, timeout }) = *command {
            Some(Self::Replicas(replicas, timeout))
        } else {
            None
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
        if self.refuses_after_failure(kind, kind.is_write()) {
            return Next::Go;
        }
        let begun = clock.monotonic();
        let micros = clock.wall_micros();
        let since = *self.waits_since.get_or_insert(micros);
        let waited = Duration::from_micros(micros.saturating_sub(since));
        let pops = &shared.gateway.pops;
        let database = self.session.database();
        let mut last_ids = self.last_ids.take();
        let saved = AtomicUsize::new(0);
        let (timeout, beginning) = match command {
            Blocking::Pop(pop) => (pop.timeout, pops.begin(database, pop, since)),
            Blocking::Read(read) => (
                read.timeout(),
                pops.begin_read(database, read, &mut last_ids),
            ),
            Blocking::Fsync(_, true, _) if !is_logging(shared) => (
                None,
                ready(Ok(PopProgress::Done(without_waiting(shared, true)))).boxed(),
            ),
            Blocking::Fsync(wanted, _, timeout) => {
                (timeout, ready(Ok(self.await_disks(wanted, &saved))).boxed())
            }
            Blocking::Replicas(wanted, timeout) => {
                (timeout, ready(Ok(self.await_replicas(wanted))).boxed())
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
                        Ok(self.timeout_reply(command, saved.load(Ordering::Relaxed)))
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
        let all = shared.coordinator.node().quorum.n();
        if matches!(command, Blocking::Replicas(..)) && result == Ok(Reply::integer(all - 1)) {
            self.written.clear();
        }
        if let Some(error) = result.as_ref().err().filter(|_| kind.is_write()) {
            self.on_failed_write(*error);
        }
        self.output.is_shed |= result == Err(RequestError::Overloaded);
        let reply = result.unwrap_or_else(|error| Reply::Error(self.retry().error(error)));
        let is_ok = self.replier().send(&reply).await;
        self.count(kind, is_ok);
        Next::Go
    }

    fn timeout_reply(&self, command: Blocking<'_>, saved_copies: usize) -> Reply {
        match command {
            Blocking::Pop(_) | Blocking::Read(_) => Reply::NoArray,
            Blocking::Fsync(..) => Reply::saved_copies(saved_copies),
            Blocking::Replicas(..) => Reply::integer(self.acknowledged_copies() - 1),
        }
    }

    /// `saved` follows how many copies of this connection's writes are on disk.
    fn await_disks<'a>(&self, wanted: usize, saved: &'a AtomicUsize) -> PopProgress<'a>
    where
        Self: 'a,
    {
        let shared = self.shared;
        let mut keys = Vec::from_iter(self.written.keys().map(bytes::Bytes::copy_from_slice));
        if keys.is_empty() || self.written.has_more {
            // It stands for the keys that are not known.
            keys.push(self.session.database().key(b"").into_owned().into());
        }
        let mut copies = SavedCopies::new(keys, self.acknowledged_copies());
        PopProgress::Waiting(BlockedWait::Other(Awaited(Box::pin(async move {
            shared.coordinator.transactions().until_stored().await;
            loop {
                let count = copies
                    .count(shared.coordinator.node(), shared.facts.restart())
                    .await;
                saved.store(count, Ordering::Relaxed);
                if count >= wanted {
                    return Reply::saved_copies(count);
                }
            }
        }))))
    }

    fn await_replicas(&mut self, wanted: usize) -> PopProgress<'static> {
        let copies = self.acknowledged_copies();
        if wanted < copies {
            return PopProgress::Done(Reply::integer(copies - 1));
        }
        let writes = Writes {
            keys: self.written.awaited(),
            has_more: self.written.has_more,
            copies,
        };
        let wait = ReplicaWait::begin(&self.shared.coordinator, writes, wanted);
        PopProgress::Waiting(BlockedWait::Replicas(wait))
    }

    /// How many copies each write of this connection had before its reply.
    fn acknowledged_copies(&self) -> usize {
        let levels = self.session.levels();
        let of_key = |key| levels.of(Database::split(key).1, &self.config.levels);
        let mut used = self.written.keys().map(of_key).chain([levels.shown()]);
        if used.any(|levels| matches!(levels.write, Level::One | Level::LocalQuorum)) {
            return 1;
        }
        let node = self.shared.coordinator.node();
        // An update has a majority, whatever w is.
        let copies = node.quorum.w().min(node.quorum.majority_of_n());
        node.view.borrow().needed(copies).max(1).into()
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
