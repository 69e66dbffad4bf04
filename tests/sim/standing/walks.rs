//! The state machines of standing grants for one key, with three homes and a proxy. Messages arrive in any order or never,
//! which whole nodes would take too long to explore. After each step, every read that a home could serve is checked.

use std::time::Duration;

use quorate::env::SeededRng;
use quorate::model::{HashedKey, HlcTime, Millis, NodeTag, PartitionId, Stamp, Version};
use quorate::protocol::{
    MarkTally, StandingCall, StandingGrantor, StandingHolder, StandingPush, StandingState,
};
use quorate::wire::{
    HomeReports, KeyReport, RecallPosition, SettledNotice, StandingRecalls, StandingRenewed,
};

use crate::breakage::Breakage;

/// Returns how many reads were served.
pub(super) fn run(seed: u64, breakage: Option<Breakage>) -> Result<u64, String> {
    (0..WALKS)
        .map(|number| Walk::new(seed * WALKS + number, breakage).run())
        .sum()
}

struct Walk {
    rng: SeededRng,
    breakage: Option<Breakage>,
    now: Duration,
    homes: [WalkHome; 3],
    tallies: [MarkTally<Duration, ()>; 4],
    requests: Vec<WalkRequest>,
    /// With the steps at which they arrive.
    messages: Vec<(usize, WalkMessage)>,
    step: usize,
    /// The newest state that a client knows of.
    known: Stamp,
}

struct WalkHome {
    held: Stamp,
    settled_in: Option<u64>,
    grantor: StandingGrantor,
    holder: StandingHolder,
}

struct WalkRequest {
    node: usize,
    /// `None`: it reads.
    written: Option<Stamp>,
    found: [Option<Stamp>; 3],
    is_done: bool,
}

/// The first number is that of the home that is called, except in a push and its acknowledgement.
enum WalkMessage {
    Request(usize, usize),
    Response(usize, usize, Stamp, HomeReports),
    Renewal(usize, StandingCall),
    Renewed(usize, StandingCall, Option<StandingRenewed>),
    Push(usize, StandingPush),
    Acknowledged(usize, StandingPush),
    Notice(usize, SettledNotice),
}

impl Walk {
    fn new(seed: u64, breakage: Option<Breakage>) -> Self {
        Self {
            rng: SeededRng::from_seed(seed),
            breakage,
            now: Duration::from_secs(1),
            homes: [0, 1, 2].map(|home| WalkHome {
                held: stamp(0),
                settled_in: None,
                grantor: StandingGrantor::new(0, std::sync::Arc::default()),
                holder: StandingHolder::new(tag(home), 2),
            }),
            tallies: Default::default(),
            requests: Vec::new(),
            messages: Vec::new(),
            step: 0,
            known: stamp(0),
        }
    }

    fn run(mut self) -> Result<u64, String> {
        let mut served = 0;
        while self.step < STEPS {
            self.step += 1;
            self.act();
            served += self.check()?;
            while let Some(place) = self.messages.iter().position(|(at, _)| *at <= self.step) {
                let (_, message) = self.messages.swap_remove(place);
                self.deliver(message);
                served += self.check()?;
            }
        }
        Ok(served)
    }

    fn act(&mut self) {
        let (home, now) = (self.below(3), self.now);
        let other = (home + 1 + self.below(2)) % 3;
        match self.below(20) {
            choice @ 0..6 => {
                let (node, number) = (self.below(4), self.requests.len());
                self.requests.push(WalkRequest {
                    node,
                    written: (choice < 3).then(|| stamp(self.step)),
                    found: [None; 3],
                    is_done: false,
                });
                (0..3).for_each(|home| self.send(WalkMessage::Request(home, number)));
            }
            6..14 => {
                let call = self.homes[home].holder.call(tag(other), Millis(0), now);
                self.send(WalkMessage::Renewal(other, call));
            }
            14..16 => self.now += Duration::from_millis([40, 160, 310][home]),
            16..19 => {
                if self.below(10) == 0 {
                    self.homes[home].grantor.revoke_all();
                }
                self.homes[home].grantor.on_wait(&[KEY.hash], now);
                for push in self.homes[home].grantor.take_pushes(now) {
                    self.send(WalkMessage::Push(home, push));
                }
            }
            _ => {
                let grants = |of: usize| {
                    self.is(Breakage::GrantUnmarked)
                        || !self.homes[of].grantor.is_open(KEY.hash, now)
                };
                if self.homes[home].held == self.homes[other].held && grants(home) && grants(other)
                {
                    self.known = self.known.max(self.homes[home].held);
                }
            }
        }
    }

    fn deliver(&mut self, message: WalkMessage) {
        let now = self.now;
        match message {
            WalkMessage::Request(home, request) => self.serve(home, request),
            WalkMessage::Response(home, request, held, reports) => {
                let node = self.requests[request].node;
                self.requests[request].found[home] = Some(held);
                if !self.tallies[node].note(&reports, now).is_empty() {
                    self.settle(node);
                }
            }
            WalkMessage::Renewal(home, call) => {
                let clock = if self.is(Breakage::SessionRaisesNoDoubt) {
                    HlcTime(0)
                } else {
                    self.homes[home].held.value.hlc
                };
                let recalls = self.homes[home].grantor.renew(
                    call.renewal.holder,
                    call.renewal.clone(),
                    || vec![true],
                    Millis(0),
                    now,
                );
                self.send(WalkMessage::Renewed(
                    home,
                    call,
                    recalls.map(|recalls| StandingRenewed { recalls, clock }),
                ));
            }
            WalkMessage::Renewed(home, call, reply) => {
                let (holder, reply) = (
                    number(call.renewal.holder),
                    reply.filter(|_| self.below(10) > 0),
                );
                if let Some(reply) = &reply {
                    self.on_recalls(holder, home, &reply.recalls);
                }
                self.homes[holder]
                    .holder
                    .on_reply(&call, reply.as_ref(), now);
            }
            WalkMessage::Push(home, push) => {
                match &push.recalls {
                    Some(recalls) => self.on_recalls(number(push.node), home, recalls),
                    None => self.homes[number(push.node)].holder.end_session(tag(home)),
                }
                self.send(WalkMessage::Acknowledged(home, push));
            }
            WalkMessage::Acknowledged(home, push) => {
                self.homes[home].grantor.on_acknowledged(&push, now);
            }
            WalkMessage::Notice(home, notice) => {
                self.tallies[home].on_notice(&notice, now);
                self.on_notice(home, notice, &[]);
            }
        }
    }

    fn serve(&mut self, home: usize, request: usize) {
        let WalkRequest { node, written, .. } = self.requests[request];
        let (has_promised, breakage) = (self.below(6) == 0, self.breakage);
        let WalkHome {
            held,
            settled_in,
            grantor,
            ..
        } = &mut self.homes[home];
        if let Some(written) = written.filter(|written| *written > *held && !has_promised) {
            *held = written;
            settled_in.take_if(|_| breakage != Some(Breakage::UnsettledServed));
            if breakage != Some(Breakage::LapsedUnqueued)
                || grantor.has_sessions_before(1, self.now)
            {
                grantor.recall(KEY, written, usize::MAX);
            }
        }
        let claimed = written
            .filter(|_| breakage == Some(Breakage::RefusalClosesMark))
            .max(Some(*held));
        let report = KeyReport {
            hash: KEY.hash,
            held: claimed,
            counts: claimed == Some(*held),
            is_written: written.is_some(),
            ..KeyReport::default()
        };
        let mut reports = HomeReports {
            home: tag(home),
            writer: tag(home),
            position: grantor.position(tag(node)),
            holders: Vec::new(),
            keys: vec![report],
        };
        grantor.mark(&mut reports, self.now);
        let response = WalkMessage::Response(home, request, *held, reports);
        self.send(response);
    }

    fn on_recalls(&mut self, holder: usize, from: usize, recalls: &StandingRecalls) {
        for &(hash, recalled) in &recalls.keys {
            let doubted = if self.is(Breakage::RecallRaisesNoDoubt) {
                stamp(0)
            } else {
                recalled
            };
            let position = RecallPosition {
                number: if self.is(Breakage::ReadIgnoresDoubt) {
                    0
                } else {
                    recalls.position.number
                },
                ..recalls.position
            };
            let home = &mut self.homes[holder];
            if home.held < recalled {
                home.settled_in = None;
                home.holder.on_doubt(tag(from), position, hash, doubted);
            }
        }
    }

    fn settle(&mut self, node: usize) {
        let Some(settlement) = self.tallies[node].settle(KEY.hash, 2, 3, self.now) else {
            return;
        };
        for home in 0..3 {
            if home == node {
                self.on_notice(home, settlement.notice.clone(), &settlement.reported);
            } else if settlement.is_news {
                self.send(WalkMessage::Notice(home, settlement.notice.clone()));
            }
        }
    }

    fn on_notice(
        &mut self,
        home: usize,
        mut notice: SettledNotice,
        reported: &[(NodeTag, RecallPosition)],
    ) {
        let mut others = others(home).to_vec();
        if self.is(Breakage::ReadSettlesByMajority) && !reported.is_empty() {
            others = reported.iter().map(|(home, _)| *home).collect();
        }
        let compared = if self.is(Breakage::LateNoticeSettles) {
            stamp(STEPS + 1)
        } else {
            notice.stamp
        };
        if notice.holders.contains(&tag(home))
            && (self.homes[home].held == notice.stamp || self.is(Breakage::NoticeOfOtherStamp))
            && let Some(era) = self.homes[home]
                .holder
                .settles(KEY.hash, compared, &others, reported)
        {
            self.homes[home].settled_in = Some(era);
        }
        if self.is(Breakage::NoticeEndsAllRecalls) {
            notice.holders = (0..3).map(tag).collect();
        }
        self.homes[home].grantor.on_notice(&notice, self.now);
    }

    /// Replies to a client if a majority has one state and no mark is open.
    fn finish(&mut self, request: usize) {
        let WalkRequest {
            node,
            found,
            is_done: false,
            ..
        } = self.requests[request]
        else {
            return;
        };
        let holders = |state| (0..3).filter(move |home| found[*home] == Some(state));
        let Some(stamp) = found
            .into_iter()
            .flatten()
            .find(|state| holders(*state).count() >= 2)
        else {
            return;
        };
        if self.tallies[node].open(KEY.hash, self.now).next().is_none() {
            (self.known, self.requests[request].is_done) = (self.known.max(stamp), true);
            self.settle(node);
        } else if self.is(Breakage::NoticeBeforeMarks) && node < 3 {
            self.on_notice(
                node,
                SettledNotice {
                    hash: KEY.hash,
                    stamp,
                    holders: holders(stamp).map(tag).collect(),
                },
                &[],
            );
        }
    }

    fn check(&mut self) -> Result<u64, String> {
        (0..self.requests.len()).for_each(|request| self.finish(request));
        let served = [0, 1, 2].map(|number| {
            let home = &self.homes[number];
            let StandingState::Live(era) = home.holder.state(&others(number), self.now) else {
                return None;
            };
            (home.settled_in? == era || self.is(Breakage::SessionKeepsSettled)).then_some(home.held)
        });
        self.known = served.into_iter().flatten().fold(self.known, Stamp::max);
        if self
            .homes
            .iter()
            .filter(|home| home.held >= self.known)
            .count()
            < 2
        {
            return Err("a home serves a state that no majority holds".into());
        }
        match served
            .into_iter()
            .flatten()
            .find(|served| *served < self.known)
        {
            Some(older) => Err(format!(
                "a home serves {} after {}",
                older.value.hlc.0, self.known.value.hlc.0
            )),
            None => Ok(served.iter().flatten().count() as u64),
        }
    }

    fn send(&mut self, message: WalkMessage) {
        let most = [1, 1, 1, 1, 1, 3, 12, 24][self.below(8)];
        self.messages.push((self.step + self.below(most), message));
    }

    fn is(&self, breakage: Breakage) -> bool {
        self.breakage == Some(breakage)
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

const fn tag(node: usize) -> NodeTag {
    NodeTag(node as u64)
}

fn number(node: NodeTag) -> usize {
    node.0.try_into().unwrap()
}

const fn others(home: usize) -> [NodeTag; 2] {
    [tag((home + 1) % 3), tag((home + 2) % 3)]
}

const fn stamp(number: usize) -> Stamp {
    Stamp::fresh(Version {
        hlc: HlcTime(number as u64),
        node: NodeTag(0),
    })
}

const KEY: HashedKey<'static> = HashedKey {
    bytes: b"k",
    hash: 7,
    partition: PartitionId(0),
};
const WALKS: u64 = 1_000;
const STEPS: usize = 80;
