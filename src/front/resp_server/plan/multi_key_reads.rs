//! `MGET`, and `EXISTS` of several keys. Their reads travel with those of other commands, and must show one moment.

use std::ops::Range;

use super::step::Verb;
use super::{Run, VALUES_BYTES_MAX};
use crate::resp_server::buffers::output::Closed;
use crate::resp_server::replies::{count_lookup, count_read, counts, encode_value};
use quorate_core::model::Level;
use quorate_net::LARGE_BYTES;
use quorate_node::coordinator::{Action, Outcome, RequestError};
use quorate_protocol::snapshot::Snapshot;

/// The place of the key that cannot be read, and why.
type Failure = (usize, RequestError);

/// The values of a command that were read before its reply begins.
#[derive(Default)]
struct Held {
    outcomes: Vec<Outcome>,
    bytes: usize,
    snapshot: Snapshot,
}

impl Run<'_, '_> {
    /// Replies with the number of keys that exist.
    pub(super) async fn count_existing(&mut self, steps: Range<usize>) -> Option<Failure> {
        let mut snapshot = Snapshot::default();
        let mut count = 0;
        for place in 0..steps.len() {
            let outcome = self.stream.next().await?;
            if let Outcome::Failed(error) = outcome {
                self.stream.skip(steps.len() - place - 1);
                return self.fail((place, error));
            }
            count_lookup(self.counters.stats, &outcome);
            count += i64::from(counts(&outcome));
            snapshot.push(self.stream.observation());
            self.output.relieve().await;
            self.output.closed().is_none().then_some(())?;
        }
        if !snapshot.is_whole() {
            match Box::pin(self.make_whole(steps, &snapshot, &mut Vec::new())).await {
                Ok(Some(all)) => count = all.iter().map(|found| i64::from(counts(found))).sum(),
                Ok(None) => {}
                Err(error) => return self.fail((0, error)),
            }
        }
        self.reply().integer(count);
        None
    }

    /// Sends the values of several keys. Up to [`HELD_BYTES_MAX`], all are read before anything is sent. If one of them cannot be
    /// read, the reply is an error.
    pub(super) async fn values(&mut self, steps: Range<usize>) -> Option<Failure> {
        let mut held = Held::default();
        let read = self.read_values(steps.clone(), &mut held).await;
        self.output.closed().is_none().then_some(())?;
        if let Err(failure) = read {
            self.stream.skip(steps.len() - held.outcomes.len());
            return self.fail(failure);
        }
        let mut read = held.outcomes;
        if read.len() == steps.len() && !held.snapshot.is_whole() {
            match Box::pin(self.make_whole(steps.clone(), &held.snapshot, &mut read)).await {
                Ok(Some(all)) => {
                    self.output.hold(all.iter().map(Outcome::value_bytes).sum());
                    read = all;
                }
                Ok(None) => {}
                Err(error) => return self.fail((0, error)),
            }
        }
        let rest = steps.start + read.len()..steps.end;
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

    /// Reads all values of a command, or only the first ones if they are too long to be held together.
    async fn read_values(&mut self, steps: Range<usize>, held: &mut Held) -> Result<(), Failure> {
        while held.outcomes.len() < steps.len() && held.bytes < VALUES_BYTES_MAX {
            // A long value waits for room. Only the last one may do so while the others are in memory.
            let is_last = held.outcomes.len() + 1 == steps.len();
            if !is_last && self.stream.next_beyond_room().await.is_some() {
                break;
            }
            let Some(outcome) = self.next().await else {
                return Ok(());
            };
            self.hold(outcome, held).await?;
        }
        let count = held.outcomes.len();
        if count == steps.len() || self.output.closed().is_some() {
            return Ok(());
        }
        let measured = Box::pin(self.measure(steps.start + count..steps.end)).await;
        let bytes = held.bytes + measured.map_err(|(place, error)| (count + place, error))?;
        let mut bytes_max = self.coordinator.memory().reply_bytes();
        let mut levels = self.steps[steps.clone()]
            .iter()
            .map(|step| step.level(self.buffer, self.levels).0);
        if levels.all(|level| level != Level::Linearizable) {
            bytes_max = bytes_max.min(HELD_BYTES_MAX);
        }
        if bytes > bytes_max {
            return Ok(());
        }
        Box::pin(self.output.reserve(bytes.max(LARGE_BYTES))).await;
        // They may have grown.
        while held.outcomes.len() < steps.len()
            && held.bytes <= bytes_max
            && self.output.closed().is_none()
        {
            let Some(outcome) = self.stream.next().await else {
                break;
            };
            self.read_bytes += outcome.value_bytes();
            self.hold(outcome, held).await?;
        }
        Ok(())
    }

    /// Adds the outcome that was just taken from the stream.
    async fn hold(&mut self, outcome: Outcome, held: &mut Held) -> Result<(), Failure> {
        held.bytes += outcome.value_bytes();
        held.snapshot.push(self.stream.observation());
        if let Outcome::Failed(error) = *held.outcomes.push_mut(outcome) {
            return Err((held.outcomes.len() - 1, error));
        }
        self.output.relieve().await;
        Ok(())
    }

    /// The length of the values of these keys. It also checks that they can be read, before a reply begins that is sent in parts.
    async fn measure(&mut self, steps: Range<usize>) -> Result<usize, Failure> {
        let buffer = self.buffer;
        let levels = self.levels;
        let summaries = self.steps[steps].iter();
        let mut requests = summaries.map(|step| step.with(Action::Summary, buffer, levels));
        let mut summaries = self.coordinator.stream(&mut requests, VALUES_BYTES_MAX);
        summaries.set_window(self.window);
        summaries.omit_events();
        let mut place = 0;
        let mut bytes = 0;
        while let Some(outcome) = summaries.next().await
            && self.output.closed().is_none()
        {
            match outcome {
                Outcome::Failed(error) => return Err((place, error)),
                Outcome::Summary(Some(held)) => bytes += held.value_bytes.unwrap_or(0) as usize,
                _ => {}
            }
            place += 1;
            self.output.relieve().await;
        }
        Ok(bytes)
    }

    /// For reads that may show different moments. `None`: they have turned out not to. Otherwise the outcomes of the `first` round are
    /// dropped, and others are returned.
    async fn make_whole(
        &mut self,
        steps: Range<usize>,
        snapshot: &Snapshot,
        first: &mut Vec<Outcome>,
    ) -> Result<Option<Vec<Outcome>>, RequestError> {
        let steps = &self.steps[steps];
        let buffer = self.buffer;
        let levels = self.levels;
        let read = |place: usize| {
            let action = match steps[place].verb {
                Verb::Summary => Action::Summary,
                _ => Action::Get,
            };
            steps[place].with(action, buffer, levels)
        };
        if self
            .coordinator
            .confirm(snapshot, &read, self.window)
            .await?
        {
            return Ok(None);
        }
        *first = Vec::new();
        self.stream.repeat_reads();
        self.coordinator
            .read_atomically(&read, steps.len())
            .await
            .map(Some)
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

    fn fail(&mut self, failure: Failure) -> Option<Failure> {
        self.reply_error(failure.1);
        Some(failure)
    }
}

/// Longer values of one `MGET` are sent as they are read, and may show different moments.
const HELD_BYTES_MAX: usize = 8 * VALUES_BYTES_MAX;
