//! Publishes the state of this node, and applies what others publish: hints, flushes, versions and ring-wide settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::versions::PeerVersions;
use quorate_cluster::membership::Load;
use quorate_cluster::status::{Mismatch, NodeStatus};
use quorate_core::model::{NodeId, lock};
use quorate_core::ring::{Member, MemberState, Role};
use quorate_env::until_tick;
use quorate_node::state::handoff::Owed;
use quorate_node::state::pubsub::KeyEvent;

/// Runs for as long as the environment's tasks run.
pub(super) async fn publish(status: NodeStatus, owed: watch::Sender<Arc<Owed>>) {
    let own = status.self_id.tag();
    let directory = &status.membership;
    // In a ring that never changes, no node is upgraded either.
    let is_remembered = directory.keeper().is_some();
    let is_first_start = directory.is_first_start() || !is_remembered;
    let mut versions = PeerVersions::open(own, &*status.env.disk, is_first_start);
    if is_remembered {
        status
            .env
            .tasks
            .spawn_named("the writer of versions", versions.store(&status.env));
        status.env.tasks.spawn_named(
            "the writer of the policy",
            Arc::clone(&status.policy).store(),
        );
    }
    let mut ring = directory.view();
    let mut changes = directory.changes();
    let mut mismatches = Vec::new();
    loop {
        changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        let policy_changed = status.policy.changed();
        let is_failing = status.replica.cannot_save();
        publish_load(&status);
        let view = Arc::clone(&ring.borrow_and_update());
        status.replica.versions.follow_ring(&ring);
        let loads = directory.loads();
        loads
            .values()
            .for_each(|load| status.follow_flushes(&load.flushes));
        follow_policy(&status, &loads);
        follow_limits(&status, &loads);
        follow_disks(&status, &loads);
        follow_settings(&status, &loads, &mut mismatches);
        // A proxy gets these from the members.
        if directory.attachment().is_none() {
            let published = loads.iter().map(|(id, load)| (id.tag(), load.wire_version));
            status
                .replica
                .versions
                .set_oldest_peer(versions.on_gossip(&view, published));
            let place = view
                .members()
                .iter()
                .filter(|member| member.tag < own)
                .count();
            status
                .env
                .tasks
                .watchdog()
                .set_place(place, view.members().len() + lock(&status.proxies).len());
        }
        let now = owed_by(&status, &loads);
        owed.send_if_modified(|before| {
            let has_changed = **before != now;
            if has_changed {
                *before = Arc::new(now);
            }
            has_changed
        });
        tokio::select! {
            biased;
            // Readers must soon know which home nodes miss writes.
            () = status.handoff.changed() => {}
            // A node that has joined or restarted may have another version.
            Ok(()) = ring.changed() => {}
            () = policy_changed => {}
            () = status.restart.log.until_failing(!is_failing) => {}
            () = status.replica.survey.addresses_changed.notified() => {}
            () = publish_until_news(&status, changes.as_ref()) => {}
        }
    }
}

fn follow_policy(status: &NodeStatus, loads: &BTreeMap<NodeId, Load>) {
    let policy = &status.policy;
    let view = status.coordinator.view();
    let mut of_peers = 0;
    for (id, load) in loads {
        policy.merge(&load.details.overrides);
        if view.is_reachable(id.tag()) {
            of_peers |= load.key_events;
        }
    }
    policy.follow_events(of_peers);
    // Also of those that are down: their keys must not be evicted meanwhile.
    let members = view
        .members()
        .iter()
        .filter(|member| member.role == Role::Member && member.id != status.self_id);
    let rules = members.filter_map(|member| loads.get(&member.id)?.details.cache_rules.clone());
    policy.follow_rules(rules.collect());
    let events = status.coordinator.broadcast().channels.key_events();
    status
        .store
        .set_names_wanted(events.wants(KeyEvent::Evicted));
}

/// Follows how large the other members let collections be, and which of them are nearly full.
fn follow_limits(status: &NodeStatus, loads: &BTreeMap<NodeId, Load>) {
    let node = status.coordinator.node();
    let view = status.coordinator.view();
    let is_member = |tag| {
        view.member(tag)
            .is_some_and(|member| member.role == Role::Member)
    };
    let mut sizes = Vec::new();
    let mut full = Vec::new();
    for (id, load) in loads
        .iter()
        .filter(|(id, _)| id.tag() != node.self_tag && is_member(id.tag()))
    {
        sizes.extend(load.details.collections);
        full.extend((load.details.is_nearly_full && view.is_reachable(id.tag())).then(|| id.tag()));
    }
    node.collections.follow(&sizes, is_member(node.self_tag));
    node.full_homes
        .on_gossip(&full, status.env.clock.monotonic());
}

/// Follows which members cannot save their kept keys.
fn follow_disks(status: &NodeStatus, loads: &BTreeMap<NodeId, Load>) {
    let view = status.coordinator.view();
    let failing = loads.iter().filter(|(id, load)| {
        **id != status.self_id && load.details.cannot_save && view.is_reachable(id.tag())
    });
    let failing = failing.map(|(id, load)| {
        (
            id.tag(),
            load.details.cache_rules.clone().unwrap_or_default(),
        )
    });
    let own = status
        .replica
        .cannot_save()
        .then(|| (status.self_id.tag(), status.store.unsaved.rules()));
    status
        .coordinator
        .node()
        .full_homes
        .set_unsaved(failing.chain(own).collect());
}

/// The hints of this node, and those that others publish.
fn owed_by(status: &NodeStatus, loads: &BTreeMap<NodeId, Load>) -> Owed {
    let own = status.self_id.tag();
    let homes = status.handoff.summaries().into_keys();
    let mut held: Vec<_> = homes.map(|home| (own, home)).collect();

    for (id, load) in loads {
        held.extend(load.hints_for.iter().map(|&home| (id.tag(), home)));
    }
    // A member that is down may have hints of any age, and a log that fails lacks the latest deletes.
    let is_away = |member: &Member| {
        member.role == Role::Member && member.state != MemberState::Left && !member.reachable
    };
    let has_unknown_copies = status.store.unsaved.logs_clients()
        && (status.coordinator.view().members().iter().any(is_away)
            || status.replica.cannot_save()
            || loads.iter().any(|(id, load)| {
                load.details.cannot_save && status.coordinator.view().is_reachable(id.tag())
            }));
    Owed::new(held).with_unknown_copies(has_unknown_copies)
}

fn publish_load(status: &NodeStatus) {
    status.membership.publish_load(status.load());
    status.note_change();
}

/// Keeps publishing this node's load until that of another node has changed.
async fn publish_until_news(status: &NodeStatus, changes: Option<&watch::Receiver<()>>) {
    let Some(changes) = changes else {
        return sleep(PUBLISH_INTERVAL).await;
    };
    for _ in 0..UNCHANGED_INTERVALS_MAX {
        let tick = |period| sleep(until_tick(&*status.env.clock, period));
        if status.membership.attachment().is_some() {
            // A proxy tells the members of itself only when it checks in.
            let mut changes = changes.clone();
            tokio::select! {
                biased;
                () = tick(2 * PUBLISH_INTERVAL) => {}
                _ = changes.changed() => tick(PUBLISH_INTERVAL).await,
            }
        } else {
            tick(PUBLISH_INTERVAL).await;
        }
        if changes.has_changed().unwrap_or(true) {
            return;
        }
        publish_load(status);
    }
}

/// Logs each setting once that differs from those of the members, and holds back the rules that not all of them have.
fn follow_settings(
    status: &NodeStatus,
    loads: &BTreeMap<NodeId, Load>,
    logged: &mut Vec<Mismatch>,
) {
    let found = status.mismatches(loads);
    for mismatch in found.iter().filter(|mismatch| !logged.contains(mismatch)) {
        warn!("{mismatch}: give all nodes the same value");
    }
    *logged = found;
    let view = status.coordinator.view();
    let of_members = view
        .members()
        .iter()
        .filter_map(|member| loads.get(&member.id)?.details.conflict_rules.as_deref());
    status.coordinator.merging().compare_rules(
        &of_members
            .chain(status.proxy_rules().iter().map(Vec::as_slice))
            .collect::<Vec<_>>(),
    );
}

/// About two gossip rounds: the information that others have about this node is about as old
/// anyway.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// A flush that was refused because of its clock is tried again after so many intervals.
const UNCHANGED_INTERVALS_MAX: u32 = 20;
