//! The route `Lease` for scripts and transactions: if they only read, this node runs them on its cached values.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::transaction::Together;
use crate::coordinator::Coordinator;
use crate::coordinator::request::{Action, Request};
use crate::drivers::leases::LocalReads;
use quorate_command::{Commands, MultiKeyCommand, Reply};
use quorate_core::model::{Database, Level};
use quorate_protocol::Route;

impl Coordinator {
    /// Whether commands may run with [`Self::read_together`]: they seem to only read, and their keys are leased. Leases that are
    /// missing are taken now, if they are likely to pay. That takes a round trip, which is waited for only if `may_wait`, and then
    /// clears it.
    pub fn has_leases_for<'f>(
        &'f self,
        commands: &'f [(Database, &MultiKeyCommand)],
        may_wait: &'f mut bool,
    ) -> BoxFuture<'f, bool> {
        Box::pin(async move {
            let multi_keys = || commands.iter().map(|(_, multi_key)| *multi_key);
            let Some(reads) = self.local_reads().filter(|_| {
                multi_keys().all(MultiKeyCommand::seems_to_read)
                    && multi_keys().map(MultiKeyCommand::uses).sum::<usize>() <= KEYS_MAX
                    && !self.is_notifying()
            }) else {
                return false;
            };
            let keys = commands
                .iter()
                .flat_map(|(database, multi_key)| multi_key.ring_keys(*database));
            self.lease_all(reads, &Vec::from_iter(keys), may_wait).await
        })
    }

    /// Executes commands together on cached values. `None`: nothing was done, and they need another route.
    pub fn read_together(&self, commands: Commands) -> BoxFuture<'_, Option<Vec<Reply>>> {
        Box::pin(async move {
            let watched = Vec::new();
            let (mut work, _) = self.work(Together { commands, watched });
            let reads = self.0.local_reads.as_ref()?;
            for runs in 1..=RUNS_MAX {
                let known = work.read_keys().count();
                if let Some(replies) = self.0.transactions.read_leased(&mut work, reads).await {
                    self.count_route(Route::Lease, 1);
                    return Some(replies);
                }
                // A script may have come upon keys that it has not declared.
                let keys = Vec::from_iter(work.read_keys().cloned());
                let has_more = runs < RUNS_MAX && (known + 1..=KEYS_MAX).contains(&keys.len());
                if !has_more || !self.lease_all(reads, &keys, &mut true).await {
                    break;
                }
            }
            None
        })
    }

    /// Returns whether all these keys have cached values now.
    async fn lease_all(&self, reads: &LocalReads, keys: &[Bytes], may_wait: &mut bool) -> bool {
        let could_wait = *may_wait;
        for is_first in [true, false] {
            let Some(unready) = reads.prepare(keys.iter()) else {
                break;
            };
            if unready.coming.is_empty() && unready.to_fetch.is_empty() {
                return true;
            }
            *may_wait = false;
            if !could_wait || unready.to_fetch.len() > FETCHED_MAX {
                break;
            }
            let read = |key| Request {
                key,
                action: Action::Get,
                level: Level::Quorum,
                is_sloppy: false,
            };
            self.run(unready.to_fetch.into_iter().map(read).collect())
                .await;
            if unready.coming.is_empty() {
                return true;
            }
            if !is_first || !reads.await_copies(&unready.coming, true).await {
                break;
            }
        }
        false
    }
}

/// So many keys are looked up in less than a millisecond.
const KEYS_MAX: usize = 1_024;
/// Each run but the last finds keys that are not leased yet, and takes a round trip for them.
const RUNS_MAX: usize = 3;
/// Commands on more large values are better evaluated by their homes.
const FETCHED_MAX: usize = 4;
