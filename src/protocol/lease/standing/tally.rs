//! A coordinator's side of standing grants: which marks the reports of the homes leave open, and what they settle.

use std::ops::Add;
use std::time::Duration;

use smallvec::SmallVec;

use crate::lease::SESSION_AT_HOME;
use quorate_core::model::{ByKeyHash, NodeTag, Stamp};
use quorate_core::wire::{HomeReports, KeyReport, RecallPosition, SettledNotice};

/// The recent reports about each key. `T` is a point in time. A waiter `W` is dropped when its marks have closed.
#[derive(Debug)]
pub struct MarkTally<T, W> {
    keys: ByKeyHash<Box<TalliedKey<T, W>>>,
    /// Numbers the responses.
    last_ticket: u64,
    sweep_at: usize,
    reported_at: Option<T>,
}

#[derive(Debug)]
struct TalliedKey<T, W> {
    /// The newest stamp that each home has reported.
    held: SmallVec<ReportedStamp, 3>,
    marks: SmallVec<OpenMark<T>, 4>,
    /// Each waits for the marks up to a ticket.
    waiters: SmallVec<(u64, W), 1>,
    reported_at: T,
    /// The other homes will report without being asked.
    is_written: bool,
    /// The other homes have a use for a notice.
    is_news: bool,
    /// No request will ask for its settlement any more.
    is_ended: bool,
    /// The stamp of the last settlement, and how many homes it has listed.
    settled: (Stamp, usize),
}

#[derive(Debug)]
struct ReportedStamp {
    home: NodeTag,
    writer: NodeTag,
    stamp: Stamp,
    counts: bool,
    position: Option<RecallPosition>,
}

#[derive(Debug)]
struct OpenMark<T> {
    home: NodeTag,
    holder: NodeTag,
    stamp: Stamp,
    until: T,
    /// The first and the last of the responses that it stands for.
    tickets: (u64, u64),
}

/// What the reports about a key have shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// The state that is settled.
    pub notice: SettledNotice,
    /// The other homes should get the notice.
    pub is_news: bool,
    /// The homes that have reported it within a session of this node.
    pub reported: SmallVec<(NodeTag, RecallPosition), 2>,
}

impl<T, W> Default for MarkTally<T, W> {
    fn default() -> Self {
        Self {
            keys: ByKeyHash::default(),
            last_ticket: 0,
            sweep_at: SWEEP_AT_MIN,
            reported_at: None,
        }
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T>, W> MarkTally<T, W> {
    /// Notes the reports of a response. Returns the keys whose requests have ended, and which may be settled now.
    pub fn note(&mut self, reports: &HomeReports, now: T) -> SmallVec<u64, 4> {
        if self.keys.len() >= self.sweep_at {
            self.sweep(now);
        }
        self.last_ticket += 1;
        let mut ended = SmallVec::new();
        for report in &reports.keys {
            self.reported_at = self.reported_at.max(Some(now));
            let key = self
                .keys
                .entry(report.hash)
                .or_insert_with(|| Box::new(TalliedKey::new(now)));
            key.note(reports, report, self.last_ticket, now);
            ended.extend(key.is_ended.then_some(report.hash));
        }
        ended
    }

    /// Whether anything was reported about a key.
    #[must_use]
    pub fn has(&self, key_hash: u64) -> bool {
        self.keys.contains_key(&key_hash)
    }

    /// Forgets everything if no home has reported for a while. Returns whether it knows nothing.
    pub fn clear_if_idle(&mut self, now: T) -> bool {
        if self
            .reported_at
            .take_if(|at| *at + SESSION_AT_HOME <= now)
            .is_some()
        {
            self.keys = ByKeyHash::default();
        }
        self.keys.is_empty()
    }

    /// The ticket of the latest response.
    #[must_use]
    pub const fn ticket(&self) -> u64 {
        self.last_ticket
    }

    /// Adds a waiter, if marks of the key are open. Returns whether they are likely to close without a question.
    pub fn wait(&mut self, key_hash: u64, now: T, waiter: impl FnOnce() -> W) -> Option<bool> {
        let key = self.keys.get_mut(&key_hash)?;
        key.close(now, |_| false);
        (!key.marks.is_empty()).then(|| {
            key.waiters.push((self.last_ticket, waiter()));
            key.is_written
        })
    }

    /// The homes whose marks of a key are open, and until when.
    pub fn open(&self, key_hash: u64, now: T) -> impl Iterator<Item = (NodeTag, T)> {
        let marks = self
            .keys
            .get(&key_hash)
            .into_iter()
            .flat_map(|key| &key.marks);
        marks
            .filter(move |mark| now < mark.until)
            .map(|mark| (mark.home, mark.until))
    }

    /// A home, which was asked after the response with this ticket, has said that its recalls of a key have closed.
    pub fn on_closed(&mut self, key_hash: u64, home: NodeTag, ticket: u64, now: T) {
        if let Some(key) = self.keys.get_mut(&key_hash) {
            for mark in key.marks.iter_mut().filter(|mark| mark.home == home) {
                mark.tickets.0 = mark.tickets.0.max(ticket + 1);
            }
            key.close(now, |mark| mark.tickets.0 > mark.tickets.1);
        }
    }

    /// Another coordinator has found a state settled.
    pub fn on_notice(&mut self, notice: &SettledNotice, now: T) {
        if let Some(key) = self.keys.get_mut(&notice.hash) {
            key.close(now, |mark| mark.stamp <= notice.stamp);
        }
    }

    /// A request of a key has ended, and no cached value of the key is being recalled. Of so many `homes`, a state `need`s
    /// so many.
    pub fn settle(&mut self, hash: u64, need: usize, homes: usize, now: T) -> Option<Settlement> {
        let key = self.keys.get_mut(&hash)?;
        key.is_ended = true;
        key.close(now, |_| false);
        let stamp = key.held.iter().map(|held| held.stamp).max()?;
        let holders = key
            .held
            .iter()
            .filter(|held| held.stamp == stamp && held.counts);
        let count = holders.clone().count();
        if count < need || !key.marks.is_empty() {
            return None;
        }
        let settlement = Settlement {
            notice: SettledNotice {
                hash,
                stamp,
                holders: holders.clone().map(|held| held.writer).collect(),
            },
            is_news: key.is_news
                && std::mem::replace(&mut key.settled, (stamp, count)) != (stamp, count),
            reported: holders
                .filter_map(|held| Some((held.home, held.position?)))
                .collect(),
        };
        if count >= homes {
            self.keys.remove(&hash);
        }
        Some(settlement)
    }

    /// Forgets the keys that have no open mark and no request in progress.
    fn sweep(&mut self, now: T) {
        self.keys.retain(|_, key| {
            now < key.reported_at + SESSION_AT_HOME && !(key.is_ended && key.marks.is_empty())
        });
        self.sweep_at = SWEEP_AT_MIN.max(2 * self.keys.len());
        self.keys.shrink_to(2 * self.sweep_at);
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T>, W> TalliedKey<T, W> {
    fn new(now: T) -> Self {
        Self {
            held: SmallVec::new(),
            marks: SmallVec::new(),
            waiters: SmallVec::new(),
            reported_at: now,
            is_written: false,
            is_news: false,
            is_ended: false,
            settled: Default::default(),
        }
    }

    fn note(&mut self, from: &HomeReports, report: &KeyReport, ticket: u64, now: T) {
        if now >= self.reported_at + SESSION_AT_HOME {
            *self = Self::new(now);
        }
        if self.held.iter().all(|held| Some(held.stamp) < report.held) {
            self.is_ended = false;
            self.is_written = false;
        }
        self.reported_at = self.reported_at.max(now);
        self.is_written |= report.is_written;
        self.is_news |= report.is_written || report.unaware != 0;
        let home = from.home;
        let writer = from.writer;
        if let Some(stamp) = report.held {
            self.held
                .retain(|held| held.home != home || (held.writer == writer && held.stamp > stamp));
            if self.held.iter().all(|held| held.home != home) {
                self.held.push(ReportedStamp {
                    home,
                    writer,
                    stamp,
                    counts: report.counts,
                    position: from.position,
                });
            }
            self.close(now, |mark| mark.holder == writer && mark.stamp <= stamp);
        }
        let stamp = report.recalled.or(report.held).unwrap_or_default();
        for (bit, &(holder, left_ms)) in (0..u64::BITS).zip(&from.holders) {
            let has_reported = self
                .held
                .iter()
                .any(|held| held.writer == holder && held.stamp >= stamp);
            if report.unaware >> bit & 1 == 1 && !has_reported {
                let until = now + Duration::from_millis(left_ms.into()).min(SESSION_AT_HOME);
                self.add(OpenMark {
                    home,
                    holder,
                    stamp,
                    until,
                    tickets: (ticket, ticket),
                });
            }
        }
    }

    fn add(&mut self, mark: OpenMark<T>) {
        let mut alike = self
            .marks
            .iter_mut()
            .filter(|known| (known.home, known.holder) == (mark.home, mark.holder));
        match alike.nth(ALIKE_MAX - 1) {
            Some(last) => {
                last.stamp = last.stamp.max(mark.stamp);
                last.until = last.until.max(mark.until);
                last.tickets.1 = mark.tickets.1;
            }
            None => self.marks.push(mark),
        }
    }

    fn close(&mut self, now: T, is_closed: impl Fn(&OpenMark<T>) -> bool) {
        self.marks
            .retain(|mark| now < mark.until && !is_closed(mark));
        let first = self
            .marks
            .iter()
            .map(|mark| mark.tickets.0)
            .min()
            .unwrap_or(u64::MAX);
        self.waiters.retain(|(ticket, _)| *ticket >= first);
    }
}

/// Further marks of one home for one holder are merged, so a waiter may wait for a later write than its own.
const ALIKE_MAX: usize = 4;
const SWEEP_AT_MIN: usize = 256;
