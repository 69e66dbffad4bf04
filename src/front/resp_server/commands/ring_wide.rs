//! Commands about the whole ring: databases, the names of keys, publishing messages.

use super::channels;
use super::keys::{self, KeysError};
use crate::command::{KeysQuery, Reply, RingCommand};
use crate::front::resp_server::Shared;
use crate::front::resp_server::executor::Executor;
use crate::front::resp_server::executor::replies::number;
use crate::model::Database;
use crate::node::coordinator::{RequestError, error_text};

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded.
    pub(crate) async fn run_ring(&mut self, command: RingCommand<'_>) -> bool {
        let (shared, database) = (self.shared, self.session.database());
        let reply = match command {
            RingCommand::Keys(query) => return self.keys(&query).await,
            RingCommand::DatabaseSize => {
                let count = shared.coordinator.databases().count(database).await;
                count.map_or_else(|error| Reply::Error(self.retry().error(error)), number)
            }
            RingCommand::Flush { is_all } => flush(is_all, database, shared).await,
            RingCommand::Channels(query) => return self.channels(query).await,
            RingCommand::Publish {
                kind,
                channel,
                message,
            } => {
                let message = self.plan.shared(message);
                channels::publish(kind, channel, message, shared).await
            }
        };
        self.output.release();
        self.send_reply(&reply).await
    }

    /// Answers a query about the keys of the ring. Returns whether it succeeded.
    async fn keys(&mut self, query: &KeysQuery<'_>) -> bool {
        let database = self.session.database();
        let shared = self.shared;
        let mut found = Err(KeysError::Closed);
        let listing = async {
            found = keys::answer(
                query,
                database,
                &shared.coordinator,
                &shared.listings,
                &shared.env,
            )
            .await;
        };
        self.output.unless_over(listing).await;
        if let Err(KeysError::Request(error)) = found {
            return self.reply_error(&self.retry().error(error));
        }
        let is_ok = found.is_ok();
        keys::send(found, &mut self.output, self.session.protocol()).await;
        is_ok
    }
}

async fn flush(is_all: bool, database: Database, shared: &Shared) -> Reply {
    let databases = match is_all {
        true => Database::all().collect(),
        false => vec![database],
    };
    let flushed = shared.coordinator.databases().flush(&databases).await;
    flushed.map_or_else(failure, |()| Reply::Ok)
}

/// The reply to a request that has failed.
pub(super) fn failure(error: RequestError) -> Reply {
    Reply::Error(error_text(error))
}
