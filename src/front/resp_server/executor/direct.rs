//! Commands that are answered at once, without a plan: on the routes `SingleNode` and `Lease`.

use super::Executor;
use super::local::{RequestFacts, run_local};
use crate::resp_server::state::levels::level_of;
use crate::resp_server::{Shared, replies};
use quorate_command::{CommandKind, DataCommand, WRONG_TYPE};
use quorate_core::model::{Kind, Level};
use quorate_protocol::{RequestKind, Route};

impl Executor<'_> {
    /// Runs a short command directly if it needs no other node. Returns whether it did.
    #[inline(always)]
    pub(super) fn run_here(
        &mut self,
        kind: CommandKind,
        command: &DataCommand<'_>,
        request: RequestFacts,
    ) -> bool {
        if !self.plan.is_empty() || self.has_unfollowed() {
            return false;
        }
        let is_alone = self.local.is_some();
        let (request_kind, level) = match *command {
            DataCommand::Get { key } if !is_alone => (
                RequestKind::Read,
                self.session.levels().of(key, &self.config.levels).read,
            ),
            // On a single node, the kind and the level make no difference.
            _ => (RequestKind::Update, Level::Quorum),
        };
        let Some(route) = self
            .shared
            .coordinator
            .direct_route(request_kind, level, is_alone)
        else {
            return false;
        };
        let ran = match (route, command) {
            (Route::Lease, DataCommand::Get { key }) => {
                self.get_leased(key, level).then_some((true, level))
            }
            _ => self.run_alone(command, request),
        };
        let Some((is_ok, level)) = ran else {
            return false;
        };
        self.shared.stats.count(kind, is_ok);
        self.tally.add(kind, Some(level));
        self.metering.on_direct(route);
        true
    }

    /// Runs a command on the store of a node that is alone. Returns whether it succeeded, and its level. `None`: it must be planned.
    #[inline(always)]
    fn run_alone(
        &mut self,
        command: &DataCommand<'_>,
        request: RequestFacts,
    ) -> Option<(bool, Level)> {
        let local = self.local.as_ref()?;
        let mut reply = self.output.encoder(self.session.protocol());
        let is_ok = run_local(
            local,
            command,
            request,
            local.now(),
            &self.shared.stats,
            &mut reply,
        )?;
        Some((is_ok, level_of(command, self.session.levels().shown())))
    }

    /// Prefetches records for the requests at the beginning of `rest`, unless a plan is being built for other nodes: a
    /// batch prefetches for itself.
    #[inline]
    pub(crate) fn prefetch(&mut self, rest: &[u8]) {
        let replica = self.shared.coordinator.node().replica();
        self.prefetched.advance(
            replica.filter(|_| self.local.is_some() || self.plan.is_empty()),
            rest,
        );
    }

    /// Answers a `GET` if this node has a lease on the key. Returns whether it did.
    fn get_leased(&mut self, key: &[u8], level: Level) -> bool {
        let Shared {
            coordinator, stats, ..
        } = self.shared;
        let key = self.session.database().key(key);
        let mut reply = self.output.encoder(self.session.protocol());
        let answered = coordinator.read_local(&key, level, self.now, |value| {
            replies::count_read(stats, value.is_some());
            match value {
                Some((value, Kind::String)) => reply.bulk(value),
                Some(_) => reply.error(WRONG_TYPE),
                None => reply.null(),
            }
        });
        answered.is_some()
    }
}
