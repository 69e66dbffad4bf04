//! Commands that are answered at once, without a plan: on the routes `SingleNode` and `Lease`.

use bytes::Bytes;

use super::Executor;
use super::local::{RequestFacts, run_local};
use crate::resp_server::state::levels::level_of;
use crate::resp_server::{Shared, replies};
use quorate_command::{CommandKind, Commands, DataCommand, MultiKeyCommand, Reply, WRONG_TYPE};
use quorate_core::model::{Database, Kind, Level};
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

    /// Whether commands that are executed together may do so on this node's cached values. See [`Self::read_leased`].
    pub(super) async fn has_leases_for(
        &mut self,
        commands: &[(Database, &MultiKeyCommand)],
    ) -> bool {
        let takes_leases = |key: &Bytes| {
            let level = self.session.levels().of(key, &self.config.levels).read;
            matches!(level, Level::Quorum | Level::One)
        };
        self.plan.is_empty()
            && self.local.is_none()
            && !self.is_tracking()
            && commands
                .iter()
                .all(|(_, multi_key)| multi_key.keys.iter().all(takes_leases))
            && self
                .shared
                .coordinator
                .has_leases_for(commands, &mut self.may_await_leases)
                .await
    }

    /// Executes commands together on this node's cached values. `None`: nothing was done.
    pub(super) async fn read_leased(&mut self, commands: Commands) -> Option<Vec<Reply>> {
        self.output.await_room().await;
        let replies = self.shared.coordinator.read_together(commands).await?;
        self.output.hold(replies.iter().map(Reply::memory).sum());
        Some(replies)
    }

    /// Runs a script or a command on several keys, if it only reads and they are leased. Returns whether it did.
    pub(super) async fn run_leased(
        &mut self,
        kind: CommandKind,
        multi_key: &MultiKeyCommand,
    ) -> bool {
        let database = self.session.database();
        if !self.has_leases_for(&[(database, multi_key)]).await {
            return false;
        }
        let replies = self.read_leased(vec![(database, multi_key.clone())]).await;
        let Some(reply) = replies.and_then(|mut replies| replies.pop()) else {
            return false;
        };
        self.count(kind, !matches!(reply, Reply::Error(_)));
        replies::send(&reply, &mut self.output, self.session.protocol()).await;
        self.output.release();
        true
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
