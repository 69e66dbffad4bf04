//! Members with write logs crash or stop: any of them, at any point of their work, and again while they recover.

mod backups;
mod cases;
mod downtime;
mod work;

use futures_util::future::join3;
use support::scale::part_of;
use tokio::time::sleep;

use self::work::Work;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

pub(crate) const LOGGED: &[&str] = &["persist=log", "cache=none"];

/// Returns how many requests were acknowledged, and how many backups were checked.
pub(crate) fn run(seed: u64) -> Result<(u64, u64), String> {
    run_seed_with(seed, async move || {
        let members = [3, 5, 3, 1, 4, 5][usize::try_from(seed % 6).unwrap()];
        let ring = Box::pin(Deployed::start(seed, members, None, LOGGED)).await;
        let work = Box::pin(Work::begin(&ring, seed)).await;
        for node in ring.cluster().nodes.iter().filter(|_| seed % 4 == 1) {
            node.clock
                .set_offset(i64::try_from(work.below(SKEW_MS_MAX)).unwrap());
        }
        for number in 0..crate::variable("QUORATE_SIM_ROUNDS").unwrap_or(ROUNDS) {
            let round = Round::choose(&ring, &work, number);
            let ran = Box::pin(round.run(&ring, &work)).await;
            ran.map_err(|why| format!("{why}; round {number}: {round:?}"))?;
        }
        Ok((work.acknowledged.get(), work.backups.get()))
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
    /// The disk of the first member fails, and the second is cut off.
    Both(usize, usize),
    /// Long enough for the purges of earlier rounds.
    Long,
    /// The clients end a minute before the crash, so that their tombstones are purged. The disk of this member fails meanwhile.
    Purge(Option<usize>),
    Join,
}

impl Trouble {
    /// The member whose disk fails.
    const fn failing(self) -> Option<usize> {
        match self {
            Self::Disk(member) | Self::Both(member, _) => Some(member),
            Self::Purge(member) => member,
            Self::None | Self::Split(_) | Self::Long | Self::Join => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Together,
    OneLate,
    CrashingAgain,
}

impl Round {
    fn choose(ring: &Deployed, work: &Work<'_>, number: u64) -> Self {
        let has_joined = !ring.cluster().nodes[ring.spare].is_dead;
        let any = work.below(ring.members.len());
        let before = match work.below(10) {
            0 if ring.members.len() > 1 => Trouble::Disk(any),
            1 => Trouble::Split(any),
            2 => Trouble::Long,
            3 if !has_joined && number > 0 && ring.members.len() > 1 => Trouble::Join,
            4 if ring.members.len() > 1 => Trouble::Both(any, (any + 1) % ring.members.len()),
            5 => Trouble::Purge((ring.members.len() > 1 && work.below(2) == 0).then_some(any)),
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
                    .map(|member| (member, kind == 2 && before.failing() != Some(member))),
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
            if matches!(self.before, Trouble::Purge(_)) {
                Box::pin(let_purge(ring, work)).await;
            }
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
        let ((), backup, faults) =
            Box::pin(join3(work.run(), backups::check_one(ring, work), faults)).await;
        backup?;
        let (kept_until, is_whole) = faults?;
        ring.settle().await?;
        Box::pin(work.check(kept_until, is_whole)).await?;
        sleep(2 * SECOND).await;
        Ok(())
    }

    fn set_trouble(&self, ring: &Deployed, is_on: bool) {
        let mut cluster = ring.cluster_mut();
        if let Some(member) = self.before.failing() {
            cluster.nodes[member].disk.set_failing(is_on);
        }
        match self.before {
            Trouble::Split(member) | Trouble::Both(_, member) => {
                for other in 0..=ring.spare {
                    cluster.cut(member, other, is_on && other != member);
                    cluster.cut(other, member, is_on && other != member);
                }
            }
            Trouble::Join if is_on => {
                cluster.nodes[ring.spare].is_dead = false;
                cluster.start_node(ring.spare, &Memory::Nothing);
            }
            Trouble::None
            | Trouble::Disk(_)
            | Trouble::Long
            | Trouble::Purge(_)
            | Trouble::Join => {}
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

/// Ends the clients, and waits until their tombstones are being purged, or have left the logs too.
async fn let_purge(ring: &Deployed, work: &Work<'_>) {
    work.is_running.set(false);
    sleep(60 * SECOND).await;
    work.pause(30_000).await;
    for member in ring.members.clone() {
        ring.send(member, "BGSAVE").await;
    }
    work.pause(3_000).await;
}

#[test]
fn crashes_lose_only_their_last_second() {
    Family::Crashes.check(0);
}

/// Regression test: a proxy that had outlived all members overwrote a decision that the cut had brought back.
#[test]
#[ignore = "slow: a long run"]
fn a_proxy_that_outlives_all_members_splits_no_transaction() {
    Family::Crashes.check(800_794);
}

/// Regression test: the only member voted at once after a crash, and took the unlock of a commit that it had lost.
#[test]
#[ignore = "slow: a long run"]
fn a_proxy_that_outlives_the_only_member_splits_no_transaction() {
    Family::Crashes.check(901_887);
}

#[test]
#[ignore = "slow: many seeds"]
fn no_crash_loses_more_than_a_second_or_splits_a_transaction() {
    // A number of parts that gives each of them rings of several sizes.
    let counts = Family::Crashes.run_all(part_of(series(24), 5), run);
    assert!(
        counts.iter().all(|(acknowledged, _)| *acknowledged > 100),
        "{counts:?}"
    );
    let backups: u64 = counts.iter().map(|(_, backups)| backups).sum();
    assert!(backups >= counts.len() as u64, "{counts:?}");
}

const SKEW_MS_MAX: usize = 300;
const ROUNDS: u64 = 4;
