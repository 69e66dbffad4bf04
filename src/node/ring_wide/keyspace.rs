//! Lists all keys of the ring, one page at a time.
//!
//! Keys are listed in the order of their hashes, and a cursor is a hash. So it is valid on every
//! node, even if nodes join, leave or fail between two pages. A key that exists from the first page
//! to the last is returned; one that is created or deleted meanwhile may be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, timeout_at};

use crate::calls::collector::Collector;
use crate::context::NodeContext;
use crate::coordinator::retries::Retries;
use crate::coordinator::{Action, Coordinator, Outcome, Request, RequestError};
use crate::state::handoff::Owed;
use quorate_command::Cursor;
use quorate_core::model::{Level, NodeTag, PartitionId};
use quorate_core::ring::View;
use quorate_core::wire::{
    FrameError, FrameReader, KeyQuery, KeysRequest, ListedKeys, call, encode,
};
use quorate_net::{Lane, Operations, Response};
use quorate_protocol::{FoundKey, HomeKeys, KeysReplies};

/// A page of keys, and the next cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// Live keys.
    pub keys: Vec<FoundKey>,
    /// The cursor of the next page; 0: this was the last one.
    pub next: u64,
}

/// The keys of the whole ring.
#[derive(Debug, Clone, Copy)]
pub struct Keyspace<'a> {
    node: &'a NodeContext,
    coordinator: &'a Coordinator,
    query: &'a KeyQuery,
}

impl<'a> Keyspace<'a> {
    /// The keys of the first database of a coordinator's ring.
    #[must_use]
    pub fn of(coordinator: &'a Coordinator) -> Self {
        Self {
            coordinator,
            node: coordinator.node(),
            query: &FIRST_DATABASE,
        }
    }

    /// The keys that a query wants.
    #[must_use]
    pub fn narrowed(self, query: &'a KeyQuery) -> Self {
        Self { query, ..self }
    }

    /// Lists keys from a cursor on; 0 is the beginning. For every partition r home nodes must
    /// reply, and of each key the newest version counts.
    ///
    /// A page ends when `count` keys were examined, or once the homes have sent `PAGE_RECEIVED_BYTES_MAX` bytes of
    /// keys and tombstones. So it may be empty without being the last.
    ///
    /// # Errors
    /// When fewer than r homes of a partition reply.
    pub fn keys<'f>(self, cursor: u64, count: usize) -> BoxFuture<'f, Result<KeyPage, RequestError>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            if let Err(ahead_ms) = self.node.check_clock(|| false).await {
                return Err(RequestError::ClockRefused(ahead_ms));
            }
            let mut page = KeyPage {
                keys: Vec::new(),
                next: cursor,
            };
            let mut received_bytes = 0;
            let mut width = (count / KEYS_PER_WIDTH).clamp(WIDTH_MIN, WIDTH_MAX);
            let limit = count.max(LIMIT_MIN);
            let mut retries = Retries::new(self.node);
            loop {
                let view = Arc::clone(&self.node.view.borrow());
                let partitions = from(&view, page.next, width);
                let taken = self
                    .take_keys(&view, &partitions, limit, &mut page, &mut received_bytes)
                    .await;
                match taken {
                    Ok(next) => page.next = next,
                    // Homes may get connected in a moment.
                    Err(_) if retries.wait().await => continue,
                    Err(error) => return Err(error),
                }
                let reached = usize::from(
                    view.params()
                        .partitions
                        .of(page.next)
                        .0
                        .saturating_sub(partitions[0].0),
                );
                let is_full = page.keys.len() >= count
                    || received_bytes >= PAGE_RECEIVED_BYTES_MAX
                    || reached < partitions.len();
                if page.next == 0 || is_full {
                    // The first homes may have replied before a flush that the last ones know of.
                    page.keys.retain(|found| {
                        let flushed = self.node.flushes.of(&found.key);
                        flushed.is_none_or(|up_to| found.version > up_to)
                    });
                    return Ok(page);
                }
                // All partitions have fitted into a reply, so they hold few keys: request more at once.
                width = (width * 4).min(WIDTH_MAX);
            }
        })
    }

    /// Lists keys like [`Self::keys`], with the short cursors that clients get.
    ///
    /// # Errors
    /// When fewer than r homes of a partition reply.
    pub fn scan<'f>(self, cursor: u64, count: usize) -> BoxFuture<'f, Result<KeyPage, RequestError>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let start = Cursor::of_client(cursor);
            let mut page = self.keys(start.first_hash(), count).await?;
            // A page must not end at the position where it began.
            while page.next != 0 && Cursor::of_hash(page.next) == start {
                let more = self.keys(page.next, count).await?;
                page.keys.extend(more.keys);
                page.next = more.next;
            }
            if page.next != 0 {
                let next = Cursor::of_hash(page.next);
                page.keys
                    .retain(|found| self.node.hasher.hash(&found.key) < next.first_hash());
                page.next = next.0;
            }
            Ok(page)
        })
    }

    /// The cursor from which [`Self::scan`] lists a key.
    pub fn position(self, key: &[u8]) -> Cursor {
        Cursor::of_hash(self.node.hasher.hash(key))
    }

    /// The keys that one other node holds, as background work. `None`: it has not replied before `deadline`, or is not complete.
    pub fn keys_of(
        self,
        home: NodeTag,
        request: &KeysRequest,
        deadline: Instant,
    ) -> BoxFuture<'static, Option<ListedKeys>> {
        let call = self.node.call(home, Lane::Bulk, deadline);
        let is_in_time = self.node.env.clock.monotonic() < deadline;
        let sent = is_in_time.then(|| call.send(&self.frame(request), read_listed));
        Box::pin(async {
            let (listed, is_complete) = sent?.ok()?.await.ok()?;
            is_complete.then_some(listed)
        })
    }

    fn frame(self, request: &KeysRequest) -> Operations {
        let mut encoded = Vec::new();
        encode(request, &mut encoded);
        let mut operations = self.node.frame(self.node.env.clock.wall());
        let request = ByteSlice::new(&encoded);
        operations.push(call::List { request });
        operations
    }
}

/// Up to `width` partitions, starting with the partition of `hash`.
fn from(view: &View, hash: u64, width: usize) -> Vec<PartitionId> {
    let partitions = view.params().partitions;
    let first = partitions.of(hash);
    let wanted = partitions.all().skip(usize::from(first.0)).take(width);
    wanted.collect()
}

impl Keyspace<'_> {
    /// Adds the live keys of some partitions to a page, from its cursor on. Returns the next cursor.
    async fn take_keys(
        self,
        view: &View,
        partitions: &[PartitionId],
        limit: usize,
        page: &mut KeyPage,
        received_bytes: &mut usize,
    ) -> Result<u64, RequestError> {
        let owed = self.coordinator.owed();
        let current = |partition: &PartitionId| self.current_homes(view, &owed, *partition);
        let mut awaited = partitions.iter().filter_map(current).flatten().collect();
        let replies = self
            .request_keys(view, partitions, page.next, limit, &mut awaited)
            .await;
        *received_bytes += replies.bytes();
        let now = self.node.clock.read(self.node.env.clock.wall()).millis();
        let count = view.params().partitions.count();
        for (place, &partition) in partitions.iter().enumerate() {
            // Homes leave out partitions that do not fit into a reply, but never the first.
            match replies.check(partition) {
                _ if !replies.covers(partition) => {
                    return Ok(first_hash(u32::from(partition.0), count));
                }
                Err(_) if place > 0 => return Ok(first_hash(u32::from(partition.0), count)),
                enough => enough.map_err(RequestError::Read)?,
            }
            let merged = replies.merge(partition, now, |key| self.node.hasher.hash(key));
            if self.query.kind.is_some() && !replies.agree_on(partition, &merged.keys) {
                let untyped = KeyQuery {
                    kind: None,
                    ..self.query.clone()
                };
                let all = Keyspace {
                    query: &untyped,
                    ..self
                };
                return Box::pin(all.take_keys(
                    view,
                    &partitions[place..],
                    limit,
                    page,
                    received_bytes,
                ))
                .await;
            }
            let is_stale = |homes: Vec<NodeTag>| homes.iter().all(|home| awaited.contains(home));
            let doubts_all = current(&partition).is_some_and(is_stale);
            let is_doubted = |key: &Bytes| doubts_all || merged.doubted.contains(key);
            if doubts_all || !merged.doubted.is_empty() {
                page.keys
                    .extend(Box::pin(self.still_live(merged.keys, is_doubted, doubts_all)).await?);
            } else {
                page.keys.extend(merged.keys);
            }
            if let Some(until) = merged.until {
                return Ok(until.saturating_add(1));
            }
        }
        // Partitions come in order, and there is one at least: that of the cursor.
        let next = partitions
            .last()
            .map_or(count, |last| u32::from(last.0) + 1);
        if next >= count {
            return Ok(0);
        }
        Ok(first_hash(next, count))
    }

    /// The reachable homes of a partition that have missed no write, if r others could answer without them.
    fn current_homes(
        self,
        view: &View,
        owed: &Owed,
        partition: PartitionId,
    ) -> Option<Vec<NodeTag>> {
        let is_owed = |home: &&NodeTag| !owed.stand_ins(**home).is_empty();
        let homes = view.homes(partition).iter();
        let need = usize::from(view.needed(self.node.quorum.r()));
        let is_current = |home: &&NodeTag| !is_owed(home) && view.is_reachable(**home);
        (homes.clone().filter(is_owed).count() >= need)
            .then(|| homes.filter(is_current).copied().collect())
    }

    /// Leaves out the doubted keys that a read does not find: hints may have deleted them, or most homes evicted them.
    async fn still_live(
        self,
        mut keys: Vec<FoundKey>,
        is_doubted: impl Fn(&Bytes) -> bool,
        is_sloppy: bool,
    ) -> Result<Vec<FoundKey>, RequestError> {
        let read = |found: &FoundKey| Request {
            key: found.key.clone(),
            action: Action::Summary,
            level: Level::Quorum,
            is_sloppy,
        };
        let reads = keys.iter().filter(|found| is_doubted(&found.key)).map(read);
        let ran = self.coordinator.run(reads.collect()).await;
        let mut exists = Vec::new();
        for outcome in ran.outcomes {
            match outcome {
                Outcome::Failed(error) => return Err(error),
                outcome => exists.push(!matches!(outcome, Outcome::Summary(None))),
            }
        }
        let mut exists = exists.into_iter();
        keys.retain(|found| !is_doubted(&found.key) || exists.next() == Some(true));
        Ok(keys)
    }

    /// Requests the keys of partitions from their homes, until r homes of each and all that are `awaited` have replied, or no
    /// further reply can come. Those that have not replied stay in `awaited`.
    async fn request_keys(
        self,
        view: &View,
        partitions: &[PartitionId],
        cursor: u64,
        limit: usize,
        awaited: &mut BTreeSet<NodeTag>,
    ) -> KeysReplies {
        let wanted = by_home(view, partitions);
        let deadline = self.node.env.clock.monotonic() + self.node.timeout;
        let (collector, mut replies) = Collector::new(wanted.len(), read_listed);
        let mut collected = KeysReplies::new(partitions, view.needed(self.node.quorum.r()));
        let request = |partitions: &[PartitionId]| KeysRequest {
            query: self.query.clone(),
            partitions: partitions.to_vec(),
            from: cursor,
            count: limit,
        };
        for (&home, partitions) in wanted
            .iter()
            .filter(|(home, _)| **home != self.node.self_tag)
        {
            collector.call(self.node, home, &self.frame(&request(partitions)), deadline);
        }
        drop(collector);
        if let Some(partitions) = wanted.get(&self.node.self_tag)
            && let Some(service) = &self.node.service
            && !self.node.is_barred()
        {
            let (listed, is_complete) = service.list_keys(&request(partitions)).await;
            collected.on_reply(
                partitions,
                HomeKeys::of(listed, partitions.len(), is_complete),
            );
            awaited.remove(&self.node.self_tag);
        }
        while !collected.is_enough() || !awaited.is_empty() {
            match timeout_at(deadline, replies.recv()).await {
                Ok(Some((home, (listed, is_complete)))) => {
                    let partitions = wanted.get(&home).map_or(&[][..], Vec::as_slice);
                    let replies = HomeKeys::of(listed, partitions.len(), is_complete);
                    if !replies.pages.is_empty() {
                        awaited.remove(&home);
                    }
                    collected.on_reply(partitions, replies);
                }
                Ok(None) | Err(_) => break,
            }
        }
        // Some homes may have replied before they knew of a flush that other homes have reported since.
        collected.leave_out(|key, stamp| self.node.flushes.covers(key, stamp));
        collected
    }
}

/// Which of these partitions each of their homes holds.
fn by_home(view: &View, partitions: &[PartitionId]) -> BTreeMap<NodeTag, Vec<PartitionId>> {
    let mut held: BTreeMap<NodeTag, Vec<PartitionId>> = BTreeMap::new();
    for &partition in partitions {
        for &home in view.homes(partition) {
            held.entry(home).or_default().push(partition);
        }
    }
    held
}

/// The lowest hash of a partition: of those `h` with `h * count >> 64 == number`.
fn first_hash(number: u32, count: u32) -> u64 {
    // Counts are powers of two.
    u64::from(number) << (u64::BITS - count.trailing_zeros())
}

/// Reads the keys that a home holds in some partitions, and whether it is complete. A refusal covers no partition.
fn read_listed(response: &mut Response<'_>) -> Result<(ListedKeys, bool), FrameError> {
    let listed = match response.reply_to::<call::List<'_>>()? {
        Ok(listed) => FrameReader::new(listed.encoded).read()?,
        Err(_) => ListedKeys::default(),
    };
    Ok((listed, response.is_complete))
}

static FIRST_DATABASE: KeyQuery = KeyQuery {
    database: 0,
    pattern: None,
    kind: None,
};
/// How many partitions the first request is for, and the largest one.
const WIDTH_MIN: usize = 4;
const WIDTH_MAX: usize = 512;
/// Homes that filter stop at the count, so a long page can ask for more partitions at once.
const KEYS_PER_WIDTH: usize = 16;
/// How many bytes the homes may send for one page before it ends: some ten thousand short keys.
pub const PAGE_RECEIVED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Keys of a partition in one reply.
const LIMIT_MIN: usize = 10;
