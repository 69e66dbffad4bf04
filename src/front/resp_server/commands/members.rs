//! The part of `QUORATE INFO` from which an import or a comparison sees whether the ring may have lost keys meanwhile.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use futures_util::StreamExt;

use crate::resp_server::Shared;
use quorate_core::model::Database;
use quorate_core::ring::View;
use quorate_core::wire::{FrameReader, SurveyTopic};
use quorate_node::drivers::pubsub::Respondents;
use quorate_node::replica::survey::Holding;
use quorate_node::ring_wide::RingSurvey;

/// One line for each member with data, and one for each database that was ever flushed.
pub(super) async fn text(shared: &Shared) -> String {
    let node = shared.coordinator.node();
    let mut holdings = BTreeMap::new();
    holdings.insert(node.self_tag, shared.own_holding());
    let mut reports =
        RingSurvey(&shared.coordinator).encoded_survey(Respondents::Others, SurveyTopic::Evictions);
    while let Some((member, report)) = reports.next().await {
        holdings.extend(decoded(&report).map(|holding| (member, holding)));
    }
    let view = shared.coordinator.view();
    let evicted = holdings.values().map(|holding| holding.evicted);
    let mut lines = vec![
        format!("ring_evicted_keys:{}", evicted.fold(0, u64::saturating_add)),
        format!("copies_written:{}", copies_written(shared, &view)),
    ];
    let members = view.members().iter().map(|member| member.tag);
    for member in members.filter(|member| view.homes_held(*member) > 0) {
        let state = holdings.get(&member).map_or_else(
            || "silent".to_owned(),
            |holding| {
                let is_complete = u8::from(holding.is_complete);
                format!("{},{},{is_complete}", holding.start, holding.evicted)
            },
        );
        lines.push(format!("holder_{}:{state}", member.0));
    }
    lines.extend(
        shared
            .facts
            .last_loss()
            .map(|at| format!("last_loss_ms:{}", at.0)),
    );
    let flushes = node.flushes.all();
    for database in Database::all().filter(|database| !database.is_hidden()) {
        let time = flushes.of(database).hlc.0;
        lines.extend((time > 0).then(|| format!("flushed_{}:{time}", database.number())));
    }
    lines.iter().fold(String::new(), |mut text, line| {
        write!(text, "{line}\r\n").expect("a string grows");
        text
    })
}

impl Shared {
    pub(super) fn own_holding(&self) -> Holding {
        let node = self.coordinator.node();
        let view = self.coordinator.view();
        let partitions = view.params().partitions.all();
        let mut own =
            partitions.filter(|partition| view.writers(*partition).contains(&node.self_tag));
        Holding {
            evicted: self.facts.evictions().evicted,
            start: node.writer.0,
            is_complete: node
                .replica()
                .is_some_and(|replica| own.all(|partition| replica.is_complete(partition))),
        }
    }
}

/// On how many members an acknowledged write is at least.
fn copies_written(shared: &Shared, view: &View) -> usize {
    let members = view.members().iter();
    let with_data = members.filter(|member| view.homes_held(member.tag) > 0);
    usize::from(shared.coordinator.node().quorum.w()).min(with_data.count())
}

fn decoded(report: &[u8]) -> Option<Holding> {
    let mut reader = FrameReader::new(report);
    let evicted = reader.read_own().ok()?;
    let (start, is_complete) = reader.read_own().ok()?;
    Some(Holding {
        evicted,
        start,
        is_complete,
    })
}
