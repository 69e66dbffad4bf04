//! Asks the members about their logs, and counts how many copies of a client's writes they have saved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::Restart;
use crate::epoch::permits::ask_for_census;
use quorate_core::model::{HlcTime, NodeTag};
use quorate_core::ring::View;
use quorate_core::wire::Operation;
use quorate_node::context::NodeContext;
use quorate_protocol::cut::LOG_SINCE;
use quorate_protocol::cut::LogReport;

/// The writes of one client, until they are on disk.
#[derive(Debug)]
pub struct SavedCopies {
    /// The keys that were written, as far as they are known.
    keys: Vec<Bytes>,
    /// How many copies each write had before its reply.
    acknowledged: usize,
    /// The time that each member had reached after the writes.
    wanted: BTreeMap<NodeTag, HlcTime>,
    saved: BTreeSet<NodeTag>,
}

impl SavedCopies {
    /// No copy is known to be saved yet.
    #[must_use]
    pub const fn new(keys: Vec<Bytes>, acknowledged: usize) -> Self {
        Self {
            keys,
            acknowledged,
            wanted: BTreeMap::new(),
            saved: BTreeSet::new(),
        }
    }

    /// Asks the members once, after a pause unless it is the first time. Returns how many copies of each write are saved.
    pub fn count<'a>(
        &'a mut self,
        node: &'a NodeContext,
        own: &'a Restart,
    ) -> BoxFuture<'a, usize> {
        Box::pin(async move {
            if !self.wanted.is_empty() {
                sleep(INTERVAL).await;
            }
            let view = Arc::clone(&node.view.borrow());
            for (member, report) in log_reports(node, own, &view).await {
                let wanted = *self.wanted.entry(member).or_insert(report.now);
                if report.saved.is_some_and(|(until, rules)| {
                    until >= wanted && self.keys.iter().all(|key| rules.keeps(key))
                }) {
                    self.saved.insert(member);
                }
            }
            // Also if nobody has replied.
            self.wanted
                .entry(node.self_tag)
                .or_insert(HlcTime(u64::MAX));
            let lacking = holders(&view)
                .filter(|member| !self.saved.contains(member))
                .count();
            self.acknowledged.saturating_sub(lacking)
        })
    }
}

/// The reports of the members that hold data, as far as they reply.
pub(crate) async fn log_reports(
    node: &NodeContext,
    own: &Restart,
    view: &View,
) -> BTreeMap<NodeTag, LogReport> {
    // For 0.4.0; goes in 0.6.0.
    let is_known = node.versions.all_know(LOG_SINCE);
    let peers = holders(view)
        .filter(|member| is_known && *member != node.self_tag && view.is_reachable(*member));
    let mut reports = ask_for_census(
        node,
        &Operation::LogCensus,
        &Vec::from_iter(peers),
        WAIT_MAX,
    )
    .await;
    reports.extend(own.log_report().map(|report| (node.self_tag, report)));
    reports
}

/// The members that are the home of a partition.
pub(crate) fn holders(view: &View) -> impl Iterator<Item = NodeTag> {
    let members = view.members().iter().map(|member| member.tag);
    members.filter(|member| view.homes_held(*member) > 0)
}

const INTERVAL: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(1);
