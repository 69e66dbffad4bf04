//! The other members that are nearly full and cannot evict, which say so in each response; and those that cannot save.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{CacheRules, Headroom, NodeTag, lock};

/// What the nearly full members have reported, and when. Usually there are none.
#[derive(Debug, Default)]
pub struct FullHomes {
    reports: Mutex<BTreeMap<NodeTag, Option<(Headroom, Instant)>>>,
    has_any: AtomicBool,
    /// The members whose disks refuse the write log, this one included, with the rules of what they would log.
    unsaved: Mutex<BTreeMap<NodeTag, CacheRules>>,
    has_unsaved: AtomicBool,
    /// The bytes of the plain writes that this node has admitted, and that no report may include yet.
    pub(crate) on_the_way: AtomicUsize,
}

impl FullHomes {
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(crate) fn has_unsaved(&self) -> bool {
        self.has_unsaved.load(Ordering::Relaxed)
    }

    /// Sets the members that cannot save.
    pub fn set_unsaved(&self, members: BTreeMap<NodeTag, CacheRules>) {
        self.has_unsaved
            .store(!members.is_empty(), Ordering::Relaxed);
        *lock(&self.unsaved) = members;
    }

    /// Whether most of these homes keep a key, and cannot save it.
    pub(crate) fn cannot_save(&self, key: &[u8], homes: &[NodeTag]) -> bool {
        let unsaved = lock(&self.unsaved);
        let failing = homes
            .iter()
            .filter(|home| unsaved.get(home).is_some_and(|rules| rules.keeps(key)));
        failing.count() > homes.len() / 2
    }

    /// Notes the report in a response, or that there was none.
    #[inline]
    pub(crate) fn on_response(&self, home: NodeTag, headroom: Option<Headroom>, now: Instant) {
        if headroom.is_some() || self.has_any() {
            let mut reports = lock(&self.reports);
            match headroom {
                Some(headroom) => reports.insert(home, Some((headroom, now))),
                None => reports.remove(&home),
            };
            self.has_any.store(!reports.is_empty(), Ordering::Relaxed);
        }
    }

    /// Takes the members that gossip calls nearly full, so that they are asked before the first write.
    pub fn on_gossip(&self, full: &[NodeTag], now: Instant) {
        let mut reports = lock(&self.reports);
        reports.retain(|_, report| report.is_some_and(|(_, at)| now < at + GOSSIPED_WITHIN));
        for home in full {
            reports.entry(*home).or_default();
        }
        self.has_any.store(!reports.is_empty(), Ordering::Relaxed);
    }

    /// The headroom of a member. `None`: it is nearly full, and has not reported lately.
    pub(crate) fn of(&self, home: NodeTag, now: Instant) -> Option<Headroom> {
        let Some(report) = lock(&self.reports).get(&home).copied() else {
            return Some(Headroom::UNLIMITED);
        };
        report.and_then(|(headroom, at)| (now < at + VALID_FOR).then_some(headroom))
    }
}

const VALID_FOR: Duration = Duration::from_millis(250);
const GOSSIPED_WITHIN: Duration = Duration::from_secs(30);
