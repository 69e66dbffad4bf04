//! The commands on streams. `XREAD` and `XREADGROUP` may name several, and are in `joint/streams.rs`.

mod claims;
mod edit;
mod entries;
mod groups;
mod info;
pub(crate) mod operation;
pub(crate) mod parse;
pub(crate) mod parse_groups;
mod progress;
#[cfg(test)]
mod tests;

use self::edit::{StreamEdit, show_id};
use self::info::ALL_IDS;
pub use self::operation::StreamUpdate;
use self::operation::{GroupName, GroupOperation, ReadFrom, StreamOperation, at_most};
use crate::{Context, Reply, State};
use quorate_core::model::{Collected, EntryId, StreamLog};

impl StreamUpdate {
    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let mut edit = StreamEdit {
            stream: state.take()?,
            now: context.now,
            lead: context.lead,
            value_bytes_max: context.collection_bytes_max(),
            record_bytes_max: context
                .bounds
                .record_bytes
                .unwrap_or(context.value_bytes_max),
            is_changed: false,
            events: Vec::new(),
        };
        let replied = edit.run(&self.operation);
        if edit.is_changed {
            state.put(edit.stream, context.now);
        } else {
            state.keep(edit.stream);
        }
        if !self.reports || edit.events.is_empty() {
            return replied;
        }
        let numbers = edit.events.into_iter().map(|event| event as u8);
        Ok(Reply::Reported(Box::new(replied?), numbers.collect()))
    }

    /// How many records of a stream the update touches besides those that it names: next to each other, and anywhere.
    pub(crate) fn touched(&self, stream: &StreamLog) -> (usize, usize) {
        use StreamOperation as S;
        match &*self.operation {
            S::Add(_, _, Some(trim), _) | S::Trim(trim) => (trim.places(stream).len(), 0),
            S::Range(interval, is_reversed) => (interval.places(stream, *is_reversed).len(), 0),
            S::Read(_, from, count) => (from.places(stream, *count).len(), 0),
            S::Add(..) | S::Delete(_) | S::SetLast(..) | S::Length | S::LastId => (0, 0),
            S::Info(None) => (2, 0),
            S::Groups => (0, stream.group_places().len()),
            S::Info(Some(count)) => {
                let entries = stream.all_places();
                (at_most(*count).min(entries.len()), entries.start)
            }
            S::Group(name, operation) => touched_in_group(&name.group, operation, stream),
        }
    }
}

fn touched_in_group(
    group: &[u8],
    operation: &GroupOperation,
    stream: &StreamLog,
) -> (usize, usize) {
    use GroupOperation as G;
    let pending = |consumer| stream.pending_places(group, consumer, ALL_IDS).len();
    // Each delivery also changes two records.
    let delivered = |count: usize| (count, count.saturating_mul(2));
    match operation {
        G::Read(_, None, count) => {
            let last = stream.group(group).map_or(EntryId::MAX, |group| group.last);
            delivered(ReadFrom::After(last).places(stream, *count).len())
        }
        G::Read(reader, Some(_), count) => {
            delivered(at_most(*count).min(pending(Some(&reader.consumer))))
        }
        G::Claim(_, ids) => delivered(ids.len()),
        G::AutoClaim(_, _, count) => {
            delivered(at_most(count.saturating_mul(claims::TRIES_FOR_ONE)).min(pending(None)))
        }
        G::Pending(interval, 0, consumer) => {
            (0, at_most(interval.count).min(pending(consumer.as_deref())))
        }
        G::Pending(_, _, consumer) => (0, pending(consumer.as_deref())),
        G::RemoveConsumer(consumer) => (0, pending(Some(consumer))),
        G::Destroy => (2 * pending(None) + stream.consumer_places(group).len(), 0),
        G::Summary | G::Consumers => (0, stream.consumer_places(group).len()),
        G::Create(..) | G::Move(_) | G::AddConsumer(_) | G::Check | G::Acknowledge(_) => (0, 0),
    }
}

impl StreamEdit {
    fn run(&mut self, operation: &StreamOperation) -> Result<Reply, Reply> {
        use StreamOperation as S;
        match operation {
            S::Add(.., false) if self.stream.is_empty() => Ok(Reply::Nil),
            S::Add(id, fields, trim, _) => self.add(*id, fields, *trim),
            S::Trim(trim) => Ok(self.trim(*trim)),
            S::Delete(ids) => self.delete(ids),
            S::SetLast(last, added, deleted) => self.set_last(*last, *added, *deleted),
            S::Length => Ok(Reply::integer(self.stream.all_places().len())),
            S::Range(interval, is_reversed) => Ok(self.range(*interval, *is_reversed)),
            S::LastId => Ok(show_id(self.stream.head().last)),
            S::Read(key, from, count) => Ok(self.read(key, *from, *count)),
            S::Info(full) => self.describe(*full),
            S::Groups => self.list_groups(),
            S::Group(name, operation) => self.run_in_group(name, operation),
        }
    }

    fn run_in_group(
        &mut self,
        name: &GroupName,
        operation: &GroupOperation,
    ) -> Result<Reply, Reply> {
        use GroupOperation as G;
        match operation {
            G::Create(start, creates) => self.create_group(&name.group, *start, *creates),
            G::Move(start) => self.move_group(name, *start),
            G::Destroy => self.destroy_group(&name.group),
            G::AddConsumer(consumer) => self.add_consumer(name, consumer),
            G::RemoveConsumer(consumer) => self.remove_consumer(name, consumer),
            G::Read(reader, None, count) => self.deliver_new(name, reader, *count),
            G::Read(reader, Some(after), count) => {
                self.deliver_again(name, &reader.consumer, *after, *count)
            }
            G::Check => self.group_to_read(name).map(|_| Reply::Ok),
            G::Acknowledge(ids) => self.acknowledge(&name.group, ids),
            G::Claim(claim, ids) => self.all_or_none(|edit| edit.claim(name, claim, ids)),
            G::AutoClaim(claim, first, count) => {
                self.all_or_none(|edit| edit.claim_idle(name, claim, *first, *count))
            }
            G::Summary => self.sum_up_pending(name),
            G::Pending(interval, idle_min, consumer) => {
                self.list_pending(name, *interval, *idle_min, consumer.as_deref())
            }
            G::Consumers => self.list_consumers(name),
        }
    }
}
