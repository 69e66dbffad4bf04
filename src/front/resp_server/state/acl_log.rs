//! `ACL LOG`: the latest denied requests and failed logins on this node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;

use quorate_command::{Denial, Reply};
use quorate_core::model::{Millis, lock};

#[derive(Debug, Default)]
pub(crate) struct DenialLog(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    newest_first: VecDeque<Entry>,
    next_id: u64,
    /// The number of denials for each reason since the node started.
    counts: BTreeMap<&'static str, u64>,
}

/// What a client has tried. Equal ones within a minute share an entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Offence {
    reason: &'static str,
    context: &'static str,
    object: Bytes,
    user: Bytes,
}

#[derive(Debug)]
struct Entry {
    offence: Offence,
    id: u64,
    count: u64,
    client: String,
    first_at: Millis,
    last_at: Millis,
}

impl Offence {
    pub(crate) fn of_denial(denial: &Denial, context: &'static str) -> Self {
        Self {
            reason: denial.what.name(),
            context,
            object: denial.name.clone(),
            user: shortened(denial.user.as_bytes()),
        }
    }

    pub(crate) fn of_login(user: &[u8], context: &'static str) -> Self {
        Self {
            reason: "auth",
            context,
            object: "AUTH".into(),
            user: shortened(user),
        }
    }
}

fn shortened(user: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&user[..user.len().min(USER_BYTES_MAX)])
}

impl DenialLog {
    /// Records an offence. `client` is the client's line of `CLIENT INFO`.
    pub(crate) fn push(&self, offence: Offence, client: &str, now: Millis) {
        let Entries {
            newest_first,
            next_id,
            counts,
        } = &mut *lock(&self.0);
        *counts.entry(offence.reason).or_default() += 1;
        let same = newest_first.iter().position(|entry| {
            entry.offence == offence && now <= entry.last_at.saturating_add(SAME_WITHIN)
        });
        let (id, count, first_at) = match same.and_then(|place| newest_first.remove(place)) {
            Some(earlier) => (earlier.id, earlier.count + 1, earlier.first_at),
            None => (std::mem::replace(next_id, *next_id + 1), 1, now),
        };
        newest_first.truncate(ENTRIES_MAX - 1);
        newest_first.push_front(Entry {
            offence,
            id,
            count,
            client: client.trim_end().to_owned(),
            first_at,
            last_at: now,
        });
    }

    /// The number of denials for a reason: `auth`, `command`, `key` or `channel`.
    pub(crate) fn count(&self, reason: &str) -> u64 {
        lock(&self.0).counts.get(reason).copied().unwrap_or(0)
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).newest_first.clear();
    }

    pub(crate) fn newest(&self, count: usize, now: Millis) -> Reply {
        Reply::Array(
            lock(&self.0)
                .newest_first
                .iter()
                .take(count)
                .map(|entry| entry.reply(now))
                .collect(),
        )
    }
}

impl Entry {
    fn reply(&self, now: Millis) -> Reply {
        let age = Duration::from_millis(now.0.saturating_sub(self.last_at.0));
        let fields = [
            ("count", Reply::integer(self.count)),
            ("reason", Reply::Bulk(self.offence.reason.into())),
            ("context", Reply::Bulk(self.offence.context.into())),
            ("object", Reply::Bulk(self.offence.object.clone())),
            ("username", Reply::Bulk(self.offence.user.clone())),
            (
                "age-seconds",
                Reply::Decimal(format!("{:.3}", age.as_secs_f64())),
            ),
            ("client-info", Reply::bulk(self.client.as_bytes())),
            ("entry-id", Reply::integer(self.id)),
            ("timestamp-created", Reply::integer(self.first_at.0)),
            ("timestamp-last-updated", Reply::integer(self.last_at.0)),
        ];
        Reply::Named(fields.map(|(name, value)| (name.to_owned(), value)).into())
    }
}

const ENTRIES_MAX: usize = 128;
const USER_BYTES_MAX: usize = 256;
const SAME_WITHIN: Duration = Duration::from_secs(60);
