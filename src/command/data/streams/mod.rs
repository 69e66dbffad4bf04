//! The commands on streams. `XREAD` and `XREADGROUP` may name several, and are in `multi_key/streams.rs`.

mod claims;
mod edit;
mod entries;
mod facts;
mod groups;
mod info;
pub(crate) mod operation;
pub(crate) mod parse;
pub(crate) mod parse_groups;
mod progress;
#[cfg(test)]
mod tests;
mod touched;

use self::edit::{StreamEdit, show_id};
pub use self::operation::StreamUpdate;
use self::operation::{GroupName, GroupOperation, StreamOperation};
pub(crate) use self::touched::TouchedRecords;
use crate::{Context, Reply, State};
use quorate_core::model::Collected;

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
            numbers_names: context.bounds.numbers_names,
            reply: context.reply_room(),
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
}

impl StreamEdit<'_> {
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
