//! A stream on its way from a source to a target, and the commands that create it.
//!
//! Redis can make only an entry that exists pending. So for each pending entry that was deleted, a *placeholder* is added,
//! claimed, and removed again.

use std::collections::BTreeSet;
use std::io;

use super::argument_list::Arguments;
use super::key_copy::{KeyCopy, Scanned, Verb};
use quorate_core::model::EntryId;

/// Collects everything of a stream but the times at which its consumers were last seen.
pub(super) struct StreamCopy {
    copy: KeyCopy,
    pub(super) counters: Counters,
    entries: u64,
    group: Vec<u8>,
    /// Whether the present group has the consumer without a name.
    has_nameless: bool,
    /// Pending entries that one command can claim together, and their IDs.
    claim: Option<(PendingDelivery, Vec<EntryId>)>,
}

/// What a stream knows besides its entries and groups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counters {
    pub(super) last: EntryId,
    /// `None`: the source is older than Redis 7, and knows neither this nor `last_deleted`.
    pub(super) added: Option<u64>,
    pub(super) last_deleted: EntryId,
}

/// To whom, when and how often a pending entry was delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingDelivery {
    /// Empty for an entry that `XNACK` of Redis 8.8 has released. It must not be lost, so it gets a consumer without a name.
    pub(super) consumer: Vec<u8>,
    /// Unix time in milliseconds.
    pub(super) at: u64,
    pub(super) count: u64,
}

impl StreamCopy {
    pub(super) fn new(copy: KeyCopy) -> Self {
        Self {
            copy,
            counters: Counters::default(),
            entries: 0,
            group: Vec::new(),
            has_nameless: false,
            claim: None,
        }
    }

    /// Entries are added in the order of their IDs. `fields`: names and values in turn.
    pub(super) fn add_entry(&mut self, id: EntryId, fields: &[impl AsRef<[u8]>]) {
        self.entries += 1;
        let id = id.to_string();
        let words = std::iter::once(id.as_bytes()).chain(fields.iter().map(AsRef::as_ref));
        self.copy.push(Verb::AddEntry, &Vec::from_iter(words));
    }

    /// Begins a group. The consumers and pending entries that follow belong to it.
    pub(super) fn add_group(&mut self, name: &[u8], last: EntryId, read: Option<u64>) {
        self.end_claim();
        name.clone_into(&mut self.group);
        self.has_nameless = false;
        let words = format!("{last} ENTRIESREAD {}", read.map_or(-1, i128::from));
        self.copy
            .push(Verb::AddGroup, &[&[name], &split(&words)[..]].concat());
    }

    pub(super) fn add_consumer(&mut self, name: &[u8]) {
        if !name.is_empty() || !std::mem::replace(&mut self.has_nameless, true) {
            self.copy.push(Verb::AddConsumer, &[&self.group, name]);
        }
    }

    pub(super) fn add_pending(&mut self, id: EntryId, delivery: PendingDelivery) {
        match &mut self.claim {
            Some((same, ids)) if *same == delivery && ids.len() < CLAIMED_MAX => ids.push(id),
            Some(_) | None => {
                self.end_claim();
                if delivery.consumer.is_empty() {
                    self.add_consumer(b"");
                }
                self.claim = Some((delivery, vec![id]));
            }
        }
    }

    /// The key, with the commands for its groups and counters alone.
    pub(super) fn into_groups(mut self) -> KeyCopy {
        self.end_claim();
        let Counters {
            last, last_deleted, ..
        } = self.counters;
        let added = self.counters.added.unwrap_or(self.entries);
        let words = format!("{last} ENTRIESADDED {added} MAXDELETEDID {last_deleted}");
        self.copy.push(Verb::SetLastId, &split(&words));
        self.copy
    }

    pub(super) fn finish(self, expires_at: Option<u64>) -> io::Result<Option<Scanned>> {
        let mut copy = self.into_groups();
        copy.expires_at = expires_at;
        add_placeholders(&mut copy)?;
        Ok(copy.finish())
    }

    fn end_claim(&mut self) {
        let Some((delivery, ids)) = self.claim.take() else {
            return;
        };
        let ids = String::from_iter(ids.iter().map(|id| format!("{id} ")));
        let PendingDelivery { at, count, .. } = delivery;
        let words = format!("0 {ids}TIME {at} RETRYCOUNT {count} FORCE JUSTID");
        let names = [&self.group[..], &delivery.consumer];
        self.copy
            .push(Verb::Claim, &[&names[..], &split(&words)].concat());
    }
}

/// The entries that an `XCLAIM` of a copy names.
pub(super) fn claimed_ids<'a>(claim: &'a Arguments<'_>) -> impl Iterator<Item = EntryId> + 'a {
    let words = claim.words().skip(3);
    words.map_while(|word| EntryId::parse(word, 0))
}

/// Makes the claims of a copy take deleted entries too, which only Quorate can do.
pub(super) fn claim_deleted(copy: &mut KeyCopy) -> io::Result<()> {
    for claim in copy.take(Verb::Claim).iter() {
        let claim = claim?;
        let words = claim.words().chain([&b"DELETED"[..]]);
        copy.push(Verb::Claim, &Vec::from_iter(words));
    }
    Ok(())
}

/// Rewrites a copy so that it needs no room for placeholders. Returns whether it had any.
pub(super) fn drop_placeholders(copy: &mut KeyCopy) -> io::Result<bool> {
    let mut deleted = BTreeSet::new();
    for command in copy.commands_of(Verb::DeleteEntry) {
        deleted.insert(first_id(&command?));
    }
    let trim = copy.commands_of(Verb::TrimEntries).next().transpose()?;
    let first_kept = trim.map(|trim| match Vec::from_iter(trim.words())[..] {
        [b"MINID", id] => EntryId::parse(id, 0).unwrap_or(EntryId::MIN),
        _ => EntryId::MAX,
    });
    if deleted.is_empty() && first_kept.is_none() {
        return Ok(false);
    }
    let entries = copy.take(Verb::AddEntry);
    let mut entries = entries.iter().peekable();
    while let Some(entry) = entries.next().transpose()? {
        let id = first_id(&entry);
        let is_placeholder = Some(id) < first_kept || deleted.contains(&id);
        // The last one creates the stream, and no claim may name a later ID.
        if !is_placeholder || entries.peek().is_none() {
            copy.push(Verb::AddEntry, &Vec::from_iter(entry.words()));
        }
    }
    claim_deleted(copy).map(|()| true)
}

fn add_placeholders(copy: &mut KeyCopy) -> io::Result<()> {
    let mut pending = Vec::new();
    for claim in copy.commands_of(Verb::Claim) {
        pending.extend(claimed_ids(&claim?));
    }
    let first = copy.commands_of(Verb::AddEntry).next().transpose()?;
    let first = first.as_ref().map(first_id);
    // Only an entry creates a stream.
    pending.extend(first.is_none().then_some(EntryId { ms: 0, sequence: 1 }));
    pending.sort_unstable();
    pending.dedup();
    match (first, pending.first()) {
        (_, None) => return Ok(()),
        (None, _) => copy.push(Verb::TrimEntries, &[b"MAXLEN", b"0"]),
        (Some(first), Some(earliest)) if *earliest < first => {
            copy.push(Verb::TrimEntries, &[b"MINID", first.to_string().as_bytes()]);
        }
        (Some(_), Some(_)) => {}
    }
    let add = |id: EntryId, copy: &mut KeyCopy| {
        let text = id.to_string();
        copy.push(Verb::AddEntry, &[text.as_bytes(), b"", b""]);
        if first.is_some_and(|first| first < id) {
            copy.push(Verb::DeleteEntry, &[text.as_bytes()]);
        }
    };
    let mut pending = pending.into_iter().peekable();
    for entry in copy.take(Verb::AddEntry).iter() {
        let entry = entry?;
        let id = first_id(&entry);
        while let Some(earlier) = pending.next_if(|pending| *pending < id) {
            add(earlier, copy);
        }
        pending.next_if_eq(&id);
        copy.push(Verb::AddEntry, &Vec::from_iter(entry.words()));
    }
    pending.for_each(|id| add(id, copy));
    Ok(())
}

fn first_id(arguments: &Arguments<'_>) -> EntryId {
    let id = arguments.words().next();
    id.and_then(|id| EntryId::parse(id, 0)).unwrap_or_default()
}

fn split(words: &str) -> Vec<&[u8]> {
    words.split(' ').map(str::as_bytes).collect()
}

/// No entry of a stream takes less on a node, besides its fields.
pub(super) const ENTRY_BYTES_MIN: usize = 20;
const CLAIMED_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(copy: &KeyCopy) -> Vec<String> {
        let line = |(verb, arguments): (Verb, Arguments<'_>)| {
            let words = arguments.words().map(String::from_utf8_lossy);
            format!("{} {}", verb.name(), Vec::from_iter(words).join(" "))
        };
        let lines = copy.commands().map(|command| line(command.unwrap()));
        lines.map(|line| line.trim_end().to_owned()).collect()
    }

    #[test]
    fn deleted_entries_that_are_pending_get_placeholders_which_can_be_dropped() {
        let id = |ms| EntryId { ms, sequence: 0 };
        let mut stream = StreamCopy::new(KeyCopy::new(0, b"s"));
        stream.counters.last = id(7);
        stream.add_group(b"g", id(6), None);
        for ms in [1, 2, 3, 6] {
            let delivery = PendingDelivery {
                consumer: b"c".to_vec(),
                at: 9,
                count: 1,
            };
            stream.add_pending(id(ms), delivery);
        }
        for ms in [2, 4] {
            stream.add_entry(id(ms), &["a", "b"]);
        }
        let Some(Scanned::Copy(mut copy)) = stream.finish(None).unwrap() else {
            panic!("there is no copy");
        };
        let claim = "XCLAIM g c 0 1-0 2-0 3-0 6-0 TIME 9 RETRYCOUNT 1 FORCE JUSTID";
        let mut expected = vec![
            "DEL",
            "XADD 1-0",
            "XADD 2-0 a b",
            "XADD 3-0",
            "XADD 4-0 a b",
            "XADD 6-0",
            "XGROUP CREATE g 6-0 ENTRIESREAD -1",
            claim,
            "XDEL 3-0",
            "XDEL 6-0",
            "XTRIM MINID 2-0",
            "XSETID 7-0 ENTRIESADDED 2 MAXDELETEDID 0-0",
        ];
        assert_eq!(lines(&copy), expected);
        assert!(drop_placeholders(&mut copy).unwrap());
        let claim = format!("{claim} DELETED");
        expected[7] = &claim;
        expected.retain(|line| !["XADD 1-0", "XADD 3-0"].contains(line));
        assert_eq!(lines(&copy), expected);
    }
}
