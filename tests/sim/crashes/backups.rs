//! A backup is taken while clients write and members fail. It holds one moment, or is refused.

use bytes::Bytes;
use quorate::cluster::backup::Backup;
use quorate::model::Collection;
use tokio::time::timeout;

use super::work::{BALANCE, Work};
use crate::deployed::{Deployed, SECOND};

pub(super) async fn check_one(ring: &Deployed, work: &Work<'_>) -> Result<(), String> {
    work.pause(3_000).await;
    let node = work.below(ring.spare);
    let Ok(Some((totals, lead))) =
        timeout(20 * SECOND, Box::pin(read_totals(ring, work, node))).await
    else {
        return Ok(());
    };
    work.backups.update(|count| count + 1);
    let before = work.totals.get();
    if totals == before && lead >= 0 {
        return Ok(());
    }
    Err(format!(
        "the sum and the tokens were {before:?}, but a backup through n{node} has {totals:?}, and a lead of {lead}"
    ))
}

/// Also returns how far the earlier counter of the pipelines is ahead. `None`: there is no backup.
async fn read_totals(ring: &Deployed, work: &Work<'_>, node: usize) -> Option<((i64, i64), i64)> {
    // Later, a crash may have split a transaction.
    work.is_running.get().then_some(())?;
    let coordinator = ring.cluster().status(node)?.coordinator.clone();
    let mut cursor = None;
    let mut totals = (0, 0);
    let mut lead = 0;
    loop {
        let page = Backup(coordinator.node())
            .page(cursor, Bytes::from("*"))
            .await
            .ok()?;
        for (key, held) in page.entries {
            let number = || str::from_utf8(&held.value).unwrap().parse::<i64>().unwrap();
            if key.starts_with(b"a") {
                totals.0 += number() - BALANCE;
            } else if key == "early" {
                lead += number();
            } else if key == "late" {
                lead -= number();
            } else if key == "left" || key == "right" {
                totals.1 +=
                    i64::try_from(Collection::decode(held.kind, &held.value).unwrap().count())
                        .unwrap();
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            return Some((totals, lead));
        }
        work.pause(100).await;
    }
}
