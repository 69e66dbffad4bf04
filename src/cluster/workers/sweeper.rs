//! Rolls the store to each new digest epoch: updates the digests and frees expired records.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::sleep;

use quorate_core::model::{Epoch, Millis};
use quorate_core::ring::View;
use quorate_env::{Env, trim_memory};
use quorate_node::context::NodeContext;
use quorate_node::state::handoff::Owed;
use quorate_store::Store;

/// Rolls all groups to each epoch shortly after the epoch has ended, a few groups at a time, for as long as
/// the environment's tasks run. `done` holds the last epoch that all groups have reached.
pub fn sweep(store: Arc<Store>, done: watch::Sender<Epoch>, env: Env) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let ticks = (ROUND.as_millis() / TICK.as_millis()) as u16;
        let batch = usize::from(store.groups().div_ceil(ticks));
        let mut most = 0;
        loop {
            // After a flush, many expiries or a burst of updates, return the freed memory to the operating system.
            let held = store.bytes() + store.update_bytes();
            most = most.max(held);
            if most.saturating_sub(held) >= (held / 8).clamp(TRIM_BYTES_MIN, TRIM_BYTES_MAX) {
                most = held;
                // If there is no thread for it, it is tried again after as much has been freed again.
                let _ended = env.tasks.offload(trim_memory).await;
            }
            let epoch = last_settled(env.clock.wall());
            if epoch == *done.borrow() {
                let settles_at = Epoch(epoch.0 + 1).end().0 + SETTLE_MS;
                let left_ms = settles_at.saturating_sub(env.clock.wall().0).max(1);
                sleep(Duration::from_millis(left_ms).min(Epoch::DURATION)).await;
                continue;
            }
            let mut rested_at = env.clock.monotonic();
            let mut has_freed = false;
            for (number, group) in (0..store.groups()).enumerate() {
                if number % batch == 0
                    && (has_freed || env.clock.monotonic() >= rested_at + WORK_MAX)
                {
                    sleep(TICK).await;
                    rested_at = env.clock.monotonic();
                    has_freed = false;
                }
                has_freed |= store.roll(group, epoch, env.clock.wall()).freed > 0;
            }
            done.send_replace(epoch);
        }
    })
}

/// Makes expired values leave tombstones while some stand-in may hold an older write of their keys, and a while longer.
/// Otherwise that write would come back.
pub fn guard_expiries(
    node: NodeContext,
    store: Arc<Store>,
    mut owed: watch::Receiver<Arc<Owed>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut view = node.view.clone();
        let mut until = Millis(0);
        loop {
            until = if may_miss_stand_in(&view.borrow_and_update())
                || !owed.borrow_and_update().is_empty()
            {
                Millis(u64::MAX)
            } else {
                until.min(node.env.clock.wall().saturating_add(AGREED_WITHIN))
            };
            store.leave_tombstones_until(until);
            tokio::select! {
                        biased;
                        Ok(()) = view.changed() => {}
                        Ok(()) = owed.changed() => {}
                        else => return,
            }
        }
    })
}

/// Whether the ring has stand-ins, and a member is out of reach or partitions are lent.
fn may_miss_stand_in(view: &View) -> bool {
    let partition = view.params().partitions.of(0);
    let mut members = view
        .homes(partition)
        .iter()
        .copied()
        .chain(view.stand_ins(partition));
    !view.loans().is_empty()
        || (view.stand_ins(partition).next().is_some()
            && members.any(|member| !view.is_reachable(member)))
}

/// The last epoch whose writes have had time to reach all replicas.
fn last_settled(now: Millis) -> Epoch {
    Epoch::of(Millis(now.0.saturating_sub(SETTLE_MS))).before()
}

/// Nearly always, a write has reached all reachable homes within this time.
const SETTLE_MS: u64 = 1_500;
/// Within this time, gossip reports the hints of a node that is back, and anti-entropy makes the homes agree.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// One pass over all groups: much shorter than an epoch.
const ROUND: Duration = Duration::from_millis(1_000);
/// The work of one tick, three of 256 groups, is short enough not to delay requests.
const TICK: Duration = Duration::from_millis(10);
/// Groups in which nothing is due need no pause, until they have taken this long together.
const WORK_MAX: Duration = Duration::from_micros(200);
/// A smaller amount is soon in use again.
const TRIM_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Once this many bytes are freed, they are returned to the operating system, however much the store still holds.
const TRIM_BYTES_MAX: u64 = 32 * 1024 * 1024;
