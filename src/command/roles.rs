//! Refuses a change that adds more than a full home admits.

use super::{Context, Reply, State};
use quorate_core::model::WriteRole;

impl State {
    /// Makes a change, unless that adds more than the homes admit for its `role`.
    pub fn within_headroom(
        &mut self,
        context: Context<'_>,
        role: impl FnOnce() -> Option<WriteRole>,
        change: impl FnOnce(&mut Self) -> Reply,
    ) -> Reply {
        let headroom = context.bounds.headroom;
        let Some(role) = headroom.is_limited().then(role).flatten() else {
            return change(self);
        };
        let before = self.clone();
        let reply = change(self);
        if headroom.admits(role, self.footprint().saturating_sub(before.footprint())) {
            return reply;
        }
        *self = before;
        Reply::no_room(headroom)
    }
}
