//! The lines of `CLIENT LIST` for the named clients of other nodes. Job queues find their workers in this way.

use std::collections::BTreeSet;
use std::fmt::Write;

use futures_util::StreamExt;

use quorate_command::{ClientFilter, ClientType};
use quorate_core::model::NodeTag;
use quorate_core::resp::integer;
use quorate_core::wire::{NamedClient, SurveyTopic};
use quorate_node::coordinator::Coordinator;
use quorate_node::ring_wide::RingSurvey;

/// Asks the other nodes, and returns the lines of the clients that match.
pub(crate) async fn lines(filter: ClientFilter<'_>, coordinator: &Coordinator) -> String {
    let mut text = String::new();
    let mut wanted = BTreeSet::new();
    if let ClientFilter::Ids(ids) = filter {
        let ids = ids.iter().filter_map(|id| u64::try_from(integer(id)?).ok());
        wanted.extend(ids.filter(|id| *id >= FIRST_ID));
        if wanted.is_empty() {
            return text;
        }
    }
    let mut reports = RingSurvey(coordinator).survey::<Vec<NamedClient>>(SurveyTopic::NamedClients);
    while let Some((node, clients)) = reports.next().await {
        for client in clients.into_iter().flatten() {
            let id = remote_id(node, client.id);
            let is_listed = match filter {
                ClientFilter::All => true,
                ClientFilter::Type(kind) if client.is_subscriber => kind == ClientType::PubSub,
                ClientFilter::Type(kind) => kind == ClientType::Normal,
                ClientFilter::Ids(_) => wanted.contains(&id),
            };
            if is_listed && text.len() < BYTES_MAX {
                // Writing to a String cannot fail.
                let _written = writeln!(text, "id={id} {}", client.fields);
            }
        }
    }
    text
}

/// An ID that no connection of this node has. It stays below 2^53, so that JavaScript reads it exactly.
const fn remote_id(node: NodeTag, id: u64) -> u64 {
    FIRST_ID | ((node.0 % (1 << 24)) << 28) | (id % (1 << 28))
}

const FIRST_ID: u64 = 1 << 52;
const BYTES_MAX: usize = 2 * 1024 * 1024;
