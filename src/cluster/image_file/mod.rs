//! The file format of images, which the write log shares.

pub(crate) mod format;
pub(crate) mod records;

use self::format::Owner;
use crate::membership::Directory;
use quorate_core::model::{NodeTag, Version};
use quorate_core::ring::View;
use quorate_node::replica::Replica;

/// The version up to which each database was flushed, by its number.
pub(crate) fn saved_flushes(replica: &Replica) -> Vec<(u8, Version)> {
    let flushes = replica.flushes.all();
    let numbered = flushes
        .iter()
        .filter_map(|(database, up_to)| Some((u8::try_from(database.number()).ok()?, up_to)));
    numbered.collect()
}

/// Whose files those of this node are.
pub(crate) fn owner(node: NodeTag, view: &View, directory: &dyn Directory) -> Owner {
    let keeper = directory.keeper();
    Owner {
        cluster: view.params().cluster.clone(),
        partitions: view.params().partitions.count(),
        node,
        ring: keeper
            .as_ref()
            .and_then(|keeper| keeper.record())
            .map_or_default(|record| record.ring),
        disk: keeper.map_or_default(|keeper| keeper.disk_id()),
    }
}
