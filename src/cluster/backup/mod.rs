//! Backups of one moment, while writers go on. `docs/design/backups.md` has the argument.
//!
//! Any node reads them, a page at a time, and keeps nothing in between: the cursor says where it is.

mod home;
mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tokio::time::sleep;

pub use self::home::{HomePage, HomeRequest, MomentHome};
use self::merge::{Merged, merge};
use crate::image::holders;
use quorate_command::{Held, State, Write, writes_so_far};
use quorate_core::model::{HlcTime, KeyLock, NodeTag, PartitionId};
use quorate_core::wire::{FrameReader, call, encode};
use quorate_net::{Lane, time_budget};
use quorate_node::context::NodeContext;
use quorate_protocol::cut::LOG_SINCE;
use quorate_store::Store;

/// Where a backup goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupCursor {
    /// The moment.
    pub at: HlcTime,
    group: u16,
    after: Option<u64>,
    /// All of these must answer to the end, so that a decision is the same at each look.
    members: Vec<NodeTag>,
}

/// The next keys of a backup.
#[derive(Debug)]
pub struct BackupPage {
    /// The keys of the ring, each with its value. Some have expired.
    pub entries: Vec<(Bytes, Held)>,
    /// `None`: it is the last page.
    pub next: Option<BackupCursor>,
}

/// Why there is no backup of one moment. The text begins with the code of the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum BackupError {
    // For 0.4.0; goes in 0.6.0.
    #[error("NOMOMENT some members run a release that cannot hold one moment")]
    Older,
    #[error("NOQUORUM too few homes are up and have their data for a backup of one moment")]
    TooFew,
    #[error("NOQUORUM a member that takes part in the backup does not answer")]
    Silent,
    #[error(
        "BUSY the members cannot begin a backup: four are in progress, or their clocks or rings differ"
    )]
    NotBegun,
    #[error(
        "GONE the moment of the backup is lost: a member has restarted, the ring has changed, a database was flushed, or \
        writers have replaced more than a quarter of max_memory meanwhile"
    )]
    Gone,
}

/// Reads backups through one node.
#[derive(Debug, Clone, Copy)]
pub struct Backup<'a>(pub &'a NodeContext);

type Decisions = BTreeMap<(Bytes, u64), BTreeMap<Bytes, Write>>;

impl<'a> Backup<'a> {
    /// The next page of the keys that match a pattern. Without a cursor, it chooses the moment.
    pub fn page(
        self,
        cursor: Option<BackupCursor>,
        pattern: Bytes,
    ) -> BoxFuture<'a, Result<BackupPage, BackupError>> {
        Box::pin(async move {
            match cursor {
                Some(cursor) => Box::pin(self.read(cursor, pattern)).await,
                None => Ok(BackupPage {
                    entries: Vec::new(),
                    next: Some(Box::pin(self.begin()).await?),
                }),
            }
        })
    }

    async fn begin(self) -> Result<BackupCursor, BackupError> {
        let node = self.0;
        if !node.versions.all_know(LOG_SINCE) {
            return Err(BackupError::Older);
        }
        for lead in LEADS_MS.map(Duration::from_millis) {
            let view = Arc::clone(&node.view.borrow());
            if !view.loans().is_empty() {
                return Err(BackupError::TooFew);
            }
            let now = node.clock.read(node.env.clock.wall()).millis();
            // The last bits tell backups apart that begin together.
            let at = HlcTime(
                HlcTime::from_millis(now.saturating_add(lead)).0 + node.env.rng.next_u64() % 1_024,
            );
            let asked = Vec::from_iter(
                holders(&view)
                    .filter(|member| *member == node.self_tag || view.is_reachable(*member)),
            );
            let replies = self
                .ask_all(
                    &asked,
                    &HomeRequest::Begin {
                        at,
                        ring: view.version(),
                    },
                    node.timeout,
                )
                .await;
            if replies
                .iter()
                .all(|reply| !matches!(reply, Err(BackupError::Gone)))
            {
                sleep(lead).await;
                let members = asked
                    .into_iter()
                    .zip(replies)
                    .filter_map(|(member, reply)| reply.ok().and(Some(member)));
                let members = BTreeSet::from_iter(members).into_iter().collect();
                return Ok(BackupCursor {
                    at,
                    group: 0,
                    after: None,
                    members,
                });
            }
            self.ask_all(&asked, &HomeRequest::End { at }, node.timeout)
                .await;
        }
        Err(BackupError::NotBegun)
    }

    async fn read(self, cursor: BackupCursor, pattern: Bytes) -> Result<BackupPage, BackupError> {
        let BackupCursor {
            at, group, after, ..
        } = cursor;
        let count = self.0.view.borrow().params().partitions.count();
        let of_group = |group| {
            Store::partitions_of(group).filter(move |partition| u32::from(partition.0) < count)
        };
        of_group(group).next().ok_or(BackupError::Gone)?;
        let request = HomeRequest::Page {
            at,
            group,
            after,
            pattern,
        };
        let (records, next) = self
            .gather(&cursor, &request, of_group(group).collect())
            .await?;
        let mut entries = Vec::new();
        let mut decisions = Decisions::new();
        for (key, record) in records {
            let state = State::of(Some(&record), at.millis());
            let held = match state.lock() {
                Some(lock) => {
                    Box::pin(self.unlock(&cursor, &key, state, lock, &mut decisions)).await?
                }
                None => state.whole(),
            };
            entries.extend(held.map(|held| (key, held)));
        }
        let next = BackupCursor {
            group: group + u16::from(next.is_none()),
            after: next,
            ..cursor
        };
        if of_group(next.group).next().is_some() {
            return Ok(BackupPage {
                entries,
                next: Some(next),
            });
        }
        self.ask_all(&next.members, &HomeRequest::End { at }, self.0.timeout)
            .await;
        Ok(BackupPage {
            entries,
            next: None,
        })
    }

    /// The value of a locked key, with what its transaction had committed at the moment.
    async fn unlock(
        self,
        cursor: &BackupCursor,
        key: &Bytes,
        state: State,
        KeyLock { id, .. }: KeyLock,
        decisions: &mut Decisions,
    ) -> Result<Option<Held>, BackupError> {
        let name = (id.decision_key(), id.number);
        if !decisions.contains_key(&name) {
            let decision = self.find(cursor, id.decision_key()).await?;
            let writes = decision.and_then(|decision| writes_so_far(&decision, id.number));
            decisions.insert(name.clone(), writes.into_iter().flatten().collect());
        }
        let write = decisions[&name].get(key).unwrap_or(&Write::Nothing);
        let stage = if let Write::Staged(staged) = write {
            self.find(cursor, staged.stage.clone()).await?
        } else {
            None
        };
        state
            .unlocked(write, stage, cursor.at.millis())
            .map_err(|_| BackupError::Gone)
    }

    /// The value of a system key.
    async fn find(self, cursor: &BackupCursor, key: Bytes) -> Result<Option<Bytes>, BackupError> {
        let view = Arc::clone(&self.0.view.borrow());
        let partition = self.0.hashed(&view, &key).partition;
        let request = HomeRequest::Find { at: cursor.at, key };
        let (mut records, _) = self.gather(cursor, &request, vec![partition]).await?;
        let state = State::of(
            records.pop().map(|(_, record)| record).as_ref(),
            cursor.at.millis(),
        );
        Ok(state.whole().map(|held| held.value))
    }

    /// The newest records in the pages of all members, and the hash up to which they reach.
    async fn gather(
        self,
        cursor: &BackupCursor,
        request: &HomeRequest,
        partitions: Vec<PartitionId>,
    ) -> Result<Merged, BackupError> {
        let node = self.0;
        let time = PAGE_TIME + time_budget(node.timeout, node.collections.record_bytes);
        let pages = self.ask_all(&cursor.members, request, time).await;
        let pages = pages.into_iter().collect::<Result<Vec<_>, _>>()?;
        let NodeContext { quorum, hasher, .. } = *node;
        let view = Arc::clone(&node.view.borrow());
        let need = usize::from(quorum.majority_of_n().max(quorum.n() - quorum.w() + 1));
        for partition in partitions {
            let homes = pages
                .iter()
                .filter(|page| page.floors.contains_key(&partition))
                .count();
            if homes < need.min(view.homes(partition).len()).max(1) {
                return Err(BackupError::TooFew);
            }
        }
        let merged = node
            .env
            .tasks
            .offload(move || merge(&pages, hasher, view.params().partitions));
        merged.await.ok().flatten().ok_or(BackupError::Gone)
    }

    async fn ask_all(
        self,
        members: &[NodeTag],
        request: &HomeRequest,
        time: Duration,
    ) -> Vec<Result<HomePage, BackupError>> {
        let node = self.0;
        let mut encoded = Vec::new();
        encode(request, &mut encoded);
        let encoded = ByteSlice::new(&encoded);
        let ask = async |member: &NodeTag| {
            let page = match node.service.as_ref().filter(|_| *member == node.self_tag) {
                Some(service) => {
                    MomentHome::of(service, &node.env.tasks)
                        .answer(request.clone())
                        .await
                }
                None => {
                    let call = node.call(*member, Lane::Bulk, node.env.clock.monotonic() + time);
                    let asked = call.ask(call::Moment { request: encoded }, |reply| {
                        FrameReader::new(reply.encoded).read_own().ok()
                    });
                    asked.await.ok_or(BackupError::Silent)?
                }
            };
            page.ok_or(BackupError::Gone)
        };
        join_all(members.iter().map(ask)).await
    }
}

impl fmt::Display for BackupCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.after.map_or_default(|after| format!("{after:x}"));
        write!(f, "{:x}.{:x}.{after}", self.at.0, self.group)?;
        self.members
            .iter()
            .try_for_each(|member| write!(f, ".{:x}", member.0))
    }
}

impl FromStr for BackupCursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text
            .splitn(PARTS_MAX, '.')
            .map(|part| u64::from_str_radix(part, 16).ok());
        let mut read = || {
            Some(Self {
                at: HlcTime(parts.next()??),
                group: parts
                    .next()??
                    .try_into()
                    .ok()
                    .filter(|group| *group < GROUPS_MAX)?,
                after: parts.next()?,
                members: parts
                    .by_ref()
                    .map(|tag| tag.map(NodeTag))
                    .collect::<Option<_>>()?,
            })
        };
        let is_ordered = |cursor: &Self| cursor.members.is_sorted_by(|a, b| a < b);
        read().filter(is_ordered).ok_or(())
    }
}

/// How far ahead the moment is at each try: all members must learn of it before their clocks reach it.
const LEADS_MS: [u64; 4] = [50, 250, 1_000, 4_000];
const PAGE_TIME: Duration = Duration::from_secs(5);
const PARTS_MAX: usize = 2_048;
const GROUPS_MAX: u16 = 4_096;
