//! Finds what a syncing node has already, so that no record is copied twice.

use std::sync::Arc;

use super::buckets::Buckets;
use super::received_pages::Known;
use super::{Progress, SyncTask};
use crate::image::Restart;
use quorate_core::model::{Millis, NodeTag, PartitionId};
use quorate_node::replica::Replica;
use quorate_store::Store;

impl SyncTask {
    /// Sums up what this node has of the partitions that it is about to request from a source. Some may have to wait for that.
    pub(super) async fn prepare(
        &self,
        source: NodeTag,
        partitions: &mut Vec<PartitionId>,
        progress: &mut Progress,
    ) {
        let mut unknown = Vec::new();
        let mut room = KNOWN_KEYS_MAX;
        for &partition in &*partitions {
            let copying = &progress.homes[&partition];
            let image = self.restart.as_ref().filter(|restart| {
                copying.copied.is_empty()
                    && !self.replica.is_complete(partition)
                    && restart.bytes(partition).is_some()
            });
            match copying.at.get(&source) {
                Some(begun) => {
                    room = room.saturating_sub(
                        begun
                            .known
                            .as_ref()
                            .map_or_default(|known| known.states.len()),
                    );
                }
                None if image.is_some()
                    || !copying.copied.is_empty()
                    || self.replica.is_complete(partition) =>
                {
                    unknown.push((partition, image.cloned()));
                }
                None => {}
            }
        }
        if !unknown.is_empty() {
            let mut waiting = Vec::from_iter(unknown.iter().map(|(partition, _)| *partition));
            let replica = Arc::clone(&self.replica);
            let now = self.node.env.clock.wall();
            let found = self
                .node
                .env
                .tasks
                .offload(move || sum_up(&replica, &unknown, room, now))
                .await
                .unwrap_or_default();
            for (partition, known) in waiting.drain(..found.len()).zip(found) {
                if let Some(copying) = progress.homes.get_mut(&partition) {
                    copying.at.entry(source).or_default().known = known;
                }
            }
            partitions.retain(|partition| waiting.binary_search(partition).is_err());
        }
        // Comparisons come first: they need little room in the response, and would be sent again if there were none.
        partitions.sort_by_key(|partition| {
            progress.homes[partition]
                .at
                .get(&source)
                .is_none_or(|at| at.known.is_none())
        });
    }
}

/// A partition, and the image to look at instead of the store.
type Unknown = (PartitionId, Option<Arc<Restart>>);

/// What is known of the first of these partitions, until there is no `room` for more keys.
fn sum_up(
    replica: &Replica,
    unknown: &[Unknown],
    mut room: usize,
    now: Millis,
) -> Vec<Option<Known>> {
    let mut found = Vec::new();
    for of_group in unknown.chunk_by(|a, b| Store::group(a.0) == Store::group(b.0)) {
        if room == 0 {
            break;
        }
        let lists = replica.list(&Vec::from_iter(
            of_group.iter().map(|(partition, _)| *partition),
        ));
        for ((partition, image), list) in of_group.iter().zip(lists) {
            let (bytes, states) = match image {
                Some(image) => image
                    .read(*partition)
                    .map_or_default(|saved| (saved.bytes(), saved.states())),
                None => (
                    list.states.len().saturating_mul(replica.bytes_per_record()),
                    list.states,
                ),
            };
            room = room.saturating_sub(states.len());
            found.push((!states.is_empty()).then(|| Known {
                buckets: Buckets::new(&states, bytes, now),
                states,
                image: image.clone(),
            }));
        }
    }
    found
}

/// For one source, plus one group: less than a megabyte.
const KNOWN_KEYS_MAX: usize = 32 * 1024;
