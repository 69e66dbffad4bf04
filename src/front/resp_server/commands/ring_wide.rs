//! Commands about the whole ring: databases, the names of keys, publishing messages.

use bytes::Bytes;

use super::keys::{self, KeysError};
use super::{export, info};
use crate::resp_server::Shared;
use crate::resp_server::plan::Plan;
use crate::resp_server::replies::number;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::session::Session;
use quorate_command::{KeysQuery, Reply, RingCommand};
use quorate_core::model::{ChannelKind, Database, Published};
use quorate_node::coordinator::error_text;
use quorate_node::ring_wide::answer_channel_query;

/// Runs a command and replies to it. Returns whether it succeeded.
pub(crate) async fn run(
    command: RingCommand<'_>,
    session: &Session,
    plan: &Plan,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    let database = session.database();
    let reply = match command {
        RingCommand::Keys(query) => return list_keys(&query, database, shared, out).await,
        RingCommand::Export { cursor, pattern } => {
            return Box::pin(export::send_page(cursor, pattern, session, shared, out)).await;
        }
        RingCommand::Backup { cursor, pattern } => {
            return Box::pin(super::backup::send_page(
                cursor, pattern, session, shared, out,
            ))
            .await;
        }
        RingCommand::TransferFacts => {
            Reply::Bulk(Box::pin(info::text_for_transfers(shared)).await.into())
        }
        RingCommand::DatabaseSize => {
            let count = shared.gateway.databases.count(database).await;
            count.map_or_else(|error| Reply::Error(out.retry.error(error)), number)
        }
        RingCommand::Flush { is_all } => flush(is_all, database, shared).await,
        RingCommand::Channels(query) => {
            let answer = answer_channel_query(shared.coordinator.broadcast(), query);
            let mut reply = Reply::error("ERR the connection was closed");
            out.output.unless_over(async { reply = answer.await }).await;
            return out.send(&reply).await;
        }
        RingCommand::Publish {
            kind,
            channel,
            message,
        } => publish(kind, channel, plan.shared(message), shared).await,
    };
    out.output.release();
    out.send(&reply).await
}

/// Answers a query about the keys of the ring. Returns whether it succeeded.
async fn list_keys(
    query: &KeysQuery<'_>,
    database: Database,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    let mut found = Err(KeysError::Closed);
    let listing = async {
        found = Box::pin(keys::answer(
            query,
            database,
            &shared.coordinator,
            &shared.listings,
            &shared.env,
        ))
        .await;
    };
    out.output.unless_over(listing).await;
    if let Err(KeysError::Request(error)) = found {
        return out.error(&out.retry.error(error));
    }
    let is_ok = found.is_ok();
    keys::send(found, out.output, out.protocol).await;
    is_ok
}

async fn flush(is_all: bool, database: Database, shared: &Shared) -> Reply {
    let databases = match is_all {
        true => Database::all().collect(),
        false => vec![database],
    };
    let flushed = shared.gateway.databases.flush(&databases).await;
    if let (Ok(()), Some(watching)) = (flushed, shared.gateway.followers.watching()) {
        shared.clients.invalidate_all(watching.report_flush().await);
    }
    flushed.map_or_else(|error| Reply::Error(error_text(error)), |()| Reply::Ok)
}

/// Delivers a message to the subscribers of all nodes.
async fn publish(kind: ChannelKind, channel: &[u8], message: Bytes, shared: &Shared) -> Reply {
    let message = [Published {
        kind,
        channel: Bytes::copy_from_slice(channel),
        text: message,
    }];
    number(shared.coordinator.broadcast().deliver(&message).await[0])
}
