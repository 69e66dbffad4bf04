//! Consumer groups: their members, and the delivery of entries to them.

use bytes::Bytes;

use super::edit::StreamEdit;
use super::entries::first_places;
use super::operation::{GroupName, GroupStart, INVALID_ID, Ids, ReadFrom, Reader};
use super::progress::StreamExtent;
use crate::error::lossy;
use crate::{KeyEvent, Reply, ShownEntries};
use quorate_core::model::{
    ConsumerTimes, EntryId, GroupProgress, PendingEntry, StreamLog, StreamName,
};

impl GroupName {
    /// The error of a command on pending entries whose stream or group does not exist.
    pub(super) fn missing(&self, suffix: &str) -> Reply {
        let [key, group] = self.shown();
        Reply::Error(format!(
            "NOGROUP No such key '{key}' or consumer group '{group}'{suffix}"
        ))
    }

    /// The error of a subcommand whose stream exists, but not its group.
    pub(super) fn missing_in_stream(&self) -> Reply {
        let [key, group] = self.shown();
        Reply::Error(format!(
            "NOGROUP No such consumer group '{group}' for key name '{key}'"
        ))
    }

    fn shown(&self) -> [String; 2] {
        [&self.key, &self.group].map(|name| lossy(&name[..name.len().min(SHOWN_BYTES_MAX)]))
    }
}

impl StreamEdit<'_> {
    pub(super) fn create_group(
        &mut self,
        group: &[u8],
        start: GroupStart,
        creates_stream: bool,
    ) -> Result<Reply, Reply> {
        if !creates_stream {
            self.must_exist(NO_STREAM)?;
        }
        if self.stream.group(group).is_some() {
            return Err(Reply::error("BUSYGROUP Consumer Group name already exists"));
        }
        self.check_room(2 * StreamLog::named_bytes_max(None, &[]) + 2 * group.len())?;
        self.stream.set_head(&self.stream.head());
        self.start_group(self.new_name(group), start);
        self.note(KeyEvent::XGroupCreate);
        Ok(Reply::Ok)
    }

    pub(super) fn move_group(
        &mut self,
        name: &GroupName,
        start: GroupStart,
    ) -> Result<Reply, Reply> {
        let group = self.must_have_group(name)?;
        self.start_group(group, start);
        self.note(KeyEvent::XGroupSetId);
        Ok(Reply::Ok)
    }

    pub(super) fn destroy_group(&mut self, group: &[u8]) -> Result<Reply, Reply> {
        self.must_exist(NO_STREAM)?;
        let found = self.stream.group(group);
        if let Some((group, _)) = found {
            self.stream.remove_group(group);
            self.note(KeyEvent::XGroupDestroy);
        }
        Ok(found.is_some().into())
    }

    pub(super) fn add_consumer(
        &mut self,
        name: &GroupName,
        consumer: &[u8],
    ) -> Result<Reply, Reply> {
        let group = self.must_have_group(name)?;
        let is_new = self.stream.consumer(group, consumer).is_none();
        if is_new {
            let (consumer, _) = self.admit(group, consumer, false)?;
            self.on_seen(group, consumer, false);
        }
        Ok(is_new.into())
    }

    pub(super) fn remove_consumer(
        &mut self,
        name: &GroupName,
        consumer: &[u8],
    ) -> Result<Reply, Reply> {
        let group = self.must_have_group(name)?;
        let Some((consumer, _)) = self.stream.consumer(group, consumer) else {
            return Ok(Reply::Integer(0));
        };
        self.note(KeyEvent::XGroupDelConsumer);
        Ok(Reply::integer(self.stream.remove_consumer(group, consumer)))
    }

    pub(super) fn existing_group<'n>(
        &self,
        name: &'n GroupName,
    ) -> Result<(StreamName<'n>, GroupProgress), Reply> {
        self.stream
            .group(&name.group)
            .ok_or_else(|| name.missing(""))
    }

    pub(super) fn group_to_read<'n>(
        &self,
        name: &'n GroupName,
    ) -> Result<(StreamName<'n>, GroupProgress), Reply> {
        let group = self.stream.group(&name.group);
        group.ok_or_else(|| name.missing(" in XREADGROUP with GROUP option"))
    }

    /// Delivers entries that no consumer of the group has had: fewer than asked for if the stream has no room for more pending ones.
    pub(super) fn deliver_new(
        &mut self,
        name: &GroupName,
        reader: &Reader,
        count: u64,
    ) -> Result<Reply, Reply> {
        let (group, mut progress) = self.group_to_read(name)?;
        let mut places = ReadFrom::After(progress.last).places(&self.stream, count);
        if places.is_empty() && reader.is_waiting {
            return Ok(Reply::NoArray);
        }
        let is_pending = reader.acknowledges && !places.is_empty();
        let (consumer, fitting) = self.admit(group, &reader.consumer, is_pending)?;
        if is_pending {
            places = first_places(places, fitting);
        }
        let shown = ShownEntries::at(&self.stream, places);
        let extent = StreamExtent::of(&self.stream);
        self.on_seen(group, consumer, is_pending);
        if shown.is_empty() {
            return Ok(Reply::NoArray);
        }
        for entry in shown.iter() {
            progress = extent.advance(progress, entry.id());
            if is_pending {
                self.deliver(group, consumer, entry.id(), 1);
            }
        }
        self.stream.set_group(group, progress);
        Ok(Reply::Streams(vec![(name.key.clone(), shown)]))
    }

    /// Delivers the consumer's own pending entries again.
    pub(super) fn deliver_again(
        &mut self,
        name: &GroupName,
        consumer: &Bytes,
        after: EntryId,
        count: u64,
    ) -> Result<Reply, Reply> {
        let (group, _) = self.group_to_read(name)?;
        let (consumer, _) = self.admit(group, consumer, false)?;
        self.on_seen(group, consumer, false);
        let ids = after.next().unwrap_or(EntryId::MAX)..=EntryId::MAX;
        let places = first_places(
            self.stream.pending_places(group, Some(consumer), ids),
            count,
        );
        let pending = self.stream.pending_at(group, places);
        let pending = Vec::from_iter(pending.map(|entry| (entry.id, entry.deliveries)));
        for &(id, deliveries) in &pending {
            if self.stream.find(id).is_some() {
                self.deliver(group, consumer, id, deliveries.saturating_add(1));
            }
        }
        let shown = ShownEntries::with_ids(&self.stream, pending.iter().map(|(id, _)| *id));
        Ok(Reply::Streams(vec![(name.key.clone(), shown)]))
    }

    pub(super) fn acknowledge(&mut self, group: &[u8], ids: &Ids) -> Result<Reply, Reply> {
        let Some((group, _)) = self.stream.group(group) else {
            return Ok(Reply::Integer(0));
        };
        let ids = ids.as_ref().ok_or_else(|| Reply::error(INVALID_ID))?.iter();
        let count = ids
            .filter(|id| self.stream.remove_pending(group, **id))
            .count();
        self.is_changed |= count > 0;
        Ok(Reply::integer(count))
    }

    /// The name of a consumer, and how many more of its pending entries fit besides itself. Fails if that does not, or if one
    /// `is_needed` and none does.
    pub(super) fn admit<'n>(
        &self,
        group: StreamName<'_>,
        consumer: &'n [u8],
        is_needed: bool,
    ) -> Result<(StreamName<'n>, u64), Reply> {
        let (name, own) = match self.stream.consumer(group, consumer) {
            Some((name, _)) => (name, 0),
            None => (
                self.new_name(consumer),
                StreamLog::named_bytes_max(Some(group), consumer),
            ),
        };
        if !is_needed {
            return self.check_room(own).map(|()| (name, 0));
        }
        let each = StreamLog::pending_bytes_max(group, name);
        // Deliveries leave some room, so that another consumer can claim the entries of one that has died.
        let kept = own + self.value_bytes_max / CLAIMS_ONE_IN;
        self.check_room(kept + each)?;
        Ok((name, ((self.room() - kept) / each) as u64))
    }

    /// Creates a consumer, or notes that it is still there. `is_active`: it has got an entry.
    pub(super) fn on_seen(
        &mut self,
        group: StreamName<'_>,
        consumer: StreamName<'_>,
        is_active: bool,
    ) {
        let before = self.stream.consumer(group, consumer.text);
        if before.is_none() {
            self.note(KeyEvent::XGroupCreateConsumer);
        }
        let times = ConsumerTimes {
            seen: self.now,
            active: is_active.then_some(self.now).or_else(|| before?.1.active),
        };
        self.stream.set_consumer(group, consumer, times);
        self.is_changed = true;
    }

    fn deliver(
        &mut self,
        group: StreamName<'_>,
        consumer: StreamName<'_>,
        id: EntryId,
        deliveries: u64,
    ) {
        let entry = PendingEntry {
            id,
            consumer,
            delivered_at: self.now,
            deliveries,
        };
        self.stream.set_pending(group, entry);
    }

    fn start_group(&mut self, group: StreamName<'_>, start: GroupStart) {
        let progress = GroupProgress {
            last: start.after.unwrap_or_else(|| self.stream.head().last),
            read: start.read,
        };
        self.stream.set_group(group, progress);
    }

    fn must_have_group<'n>(&self, name: &'n GroupName) -> Result<StreamName<'n>, Reply> {
        self.must_exist(NO_STREAM)?;
        let group = self.stream.group(&name.group);
        Ok(group.ok_or_else(|| name.missing_in_stream())?.0)
    }
}

const NO_STREAM: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
                         MKSTREAM option to create an empty stream automatically.";
/// How much of a name an error shows.
const SHOWN_BYTES_MAX: usize = 1_024;
const CLAIMS_ONE_IN: usize = 64;
