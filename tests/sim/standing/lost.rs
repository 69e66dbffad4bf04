//! One node is killed, paused, throttled or cut off, while all nodes read and write.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};

#[derive(Debug, Clone, Copy)]
enum Mishap {
    Killed,
    Paused,
    /// It stands still for 40 ms of every 100.
    Throttled,
    CutOff,
    /// It sends, but receives nothing.
    Deaf,
}

#[test]
#[ignore = "slow: ten rings under load"]
fn the_others_fail_no_request_read_nothing_stale_and_seldom_stall() {
    for mishap in [
        Mishap::Killed,
        Mishap::Paused,
        Mishap::Throttled,
        Mishap::CutOff,
        Mishap::Deaf,
    ] {
        // A member, and a proxy.
        for victim in [1, 4] {
            with_ring(0, 4, &[], async move |ring| {
                ring.set_delay(1);
                let (at, counts) = (now() + SECOND, <[Cell<u32>; 6]>::default());
                // A slow node gets another chance after two seconds, and after four more.
                let end = at
                    + SECOND
                        * if matches!(mishap, Mishap::Throttled) {
                            14
                        } else {
                            4
                        };
                let client = async |node| {
                    let mut late = Vec::new();
                    for turn in (0..).take_while(|_| now() < end) {
                        let (key, verb) = if turn % 7 == 6 {
                            (node, "INCR")
                        } else {
                            (turn % 7, "GET")
                        };
                        let (begun, before) = (now(), counts[key].get());
                        let reply = ring.send(node, &format!("{verb} k{key}")).await;
                        let what = format!(
                            "n{victim} {mishap:?}: {verb} k{key} through n{node}: {reply} after {before}, {:?}",
                            begun.elapsed()
                        );
                        if let Ok(count) = reply.replace("nil", "0").parse::<u32>() {
                            assert!(count >= before, "{what}");
                            counts[key].update(|known| known.max(count));
                        }
                        assert!(
                            node == victim
                                || (!reply.starts_with('-') && begun.elapsed() <= STALL_MAX),
                            "{what}"
                        );
                        if node != victim && begun > at + 2 * SECOND {
                            late.push(begun.elapsed());
                        }
                        sleep(SECOND / 200).await;
                    }
                    late
                };
                let (late, ()) =
                    tokio::join!(join_all((0..6).map(client)), ring.suffer(victim, mishap));
                let late = late.concat();
                let slow = late.iter().filter(|took| **took > SECOND / 50).count();
                assert!(
                    slow * 100 < late.len(),
                    "n{victim} {mishap:?}: {slow} of {} are slow",
                    late.len()
                );
            });
        }
    }
}

impl Deployed {
    async fn suffer(&self, victim: usize, mishap: Mishap) {
        sleep(SECOND).await;
        let (network, tag) = (self.cluster().network.clone(), self.cluster().tag(victim));
        match mishap {
            Mishap::Killed => network.kill(tag),
            Mishap::Paused => network.set_paused(tag, true),
            Mishap::CutOff => split(&self.cluster(), &[victim], true),
            Mishap::Deaf => {
                (0..self.spare).for_each(|node| network.cut(self.cluster().tag(node), tag, true));
            }
            Mishap::Throttled => {
                for (is_paused, ms) in [(true, 40), (false, 60)].repeat(140) {
                    network.set_paused(tag, is_paused);
                    sleep(Duration::from_millis(ms)).await;
                }
            }
        }
    }
}

const STALL_MAX: Duration = Duration::from_millis(350);
