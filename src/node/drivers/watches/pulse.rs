//! Asks the homes that caches rely on whether they are there, and gives up what only silent ones have covered.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::sleep;

use super::Watching;
use crate::state::watches::WeakFollower;
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::call;
use quorate_net::Lane;
use quorate_protocol::{Pulse, SESSION_AT_HOLDER, WatchTable};

impl Watching {
    /// Runs for as long as the tasks of the node run, and sends nothing while no cache follows anything.
    pub(super) async fn keep_pulse(self: Arc<Self>) {
        let watches = self.watches();
        loop {
            self.has_caches.notified().await;
            *lock(&self.pulse) = Pulse::new(watches.now());
            while let Some(homes) = self.homes_of_caches() {
                let now = watches.now();
                let is_due = lock(&self.pulse).begin_round(&homes, now);
                if is_due {
                    homes.into_iter().for_each(|home| self.ask_for_sign(home));
                }
                let has_new_silence = lock(&self.pulse).tick(now);
                if has_new_silence {
                    let is_silent = |home| self.is_silent(home);
                    self.change(|table, ring| {
                        table.on_silence(is_silent, WeakFollower::is_patient, ring);
                    });
                    self.check_feeds();
                }
                let due = lock(&self.pulse).due();
                sleep(due.saturating_sub(watches.now())).await;
            }
        }
    }

    pub(super) fn is_silent(&self, home: NodeTag) -> bool {
        lock(&self.pulse).is_silent(home)
    }

    /// The other members whose notices caches need. `None`: no cache follows anything.
    fn homes_of_caches(&self) -> Option<BTreeSet<NodeTag>> {
        let mut homes = if self.prefix_count() > 0 {
            self.fed_by()
        } else {
            self.watches().table(WatchTable::homes_of_caches)?
        };
        let view = self.node.view.borrow();
        // Nothing counts as covered by a member that cannot be reached.
        homes.retain(|home| *home != self.node.self_tag && view.is_reachable(*home));
        Some(homes)
    }

    fn ask_for_sign(self: &Arc<Self>, home: NodeTag) {
        let asked_at = self.watches().now();
        let deadline = self.node.env.clock.monotonic() + SESSION_AT_HOLDER;
        // On the lane of the notices, so that it overtakes none.
        let call = self.node.call(home, Lane::Foreground, deadline);
        let answered = call.notify(call::Clock);
        let this = Arc::clone(self);
        self.node.env.tasks.spawn(async move {
            if answered.await.is_some() {
                lock(&this.pulse).on_answer(home, asked_at);
            }
        });
    }
}
