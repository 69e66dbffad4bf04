//! A member's part in a backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use quorate_command::Pattern;
use quorate_core::model::{CacheRules, Database, HlcTime, PartitionId, Version, lock};
use quorate_env::Tasks;
use quorate_node::replica::OpenMoment;
use quorate_node::service::ReplicaService;
use quorate_store::{MomentPage, Store};

/// What a member is asked for.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[expect(missing_docs, reason = "see `BackupCursor`")]
pub enum HomeRequest {
    Begin {
        at: HlcTime,
        ring: u64,
    },
    Page {
        at: HlcTime,
        group: u16,
        after: Option<u64>,
        pattern: Bytes,
    },
    Find {
        at: HlcTime,
        key: Bytes,
    },
    End {
        at: HlcTime,
    },
}

/// What a member held at a moment.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct HomePage {
    pub(super) records: Bytes,
    pub(super) next: Option<u64>,
    /// The partitions that it held completely, each with its eviction floor.
    pub(super) floors: BTreeMap<PartitionId, Version>,
    pub(super) rules: CacheRules,
}

/// Answers the requests for backups.
#[derive(Debug, Clone)]
pub struct MomentHome {
    service: Arc<ReplicaService>,
    tasks: Tasks,
}

impl MomentHome {
    /// That of a member.
    #[must_use]
    pub fn of(service: &Arc<ReplicaService>, tasks: &Tasks) -> Self {
        Self {
            service: Arc::clone(service),
            tasks: tasks.clone(),
        }
    }

    /// `None`: the moment cannot be had here.
    pub fn answer(self, request: HomeRequest) -> BoxFuture<'static, Option<HomePage>> {
        Box::pin(async move {
            if let HomeRequest::Begin { at, ring } = request {
                return self.begin(at, ring).then(HomePage::default);
            }
            if let HomeRequest::Page { at, .. } = request {
                let replica = &self.service.replica;
                lock(&replica.moments).get(&at)?;
                replica
                    .pins
                    .await_votes_until(at)
                    .await
                    .is_empty()
                    .then_some(())?;
            }
            self.tasks
                .clone()
                .offload(move || self.read(&request))
                .await
                .ok()?
        })
    }

    fn begin(&self, at: HlcTime, ring: u64) -> bool {
        let ReplicaService {
            replica,
            clock,
            view,
            ..
        } = &*self.service;
        let room = usize::try_from(replica.memory().bytes().unwrap_or(u64::MAX) / ROOM_PART)
            .unwrap_or(usize::MAX);
        if !replica.shared_store().moments.begin(at, room) {
            return false;
        }
        let all = view.borrow().params().partitions.all();
        let complete = all.filter(|partition| replica.is_complete(*partition));
        let complete = complete
            .map(|partition| (partition, replica.begun(partition)))
            .collect();
        lock(&replica.moments).insert(
            at,
            OpenMoment {
                ring: Some(ring),
                complete,
                is_used: true,
            },
        );
        // Last, because only from now on is each later version noticed.
        let is_begun = view.borrow().version() == ring && replica.newest_time(clock.wall()) <= at;
        if is_begun {
            self.tasks.spawn(self.clone().end_when_idle(at));
        } else {
            self.end(at);
        }
        is_begun
    }

    async fn end_when_idle(self, at: HlcTime) {
        let moments = &self.service.replica.moments;
        while lock(moments)
            .get_mut(&at)
            .is_some_and(|open| std::mem::take(&mut open.is_used))
        {
            sleep(IDLE_MAX).await;
        }
        self.end(at);
    }

    fn end(&self, at: HlcTime) {
        let replica = &self.service.replica;
        replica.shared_store().moments.end(at);
        lock(&replica.moments).remove(&at);
    }

    fn read(&self, request: &HomeRequest) -> Option<HomePage> {
        let store = self.service.replica.shared_store();
        match request {
            HomeRequest::Begin { .. } => None,
            HomeRequest::End { at } => {
                self.end(*at);
                Some(HomePage::default())
            }
            HomeRequest::Page {
                at,
                group,
                after,
                pattern,
            } => {
                let pattern = Pattern::new(pattern).ok()?;
                let is_wanted = |key: &[u8]| {
                    let (database, name) = Database::split(key);
                    !database.is_hidden() && pattern.matches(name)
                };
                (*group < store.groups()).then_some(())?;
                self.page(*at, *group, || {
                    store.page_at(*at, *group, *after, PAGE_BYTES, is_wanted)
                })
            }
            HomeRequest::Find { at, key } => {
                self.page(*at, store.group_of_key(key), || store.record_at(*at, key))
            }
        }
    }

    fn page(
        &self,
        at: HlcTime,
        group: u16,
        read: impl FnOnce() -> Option<MomentPage>,
    ) -> Option<HomePage> {
        let ReplicaService {
            replica,
            clock,
            view,
            ..
        } = &*self.service;
        let mut moments = lock(&replica.moments);
        let open = moments.get_mut(&at)?;
        // Other homes may have taken writes before the moment.
        if open
            .ring
            .is_some_and(|ring| ring != view.borrow().version())
        {
            return None;
        }
        (open.ring, open.is_used) = (None, true);
        let complete = Store::partitions_of(group)
            .filter_map(|partition| Some((partition, *open.complete.get(&partition)?)));
        let mut complete = Vec::from_iter(complete);
        drop(moments);
        // Whatever follows a write that is acknowledged from now on comes after the moment.
        replica
            .clock
            .note(HlcTime(at.0.saturating_add(1)), clock.wall());
        let MomentPage { records, next } = read()?;
        complete.retain(|(partition, begun)| {
            replica.is_complete(*partition) && replica.begun(*partition) == *begun
        });
        let floors = complete
            .into_iter()
            .map(|(partition, _)| (partition, replica.eviction_floor(partition)));
        Some(HomePage {
            records: records.into(),
            next,
            floors: floors.collect(),
            rules: replica.cache_rules(),
        })
    }
}

/// Replaced records may take this part of the memory limit.
const ROOM_PART: u64 = 4;
const PAGE_BYTES: usize = 512 * 1024;
/// A moment ends between one and two such times after its last request.
const IDLE_MAX: Duration = Duration::from_mins(2);
