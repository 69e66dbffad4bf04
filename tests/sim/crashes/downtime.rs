//! A stop ages neither transactions nor hints nor images, however long it lasts.

use std::cell::Cell;
use std::ops::Range;

use futures_util::future::{join, join_all};
use quorate::cluster::change::requests::RingRequest;
use tokio::time::sleep;

use super::LOGGED;
use super::cases::{crash, start};
use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND};

fn stop(ring: &Deployed, nodes: Range<usize>) {
    nodes.for_each(|node| ring.cluster_mut().kill(node));
}

fn set_hours(ring: &Deployed, hours: i64) {
    for node in &ring.cluster().nodes {
        node.clock.set_offset(hours * 3_600_000);
    }
}

/// Regression test: acknowledged transactions were undone or half applied, because their decisions had expired.
#[test]
fn transactions_are_whole_after_a_long_stop() {
    for (seed, is_cut) in [(0, false), (1, true), (2, true)] {
        with_ring(seed, 3, LOGGED, async move |ring| {
            let is_running = Cell::new(true);
            let clients = (0..6).map(async |client| {
                let commands = format!("MULTI;INCR a{client};INCR b{client};EXEC");
                let mut count = 0;
                while is_running.get()
                    && !ring.send(ring.proxies[0], &commands).await.starts_with('-')
                {
                    count += 1;
                }
                count
            });
            let faults = async {
                sleep(SECOND / 2).await;
                is_running.set(false);
                if is_cut {
                    crate::decisions::split(&ring.cluster(), &[0], true);
                    crate::decisions::split(&ring.cluster(), &[1], true);
                    sleep(SECOND / 10).await;
                }
                stop(&ring, 0..ring.spare);
            };
            let (counts, ()) = Box::pin(join(join_all(clients), faults)).await;
            crate::decisions::split(&ring.cluster(), &[0], false);
            crate::decisions::split(&ring.cluster(), &[1], false);
            set_hours(&ring, 2);
            start(&ring, 0..ring.spare).await;
            for (client, count) in counts.into_iter().enumerate() {
                let found = ring.send(0, &format!("MGET a{client} b{client}")).await;
                let whole = [count, count + 1].map(|count| format!("{count} {count}"));
                assert!(count > 0 && whole.contains(&found), "{found} after {count}");
            }
        });
    }
}

/// Stops the homes of `k`, and writes it through stand-ins. Returns its homes, and then its stand-ins.
async fn write_hints(ring: &Deployed) -> Vec<usize> {
    ring.must(0, "SET k old").await;
    let places = ring.places("k");
    for home in &places[..3] {
        ring.cluster_mut().kill(*home);
    }
    sleep(20 * SECOND).await;
    ring.must(places[3], "SET k hinted").await;
    places
}

#[test]
fn a_write_that_only_stand_ins_hold_outlives_a_long_stop() {
    with_ring(0, 5, SLOPPY, async |ring| {
        write_hints(&ring).await;
        stop(&ring, 0..ring.spare);
        set_hours(&ring, 100);
        start(&ring, 0..ring.spare).await;
        ring.settle().await.unwrap();
        assert_eq!(ring.send(0, "GET k").await, "hinted");
    });
}

/// Regression test: the cut of the first crash voided the hinted value again, in a log that had no earlier one.
#[test]
fn a_hint_from_the_last_moment_outlives_a_second_crash() {
    with_ring(0, 4, LOGGED, async |ring| {
        ring.must(0, "SET k old").await;
        let places = ring.places("k");
        crash(&ring, [places[0]]);
        sleep(10 * SECOND).await;
        ring.must(places[1], "SET k new").await;
        sleep(SECOND / 4).await;
        crash(&ring, places[1..].iter().copied());
        start(&ring, 0..4).await;
        let found = ring.send(0, "GET k").await;
        assert!(["old", "new"].contains(&found.as_str()), "{found}");
        crash(&ring, 0..4);
        start(&ring, 0..4).await;
        assert_eq!(ring.send(0, "GET k").await, found);
    });
}

#[test]
fn an_old_hint_undoes_no_delete() {
    for is_removed in [false, true] {
        with_ring(0, 5, SLOPPY, async move |ring| {
            let places = write_hints(&ring).await;
            let homes = &places[..3];
            let away = places[3];
            ring.cluster_mut().kill(away);
            start(&ring, homes.iter().copied()).await;
            if is_removed {
                let status = ring.cluster().status(homes[0]).unwrap().clone();
                let request = RingRequest::Remove(format!("n{away}"));
                status.ring_admin().change_ring(request).await.unwrap();
            }
            ring.must(homes[0], "DEL k").await;
            // The homes forget all that they knew of the stand-in, and their purge floors.
            for hours in [50, 100] {
                stop(&ring, 0..ring.spare);
                set_hours(&ring, hours);
                start(&ring, (0..ring.spare).filter(|node| *node != away)).await;
                sleep(if hours == 50 { 300 * SECOND } else { SECOND }).await;
            }
            assert_eq!(ring.cluster().tombstones() == 0, is_removed);
            start(&ring, [away]).await;
            ring.until(|cluster| cluster.hints() == 0).await.unwrap();
            assert_eq!(ring.send(homes[0], "EXISTS k").await, "0");
        });
    }
}

#[test]
fn an_image_outlives_a_long_stop_and_a_crash_while_it_is_restored() {
    for pause in [0, 1, 150, 2_000] {
        with_ring(
            0,
            1,
            &["persist=shutdown", "cache=none"],
            async move |ring| {
                let keys = Vec::from_iter((0..100).map(|key| format!("k{key}")));
                ring.must(0, &format!("MSET {} v", keys.join(" v "))).await;
                stop(&ring, 0..ring.spare);
                set_hours(&ring, 100);
                ring.cluster_mut().more_settings.push("persist=log".into());
                ring.cluster_mut().start_node(0, &Memory::Kept);
                if pause > 0 {
                    sleep(pause * SECOND / 1_000).await;
                }
                crash(&ring, [0]);
                start(&ring, [0]).await;
                assert_eq!(
                    ring.send(0, &format!("EXISTS {}", keys.join(" "))).await,
                    "100",
                    "{pause}"
                );
            },
        );
    }
}

const SLOPPY: &[&str] = &["persist=log", "cache=none", "sloppy=true"];
