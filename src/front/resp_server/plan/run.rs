//! Runs the commands of a plan, and sends their replies.

use std::ops::Range;

use super::step::Verb;
use super::{Planned, Run};
use crate::resp_server::buffers::output::BYTES_PER_COMMAND;
use crate::resp_server::clients::calls::CallStage;
use crate::resp_server::replies::retry::Retry;
use crate::resp_server::replies::{
    self, Outcomes, RingTime, Shape, count_read, counts, encode, encode_value,
};
use crate::resp_server::stats::counters::{FEW_BYTES, Failed};
use quorate_command::{CommandKind, MetadataQuery, Reply, State};
use quorate_core::model::Database;
use quorate_core::resp::Encoder;
use quorate_node::coordinator::{Outcome, RequestError};

impl Run<'_, '_> {
    pub(super) async fn reply_to_all(&mut self, replies: &mut impl Iterator<Item = Planned>) {
        let retry = self.retry;
        for planned in replies {
            if self.output.closed().is_some() {
                // Nobody would receive the replies to the rest.
                break;
            }
            match planned {
                Planned::Command { kind, shape, steps } => self.command(kind, shape, steps).await,
                Planned::Error(text) => self.reply().error(&text),
                Planned::Simple(text) => self.reply().simple(text),
                Planned::Mute => self.output.mute(),
                Planned::Unmute => self.output.unmute(true),
                Planned::BeginArray(length) => {
                    self.reply().array(length);
                    self.retry = Retry::NEVER;
                }
                Planned::EndArray => self.retry = retry,
                Planned::Together {
                    step,
                    kinds,
                    is_exec,
                } => Box::pin(self.together(step, &kinds, is_exec)).await,
            }
            if self.output.is_relief_due() {
                self.output.relieve_now().await;
            }
        }
    }

    /// Runs a command and adds its reply to the output.
    async fn command(&mut self, kind: CommandKind, shape: Shape, steps: Range<usize>) {
        let count = steps.len();
        let bytes_before = self.read_bytes + self.replied_bytes;
        self.output.calls.current = Some(CallStage::Running(kind.into()));
        let failed = match shape {
            Shape::Values => self.values(steps.clone()).await,
            Shape::Value => self.value().await,
            Shape::Count if count > 1 && !kind.is_write() => {
                self.count_existing(steps.clone()).await
            }
            Shape::Count | Shape::Ok if count > 1 => self.write_several(count, shape).await,
            Shape::Answer(query) => {
                self.last_read = self.next().await;
                self.answer(query).await
            }
            Shape::AnswerAgain(query) => self.answer(query).await,
            Shape::Update => self.update().await,
            shape => {
                let mut outcomes = Outcomes::new();
                for _ in steps.clone() {
                    let outcome = match self.stream.take_done() {
                        Some(outcome) => Some(outcome),
                        None => self.stream.next().await,
                    };
                    outcomes.extend(outcome);
                }
                // An earlier command of the pipeline may have set the TTL since the plan began.
                let node = self.coordinator.node();
                let is_ttl = matches!(shape, Shape::Known(MetadataQuery::Ttl(_)));
                let now = if is_ttl { node.ring_time() } else { self.now };
                let time = RingTime::of(now, node.lead());
                let stats = self.counters.stats;
                encode(&outcomes, shape, time, stats, self.retry, &mut self.reply())
            }
        };
        self.output.calls.current = None;
        let first = self
            .steps
            .get(steps.start)
            .filter(|step| !matches!(step.verb, Verb::Barrier(_)));
        let bytes = self.read_bytes + self.replied_bytes - bytes_before;
        if let Some(step) = first.filter(|_| bytes > FEW_BYTES) {
            let (database, key) = Database::split(&self.buffer[step.key.clone()]);
            self.counters.slow_key.offer(database, key, bytes);
        }
        let level = first.map(|step| step.level(self.buffer, self.levels).0);
        self.counters.stats.count(kind, failed.is_none());
        self.counters.tally.add(kind, level);
        if let Some((place, error)) = failed {
            self.output.is_shed |= error == RequestError::Overloaded;
            let step = &self.steps[steps.start + place];
            let failed = Failed {
                kind,
                level: step.level(self.buffer, self.levels).0,
                key: &self.buffer[step.key.clone()],
                error,
            };
            self.counters
                .note_failure(self.coordinator, &failed, self.now);
        }
    }

    /// The outcome of the next request. A long value is only read when there is room for it, after the previous one was
    /// sent.
    pub(super) async fn next(&mut self) -> Option<Outcome> {
        self.last_read = None;
        if let Some(bytes) = self.stream.next_beyond_room().await {
            // Boxed because the future is large and rarely needed.
            Box::pin(self.output.reserve(bytes)).await;
        }
        if self.output.closed().is_some() {
            return None;
        }
        let outcome = self.stream.next().await;
        self.read_bytes += outcome.as_ref().map_or_default(Outcome::value_bytes);
        outcome
    }

    /// Answers a query from the value that was read, on a background thread if that takes long.
    async fn answer(&mut self, query: usize) -> Option<(usize, RequestError)> {
        let query = &self.queries[query];
        let now = self.coordinator.node().clock.read(self.now).millis();
        let lead = self.coordinator.node().lead();
        if let Some(Outcome::Failed(error)) = self.last_read {
            self.reply_error(error);
            return Some((0, error));
        }
        if let Some(Outcome::Answered(replies)) = &mut self.last_read {
            let reply = replies
                .drain(..replies.len().min(1))
                .next()
                .unwrap_or(Reply::Nil);
            count_read(self.counters.stats, true);
            self.output.hold(reply.memory());
            replies::send(&reply, self.output, self.protocol).await;
            return None;
        }
        let mut is_short = false;
        if let Some(Outcome::Large(large)) = &self.last_read {
            is_short = query.is_quick_on(large.entries());
            if !is_short {
                Box::pin(self.output.reserve(query.reply_bytes_on(large.entries()))).await;
                if self.output.closed().is_some() {
                    return None;
                }
            }
        }
        let seed = match query.is_random() {
            true => self.coordinator.random(),
            false => 0,
        };
        let room = self.coordinator.node().memory.reply_bytes();
        // The state is large, so it must not be held across an await.
        let answered = {
            let found = self.last_read.clone().and_then(Outcome::found);
            count_read(self.counters.stats, found.is_some());
            if !is_short {
                let held_bytes = found.as_ref().map_or_default(State::held_bytes);
                self.output.spend(held_bytes / BYTES_PER_COMMAND);
            }
            match found {
                Some(found) if !is_short && query.is_slow(found.work_bytes()) => {
                    let query = query.clone();
                    let tasks = self.coordinator.tasks();
                    Err(Box::pin(tasks.compute(move || {
                        query.answer(found, now, lead, seed, room)
                    })))
                }
                found => Ok(query.answer(found.unwrap_or_default(), now, lead, seed, room)),
            }
        };
        let reply = match answered {
            Ok(reply) => reply,
            Err(computing) => computing.await.unwrap_or_else(|error| {
                Reply::Error(
                    self.retry
                        .refusal(format!("BUSY {error}; the command was not run")),
                )
            }),
        };
        self.output.hold(reply.memory());
        replies::send(&reply, self.output, self.protocol).await;
        None
    }

    /// Sends the reply to an update.
    #[warn(clippy::wildcard_enum_match_arm)]
    async fn update(&mut self) -> Option<(usize, RequestError)> {
        let Some(outcome) = self.next().await else {
            self.reply().null();
            return None;
        };
        match outcome {
            Outcome::Updated(reply) => {
                self.replied_bytes += reply.bytes();
                self.output.hold(reply.memory());
                replies::send(&reply, self.output, self.protocol).await;
            }
            Outcome::Failed(error) => {
                self.reply_error(error);
                return Some((0, error));
            }
            replies::plain_outcome!() => self.reply().null(),
        }
        None
    }

    async fn value(&mut self) -> Option<(usize, RequestError)> {
        let stats = self.counters.stats;
        let outcome = match self.stream.take_done() {
            Some(outcome) => {
                self.read_bytes += outcome.value_bytes();
                Some(outcome)
            }
            None => self.next().await,
        };
        match outcome {
            Some(Outcome::Value(Some(value))) => {
                count_read(stats, true);
                if value.len() < self.output.gathers() {
                    self.reply().bulk(&value);
                } else {
                    self.output.bulk(&value, self.protocol).await;
                }
            }
            Some(Outcome::Failed(error)) => {
                self.reply_error(error);
                return Some((0, error));
            }
            outcome => outcome
                .iter()
                .for_each(|outcome| encode_value(outcome, true, stats, &mut self.reply())),
        }
        None
    }

    /// Replies to an `MSET` or a `DEL` of so many keys, without storing their outcomes.
    async fn write_several(&mut self, count: usize, shape: Shape) -> Option<(usize, RequestError)> {
        let mut counted = 0;
        let mut failed = None;
        for place in 0..count {
            match self.stream.next().await {
                Some(Outcome::Failed(error)) => failed = failed.or(Some((place, error))),
                Some(outcome) => counted += i64::from(counts(&outcome)),
                None => break,
            }
            self.output.relieve().await;
            if self.output.closed().is_some() {
                // The rest does not run: nobody would receive the reply.
                break;
            }
        }
        match (failed, shape) {
            // Its other keys may have been written.
            (Some((_, error)), _) => self.reply().error(&Retry::NEVER.error(error)),
            (None, Shape::Count) => self.reply().integer(counted),
            (None, _) => self.reply().simple("OK"),
        }
        failed
    }

    pub(super) fn reply_error(&mut self, error: RequestError) {
        let text = self.retry.error(error);
        self.reply().error(&text);
    }

    pub(super) fn reply(&mut self) -> Encoder<'_> {
        self.output.encoder(self.protocol)
    }
}
