//! Scripted runs for the rules of terms that mixed runs seldom depend on.

use std::cell::Cell;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{MILLI, World, numbers};
use crate::deployed::SECOND;
use crate::run::run_seed_with;

#[test]
fn a_runner_reads_nothing_from_a_term_that_was_closed() {
    run_seed_with(0, async || reads_in_closed_terms(0).await).unwrap();
}

#[test]
fn a_commit_in_doubt_counts_for_all_keys_or_none() {
    run_seed_with(0, async || commit_in_doubt(0).await).unwrap();
}

/// Reads keep a term going, while another node closes it and writes one of its keys.
pub(super) async fn reads_in_closed_terms(seed: u64) -> Result<(), String> {
    // A read that asks for a lease would end the term.
    let world = &Box::pin(World::start(seed, 5, &["keyspace_local=a=off,b=off"])).await;
    let ring = &world.ring;
    for _ in 0..4 {
        let [is_quiet, is_written, is_over] = [const { Cell::new(false) }; 3];
        let test = async {
            sleep(MILLI * (100 + world.below(50) as u32)).await;
            let runner = world.runner().await;
            // So it learns that these keys have a runner, and does not read them from their homes.
            ring.must(runner, "MULTI;INCR a;INCR b;EXEC").await;
            let write = async {
                let other = (runner + 1) % 5;
                is_quiet.set(true);
                sleep(10 * MILLI).await;
                world
                    .suspect_from(other, &["a", "b"].map(Bytes::from))
                    .await;
                ring.must(other, "SET a 0").await;
                is_written.set(true);
                sleep(20 * MILLI).await;
                is_over.set(true);
            };
            let read = async {
                while !is_over.get() {
                    let is_due = is_written.get();
                    let reply = ring.must(runner, "MULTI;GET a;GET b;EXEC").await;
                    if is_due && numbers(&reply)?[0] != 0 {
                        return Err(format!("{reply} is from before the write"));
                    }
                    sleep(MILLI).await;
                }
                Ok(())
            };
            tokio::join!(biased; Box::pin(write), Box::pin(read)).1
        };
        let work = keep_busy(world, "MULTI;INCR a;INCR b;EXEC", &is_quiet);
        tokio::join!(biased; Box::pin(test), work).0?;
    }
    Ok(())
}

/// The runner gets no reply to a commit, nor to the question about it, and cannot unlock one of the keys.
pub(super) async fn commit_in_doubt(seed: u64) -> Result<(), String> {
    let world = &Box::pin(World::start(seed, 5, &[])).await;
    let (ring, network) = (&world.ring, world.ring.cluster().network.clone());
    let on_all_keys = |command| {
        let commands = Vec::from_iter((0..12).map(|key| format!("{command} k{key}")));
        format!("MULTI;{};EXEC", commands.join(";"))
    };
    let fault = async {
        sleep(MILLI * (100 + world.below(50) as u32)).await;
        let runner = world.runner().await;
        let tag = ring.cluster().tag(runner);
        let key = Bytes::from(format!("k{}", world.below(12)));
        network.lock().in_doubt = Some(tag);
        network.lock().lost_keys.insert((tag, key));
        sleep(4 * SECOND).await;
        network.heal();
        world.is_over.set(true);
    };
    let add = on_all_keys("INCR");
    tokio::join!(biased; Box::pin(fault), keep_busy(world, &add, &world.is_over));
    let counts = numbers(&ring.must(ring.proxies[0], &on_all_keys("GET")).await)?;
    match counts.iter().all(|count| *count == counts[0]) {
        true => Ok(()),
        false => Err(format!(
            "a transaction has changed only some keys: {counts:?}"
        )),
    }
}

async fn keep_busy(world: &World, commands: &str, is_over: &Cell<bool>) {
    let work = async |worker: usize| {
        while !is_over.get() {
            let node = world.ring.proxies[worker % 2];
            world.ring.send(node, commands).await;
        }
    };
    join_all((0..4).map(work)).await;
}
