//! Commands about the whole ring: databases, the names of keys, publishing messages.

use bytes::Bytes;

use super::executor::Executor;

use super::{Shared, channels, keys};
use crate::command::{KeysQuery, Reply, RingCommand};
use crate::model::{Database, Level};
use crate::node::coordinator::{Action, Outcome, Request, error_text};

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded.
    pub(super) async fn run_ring(&mut self, command: RingCommand<'_>) -> bool {
        let (shared, database) = (self.shared, self.session.database());
        let replied = match command {
            RingCommand::Keys(query) => return self.keys(&query).await,
            RingCommand::DatabaseSize => {
                let count = shared.coordinator.count(database).await;
                count.map(number).map_err(error_text)
            }
            RingCommand::Flush { is_all } => flush(is_all, database, shared).await,
            RingCommand::Channels(query) => return self.channels(query).await,
            RingCommand::Publish {
                kind,
                channel,
                message,
            } => {
                let message = self.plan.shared(message);
                channels::publish((kind, channel), message, shared).await
            }
        };
        self.output.release();
        self.send_reply(&replied.unwrap_or_else(Reply::Error)).await
    }

    /// Answers a query about the keys of the ring. Returns whether it succeeded.
    async fn keys(&mut self, query: &KeysQuery<'_>) -> bool {
        let database = self.session.database();
        let shared = self.shared;
        let mut found = Err(String::new());
        let looking = async {
            let of = (&shared.coordinator, &shared.listings);
            found = keys::answer(query, database, of, &shared.env).await;
        };
        self.output.unless_over(looking).await;
        let is_ok = found.is_ok();
        keys::send(found, &mut self.output, self.session.protocol()).await;
        is_ok
    }
}

async fn flush(is_all: bool, database: Database, shared: &Shared) -> Result<Reply, String> {
    let databases = match is_all {
        true => Database::all().collect(),
        false => vec![database],
    };
    let flushed = shared.coordinator.flush(&databases).await;
    flushed.map(|()| Reply::Ok).map_err(error_text)
}

/// Runs one update.
pub(super) async fn ask(key: Bytes, action: Action, shared: &Shared) -> Result<Reply, String> {
    let request = Request {
        key,
        action,
        level: Level::Quorum,
        is_sloppy: false,
    };
    let ran = shared.coordinator.run(vec![request]).await;
    match ran.outcomes.into_iter().next() {
        Some(Outcome::Updated(Reply::Error(text))) => Err(text),
        Some(Outcome::Updated(reply)) => Ok(reply),
        Some(Outcome::Failed(error)) => Err(error_text(error)),
        // One request has one outcome, and this one is an update.
        _ => Err("ERR no answer".to_owned()),
    }
}

pub(super) fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
