//! Earlier replies that breakages serve again.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::model::{NodeTag, RecordRef};
use quorate::wire::{Answer, FrameReader};
use tokio::time::Instant;

use super::Served;
use crate::cluster::now;

/// The two latest distinct replies of each home for each key.
#[derive(Default)]
pub(crate) struct LatestReplies(BTreeMap<(NodeTag, Vec<u8>), [Option<Served>; 2]>);

impl LatestReplies {
    /// The reply before the current one.
    pub(crate) fn older(&mut self, key: (NodeTag, Vec<u8>), now: Served) -> Served {
        let version = |served: &Served| match FrameReader::new(&served.answer).read() {
            Ok(Answer::Prepared(Some(record), ..)) => Some(RecordRef::from(record).version),
            _ => None,
        };
        if version(&now).is_none() {
            return now;
        }
        let latest = self.0.entry(key).or_default();
        if latest[1].as_ref().map(version) != Some(version(&now)) {
            latest.swap(0, 1);
            latest[1] = Some(now.clone());
        }
        latest[0].clone().unwrap_or(now)
    }
}

/// Responses that are served again for a while.
#[derive(Default)]
pub(crate) struct Cache(BTreeMap<(NodeTag, Vec<u8>, bool), (Instant, Served)>);

impl Cache {
    pub(crate) fn fresh(&self, key: &(NodeTag, Vec<u8>, bool)) -> Option<Served> {
        let (since, served) = self.0.get(key)?;
        (since.elapsed() < Duration::from_millis(200)).then(|| served.clone())
    }

    pub(crate) fn put(&mut self, key: (NodeTag, Vec<u8>, bool), served: Served) {
        self.0.insert(key, (now(), served));
    }
}
