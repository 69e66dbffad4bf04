//! `XINFO` and `XPENDING`.

use super::edit::{NO_KEY, StreamEdit, show_id};
use super::entries::first_places;
use super::operation::{GroupName, Interval};
use super::progress::StreamExtent;
use crate::data::positions::at_most;
use crate::{Reply, ShownEntries};
use quorate_core::model::{EntryId, GroupProgress, Millis, StreamLog, StreamName};

impl StreamEdit<'_> {
    /// `full`: how many entries of each list are shown, with `FULL`.
    pub(super) fn describe(&self, full: Option<u64>) -> Result<Reply, Reply> {
        self.must_exist(NO_KEY)?;
        let stream = &self.stream;
        let extent = StreamExtent::of(stream);
        let all = stream.all_places();
        let mut facts = vec![
            ("length", Reply::integer(all.len())),
            ("radix-tree-keys", Reply::integer(stream.blocks())),
            (
                "radix-tree-nodes",
                Reply::integer(u64::from(stream.blocks()) + 1),
            ),
            ("last-generated-id", show_id(extent.head.last)),
            ("max-deleted-entry-id", show_id(extent.head.last_deleted)),
            ("entries-added", Reply::integer(extent.head.added)),
            ("recorded-first-entry-id", show_id(extent.first)),
        ];
        if let Some(count) = full {
            let entries = ShownEntries::at(stream, first_places(all, count));
            let groups = stream
                .groups()
                .map(|(name, progress)| self.describe_group(name, progress, &extent, count));
            facts.push(("entries", Reply::StreamEntries(entries)));
            facts.push(("groups", Reply::Array(groups.collect::<Result<_, _>>()?)));
        } else {
            let entry = |place: Option<usize>| {
                let shown = ShownEntries::at(stream, place.map_or(0..0, |at| at..at + 1));
                shown.replies().next().unwrap_or(Reply::Nil)
            };
            facts.push(("groups", Reply::integer(stream.group_places().len())));
            facts.push(("first-entry", entry(all.clone().next())));
            facts.push(("last-entry", entry(all.last())));
        }
        Ok(named(facts))
    }

    pub(super) fn list_groups(&self) -> Result<Reply, Reply> {
        self.must_exist(NO_KEY)?;
        let extent = StreamExtent::of(&self.stream);
        let groups = self.stream.groups().map(|(name, progress)| {
            let consumers = self.stream.consumer_places(name).len();
            let counts = [
                ("name", Reply::bulk(name.text)),
                ("consumers", Reply::integer(consumers)),
                ("pending", Reply::integer(self.count_pending(name, None))),
            ];
            named(counts.into_iter().chain(progress_facts(progress, &extent)))
        });
        self.reply.rows(groups)
    }

    pub(super) fn list_consumers(&self, name: &GroupName) -> Result<Reply, Reply> {
        self.must_exist(NO_KEY)?;
        let group = self.stream.group(&name.group);
        let (group, _) = group.ok_or_else(|| name.missing_in_stream())?;
        let consumers = self.stream.consumers(group).map(|(name, times)| {
            let inactive = times.active.map(|at| Reply::integer(self.since(at)));
            named([
                ("name", Reply::bulk(name.text)),
                (
                    "pending",
                    Reply::integer(self.count_pending(group, Some(name))),
                ),
                ("idle", Reply::integer(self.since(times.seen))),
                ("inactive", inactive.unwrap_or(NEVER)),
            ])
        });
        self.reply.rows(consumers)
    }

    pub(super) fn sum_up_pending(&self, name: &GroupName) -> Result<Reply, Reply> {
        let (group, _) = self.existing_group(name)?;
        let places = self.stream.pending_places(group, None, ALL_IDS);
        if places.is_empty() {
            let none = [Reply::Integer(0), Reply::Nil, Reply::Nil, Reply::NoArray];
            return Ok(Reply::Array(none.into()));
        }
        let consumers = self.stream.consumers(group).filter_map(|(name, _)| {
            let count = self.count_pending(group, Some(name));
            let row = || {
                vec![
                    Reply::bulk(name.text),
                    Reply::Bulk(count.to_string().into()),
                ]
            };
            (count > 0).then(|| Reply::Array(row()))
        });
        Ok(Reply::Array(vec![
            Reply::integer(places.len()),
            show_id(self.stream.id_at(places.start)),
            show_id(self.stream.id_at(places.end - 1)),
            self.reply.rows(consumers)?,
        ]))
    }

    pub(super) fn list_pending(
        &self,
        name: &GroupName,
        interval: Interval,
        idle_min: u64,
        consumer: Option<&[u8]>,
    ) -> Result<Reply, Reply> {
        let (group, _) = self.existing_group(name)?;
        let consumer = consumer.map(|name| name_in(&self.stream, group, name));
        let ids = interval.first..=interval.last;
        let places = self.stream.pending_places(group, consumer, ids);
        let rows = self
            .stream
            .pending_at(group, places)
            .filter(|entry| self.since(entry.delivered_at) >= idle_min)
            .take(at_most(interval.count))
            .map(|entry| {
                Reply::Array(vec![
                    show_id(entry.id),
                    Reply::bulk(entry.consumer.text),
                    Reply::integer(self.since(entry.delivered_at)),
                    Reply::integer(entry.deliveries),
                ])
            });
        self.reply.rows(rows)
    }

    fn describe_group(
        &self,
        group: StreamName<'_>,
        progress: GroupProgress,
        extent: &StreamExtent,
        count: u64,
    ) -> Result<Reply, Reply> {
        let pending_facts = |consumer: Option<StreamName<'_>>| {
            self.reply
                .take(DESCRIPTION_BYTES + consumer.unwrap_or(group).text.len())?;
            let places = self.stream.pending_places(group, consumer, ALL_IDS);
            let total = Reply::integer(places.len());
            let shown = self.stream.pending_at(group, first_places(places, count));
            let rows = shown.map(|entry| {
                let mut row = vec![show_id(entry.id)];
                row.extend(consumer.is_none().then(|| Reply::bulk(entry.consumer.text)));
                row.extend(
                    [self.lead.to_civil(entry.delivered_at).0, entry.deliveries]
                        .map(Reply::integer),
                );
                Reply::Array(row)
            });
            Ok::<_, Reply>([("pel-count", total), ("pending", self.reply.rows(rows)?)])
        };
        let consumers = self.stream.consumers(group).map(|(name, times)| {
            let own = [
                ("name", Reply::bulk(name.text)),
                (
                    "seen-time",
                    Reply::integer(self.lead.to_civil(times.seen).0),
                ),
                (
                    "active-time",
                    times
                        .active
                        .map_or(NEVER, |at| Reply::integer(self.lead.to_civil(at).0)),
                ),
            ];
            Ok(named(own.into_iter().chain(pending_facts(Some(name))?)))
        });
        let mut facts = vec![("name", Reply::bulk(group.text))];
        facts.extend(progress_facts(progress, extent));
        facts.extend(pending_facts(None)?);
        facts.push((
            "consumers",
            Reply::Array(consumers.collect::<Result<_, Reply>>()?),
        ));
        Ok(named(facts))
    }

    fn count_pending(&self, group: StreamName<'_>, consumer: Option<StreamName<'_>>) -> usize {
        self.stream.pending_places(group, consumer, ALL_IDS).len()
    }

    /// Another node's clock may be a little ahead.
    const fn since(&self, at: Millis) -> u64 {
        self.now.0.saturating_sub(at.0)
    }
}

/// The name of a consumer that need not exist.
pub(super) fn name_in<'n>(
    stream: &StreamLog,
    group: StreamName<'_>,
    consumer: &'n [u8],
) -> StreamName<'n> {
    let found = stream.consumer(group, consumer);
    found.map_or_else(|| StreamName::new(consumer, None), |(name, _)| name)
}

fn progress_facts(progress: GroupProgress, extent: &StreamExtent) -> [(&'static str, Reply); 3] {
    [
        ("last-delivered-id", show_id(progress.last)),
        (
            "entries-read",
            progress.read.map_or(Reply::Nil, Reply::integer),
        ),
        (
            "lag",
            extent.lag(progress).map_or(Reply::Nil, Reply::Integer),
        ),
    ]
}

fn named(facts: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let facts = facts.into_iter();
    Reply::Named(facts.map(|(name, fact)| (name.to_owned(), fact)).collect())
}

pub(super) const ALL_IDS: std::ops::RangeInclusive<EntryId> = EntryId::MIN..=EntryId::MAX;
/// About the memory of what `FULL` says of a group or a consumer, besides its name and its pending entries.
const DESCRIPTION_BYTES: usize = 1_024;
const NEVER: Reply = Reply::Integer(-1);
