//! Runs the commands of a plan, and sends their replies.

use std::ops::Range;

use super::step::Verb;
use super::{Planned, Run, VALUES_BYTES_MAX};
use crate::resp_server::buffers::output::{BYTES_PER_COMMAND, Closed};
use crate::resp_server::clients::calls::CallStage;
use crate::resp_server::replies::retry::Retry;
use crate::resp_server::replies::{
    self, Outcomes, RingTime, Shape, count_read, counts, encode, encode_value,
};
use crate::resp_server::stats::counters::{FEW_BYTES, Failed};
use quorate_command::{CommandKind, MetadataQuery, Reply, State};
use quorate_core::model::Database;
use quorate_core::resp::Encoder;
use quorate_node::coordinator::{Action, Outcome, RequestError};

/// The combined outcome of a command with several keys.
#[derive(Default)]
struct Folded {
    counted: i64,
    failed: Option<(usize, RequestError)>,
}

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
                Planned::Fence => drop(Box::pin(self.stream.next()).await),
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
            Shape::Count if count > 1 => {
                let folded = self.fold(count).await;
                self.reply_folded(kind, folded, |folded, reply| reply.integer(folded.counted))
            }
            Shape::Ok if count > 1 => {
                let folded = self.fold(count).await;
                self.reply_folded(kind, folded, |_, reply| reply.simple("OK"))
            }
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
    async fn next(&mut self) -> Option<Outcome> {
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

    /// Sends the values of several keys. As many as fit are read before anything is sent: if one of them cannot be
    /// read, the reply is an error.
    async fn values(&mut self, steps: Range<usize>) -> Option<(usize, RequestError)> {
        let mut read = Vec::new();
        let mut bytes = 0;
        while read.len() < steps.len() && bytes < VALUES_BYTES_MAX {
            // A long value waits for room. Only the last one may do so while the others are in memory.
            let is_last = read.len() + 1 == steps.len();
            if !is_last && self.stream.next_beyond_room().await.is_some() {
                break;
            }
            match self.next().await {
                Some(Outcome::Failed(error)) => {
                    self.stream.skip(steps.len() - read.len() - 1);
                    self.reply_error(error);
                    return Some((read.len(), error));
                }
                Some(outcome) => {
                    bytes += outcome.value_bytes();
                    read.push(outcome);
                }
                None => break,
            }
            self.output.relieve().await;
            if self.output.closed().is_some() {
                return None;
            }
        }
        if self.output.closed().is_some() {
            return None;
        }
        let rest = steps.start + read.len()..steps.end;
        if let Some((place, error)) = self.read_summaries(rest.clone()).await {
            self.stream.skip(rest.len());
            self.reply_error(error);
            return Some((read.len() + place, error));
        }
        self.reply().array(steps.len());
        for outcome in read {
            self.send_value(outcome).await;
        }
        for place in rest {
            if self.output.closed().is_some() {
                break;
            }
            let mut outcome = self.next().await;
            if self.output.closed().is_some() {
                break;
            }
            if matches!(outcome, Some(Outcome::Failed(_))) {
                // A part of the reply was sent already, so this tries once more.
                let request = self.steps[place].with(Action::Get, self.buffer, self.levels);
                outcome = self.coordinator.run(vec![request]).await.outcomes.pop();
            }
            match outcome {
                Some(Outcome::Failed(error)) => {
                    // The client must not take this for a missing value: it must see that the reply is
                    // incomplete.
                    self.output.close(Closed::Truncated);
                    return Some((place - steps.start, error));
                }
                Some(outcome) => self.send_value(outcome).await,
                None => self.output.close(Closed::Truncated),
            }
        }
        None
    }

    /// Checks that keys can be read, before a reply begins that is sent in parts. Returns the first that cannot.
    async fn read_summaries(&mut self, steps: Range<usize>) -> Option<(usize, RequestError)> {
        let buffer = self.buffer;
        let levels = self.levels;
        let summaries = self.steps[steps].iter();
        let mut requests = summaries.map(|step| step.with(Action::Summary, buffer, levels));
        let mut summaries = self.coordinator.stream(&mut requests, VALUES_BYTES_MAX);
        summaries.set_window(self.window);
        summaries.omit_events();
        let mut place = 0;
        while let Some(outcome) = summaries.next().await {
            if let Outcome::Failed(error) = outcome {
                return Some((place, error));
            }
            place += 1;
            self.output.relieve().await;
            if self.output.closed().is_some() {
                break;
            }
        }
        None
    }

    async fn send_value(&mut self, outcome: Outcome) {
        if let Outcome::Value(Some(value)) = &outcome {
            count_read(self.counters.stats, true);
            self.output.bulk(value, self.protocol).await;
        } else {
            let stats = self.counters.stats;
            encode_value(&outcome, false, stats, &mut self.reply());
        }
        self.output.relieve().await;
    }

    /// Combines the outcomes of so many requests without storing them.
    async fn fold(&mut self, count: usize) -> Folded {
        let mut folded = Folded::default();
        for place in 0..count {
            match self.stream.next().await {
                Some(Outcome::Failed(error)) => {
                    folded.failed = folded.failed.or(Some((place, error)));
                }
                Some(outcome) => {
                    replies::count_lookup(self.counters.stats, &outcome);
                    folded.counted += i64::from(counts(&outcome));
                }
                None => break,
            }
            self.output.relieve().await;
            if self.output.closed().is_some() {
                // The rest does not run: nobody would receive the reply.
                break;
            }
        }
        folded
    }

    fn reply_folded(
        &mut self,
        kind: CommandKind,
        folded: Folded,
        encode: impl FnOnce(&Folded, &mut Encoder<'_>),
    ) -> Option<(usize, RequestError)> {
        let mut reply = self.output.encoder(self.protocol);
        match &folded.failed {
            // Its other keys may have been written.
            Some((_, error)) if kind.is_write() => reply.error(&Retry::NEVER.error(*error)),
            Some((_, error)) => reply.error(&self.retry.error(*error)),
            None => encode(&folded, &mut reply),
        }
        folded.failed
    }

    pub(super) fn reply_error(&mut self, error: RequestError) {
        let text = self.retry.error(error);
        self.reply().error(&text);
    }

    pub(super) fn reply(&mut self) -> Encoder<'_> {
        self.output.encoder(self.protocol)
    }
}
