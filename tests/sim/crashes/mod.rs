//! Members with write logs crash or stop: any of them, at any point of their work, and again while they recover.

mod cases;
mod work;

use futures_util::future::join;
use tokio::time::sleep;

use self::work::Work;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

const LOGGED: &[&str] = &["persist=log", "cache=none"];

/// Returns how many requests were acknowledged.
pub(crate) fn run(seed: u64) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        let members = [3, 5, 3, 1, 4, 5][usize::try_from(seed % 6).unwrap()];
        let ring = Box::pin(Deployed::start(seed, members, None, LOGGED)).await;
        let work = Box::pin(Work::begin(&ring, seed)).await;
        for number in 0..ROUNDS {
            let round = Round::choose(&ring, &work, number);
            let ran = Box::pin(round.run(&ring, &work)).await;
            ran.map_err(|why| format!("{why}; round {number}: {round:?}"))?;
        }
        Ok(work.acknowledged.get())
    })
}

#[derive(Debug)]
struct Round {
    /// The members that go down, and whether each stops cleanly.
    down: Vec<(usize, bool)>,
    is_all: bool,
    has_proxies: bool,
    before: Trouble,
    after: Recovery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    None,
    /// The disk of this member fails.
    Disk(usize),
    /// This member is cut off from the others.
    Split(usize),
    /// Long enough for purges.
    Long,
    Join,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Together,
    OneLate,
    CrashingAgain,
}

impl Round {
    fn choose(ring: &Deployed, work: &Work<'_>, number: usize) -> Self {
        let has_joined = !ring.cluster().nodes[ring.spare].is_dead;
        let any = work.below(ring.members.len());
        let before = match work.below(8) {
            0 if ring.members.len() > 1 => Trouble::Disk(any),
            1 => Trouble::Split(any),
            2 => Trouble::Long,
            3 if !has_joined && number > 0 && ring.members.len() > 1 => Trouble::Join,
            _ => Trouble::None,
        };
        let spare = (has_joined || before == Trouble::Join).then_some(ring.spare);
        let mut members = Vec::from_iter(ring.members.clone().chain(spare));
        let count = members.len();
        let kind = work.below(6);
        if kind < 2 {
            members.retain(|_| work.below(2) == 0);
        }
        Self {
            is_all: members.len() == count,
            down: Vec::from_iter(
                members
                    .into_iter()
                    .map(|member| (member, kind == 2 && before != Trouble::Disk(member))),
            ),
            has_proxies: work.below(2) == 0,
            before,
            after: [
                Recovery::Together,
                Recovery::OneLate,
                Recovery::CrashingAgain,
            ][work.below(3)],
        }
    }

    async fn run(&self, ring: &Deployed, work: &Work<'_>) -> Result<(), String> {
        work.is_running.set(true);
        let faults = async {
            work.pause(3_000).await;
            self.set_trouble(ring, true);
            work.pause(if self.before == Trouble::Long {
                25_000
            } else {
                2_500
            })
            .await;
            let down_at = now();
            self.go_down(ring);
            work.is_running.set(false);
            self.set_trouble(ring, false);
            work.pause(4_000).await;
            let crashed = self.down.iter().filter(|(_, is_clean)| !is_clean).count();
            let kept_until = if crashed > 1 || ring.members.len() == 1 && crashed == 1 {
                down_at - SECOND
            } else {
                now() + 3_600 * SECOND
            };
            Box::pin(self.come_back(ring, work, kept_until)).await?;
            // Nothing is cut while a member poses as the previous release, which has no log.
            let is_cut = self.is_all && !ring.cluster().has_previous_release;
            Ok::<_, String>((kept_until, is_cut || crashed <= 1))
        };
        let (kept_until, is_whole) = Box::pin(join(work.run(), faults)).await.1?;
        ring.settle().await?;
        Box::pin(work.check(kept_until, is_whole)).await?;
        sleep(2 * SECOND).await;
        Ok(())
    }

    fn set_trouble(&self, ring: &Deployed, is_on: bool) {
        let mut cluster = ring.cluster_mut();
        match self.before {
            Trouble::Disk(member) => cluster.nodes[member].disk.set_failing(is_on),
            Trouble::Split(member) => {
                for other in 0..=ring.spare {
                    cluster.cut(member, other, is_on && other != member);
                    cluster.cut(other, member, is_on && other != member);
                }
            }
            Trouble::Join if is_on => {
                cluster.nodes[ring.spare].is_dead = false;
                cluster.start_node(ring.spare, &Memory::Nothing);
            }
            Trouble::None | Trouble::Long | Trouble::Join => {}
        }
    }

    fn go_down(&self, ring: &Deployed) {
        let mut cluster = ring.cluster_mut();
        for &(member, is_clean) in &self.down {
            if is_clean {
                cluster.kill(member);
            } else {
                cluster.crash(member);
            }
        }
        for proxy in ring.proxies.into_iter().filter(|_| self.has_proxies) {
            cluster.kill(proxy);
        }
    }

    async fn come_back(
        &self,
        ring: &Deployed,
        work: &Work<'_>,
        kept_until: tokio::time::Instant,
    ) -> Result<(), String> {
        let start = |node| {
            if !ring.cluster().is_up(node) {
                ring.cluster_mut().start_node(node, &Memory::Kept);
            }
        };
        ring.proxies.into_iter().for_each(start);
        let mut order = Vec::from_iter(self.down.iter().map(|(member, _)| *member));
        order.sort_by_cached_key(|_| work.below(100));
        for (place, &member) in order.iter().enumerate().rev() {
            if place == 0 && self.after == Recovery::OneLate {
                sleep(8 * SECOND).await;
                Box::pin(work.check_early(kept_until)).await?;
            }
            start(member);
            work.pause(200).await;
        }
        // What was restored is lost again, if it is not saved yet. No client writes meanwhile.
        if self.after == Recovery::CrashingAgain && self.is_all && self.has_proxies {
            work.pause(3_000).await;
            order
                .iter()
                .for_each(|member| ring.cluster_mut().crash(*member));
            work.pause(500).await;
            order.into_iter().for_each(start);
        }
        Ok(())
    }
}

#[test]
fn crashes_lose_only_their_last_second() {
    Family::Crashes.check(0);
}

#[test]
#[ignore = "slow: many seeds"]
fn no_crash_loses_more_than_a_second_or_splits_a_transaction() {
    let acknowledged = Family::Crashes.run_all(series(24), run);
    assert!(
        acknowledged.iter().all(|count| *count > 100),
        "{acknowledged:?}"
    );
}

const ROUNDS: usize = 4;
