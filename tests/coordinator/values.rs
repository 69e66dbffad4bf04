//! What a record holds: content versions, and locks and field expiries beside large values.

use bytes::Bytes;
use proptest::prelude::*;
use quorate::command::{
    Change, Context, Limit, Reply, Sighting, State, Step, StepReply, Write, is_unchanged,
};
use quorate::model::{
    Body, Database, HlcTime, KeyLock, Kind, Millis, NodeTag, Record, RecordRef, StoredCollection,
    TransactionId, Version, changes, patched,
};

/// A key as its proposer holds it, and as a home does that gets only differences.
#[derive(Default)]
struct Key {
    record: Option<Record>,
    copy: Option<StoredCollection>,
    now: u64,
    ballots: u64,
    /// Bytes in replies, steps and results.
    sent: usize,
    /// Bytes of collections that results have not shared with the record before.
    copied: usize,
}

impl Key {
    fn with(commands: &[&str]) -> Self {
        let mut key = Self::default();
        commands.iter().for_each(|command| drop(key.run(command)));
        (key.sent, key.copied) = (0, 0);
        key
    }

    fn run(&mut self, command: &str) -> Reply {
        self.apply(Change::of(command))
    }

    fn apply(&mut self, change: Change) -> Reply {
        self.batch(&[change]).remove(0)
    }

    /// The result is accepted even if nothing has changed, as after a round in which the homes disagreed.
    fn batch(&mut self, changes: &[Change]) -> Vec<Reply> {
        self.ballots += 1;
        let ballot = Version {
            hlc: HlcTime(self.ballots),
            node: NodeTag(1),
        };
        let mut state = State::of(self.record.as_ref(), Millis(self.now)).under(ballot, true);
        let replies: Vec<_> = changes
            .iter()
            .map(|change| self.make(change, &mut state))
            .collect();
        self.sent += changes.iter().map(Change::bytes).sum::<usize>();
        self.sent += replies.iter().map(Reply::bytes).sum::<usize>();
        let difference = self
            .record
            .as_ref()
            .and_then(|before| state.difference(before));
        self.accept(state.record(ballot), difference.as_deref());
        replies
    }

    fn make(&self, change: &Change, state: &mut State) -> Reply {
        let context = Context {
            now: Millis(self.now),
            lead: quorate::model::Lead::NONE,
            database: Database::default(),
            value_bytes_max: 1 << 30,
            bounds: &quorate::command::Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        change.make(state, context)
    }

    fn accept(&mut self, record: Record, difference: Option<&[u8]>) {
        let whole = record.whole().cloned().unwrap_or_default();
        self.sent += difference.map_or(whole.len(), <[u8]>::len);
        let shared: Vec<_> = self
            .record
            .iter()
            .flat_map(parts)
            .map(|part| part.as_ptr())
            .collect();
        let new = parts(&record)
            .into_iter()
            .filter(|part| !shared.contains(&part.as_ptr()));
        self.copied += new.map(|part| part.len()).sum::<usize>();
        if let Some((before, difference)) = self.record.as_ref().zip(difference) {
            let flat = patched(before.whole().unwrap(), difference).unwrap();
            assert!(
                flat == whole,
                "earlier versions apply it to the encoded value"
            );
        }
        let decoded = StoredCollection::decode(record.kind, &whole);
        let copy = self.copy.take().zip(difference);
        let copy = copy.map(|(copy, difference)| copy.patched(record.kind, difference).unwrap());
        if let Some((copy, decoded)) = copy.as_ref().zip(decoded.as_ref()) {
            assert!(copy.encode() == whole);
            let [one, other] = [copy, decoded].map(|of| {
                of.expiries
                    .iter()
                    .flat_map(|all| all.passed(Millis(u64::MAX)))
            });
            assert!(
                one.eq(other),
                "the order of the expiries follows the differences"
            );
        }
        (self.record, self.copy) = (Some(record), copy.or(decoded));
    }

    fn watch(&mut self) -> Sighting {
        self.apply(Change::ReadUpTo(0, None)).sighting().unwrap()
    }

    /// Runs a command in a transaction that takes so long. Its node has not received the lock yet.
    fn transact(&mut self, command: &str, ms: u64) -> Reply {
        let own = self.record.clone();
        let reply = self.apply(Change::Step(Step::LockUpTo(LOCK, 0)));
        let base = State::of_reply(&reply, own.as_ref()).unwrap();
        let mut state = base.clone();
        let reply = self.make(&Change::of(command), &mut state);
        let write = if state.is_changed() {
            state.to_write(Some(&base))
        } else {
            Write::Nothing
        };
        self.now += ms;
        assert_eq!(
            self.apply(Change::Read),
            Reply::Step(StepReply::Locked(LOCK))
        );
        let unlocked = self.apply(Change::Step(Step::Unlock(LOCK.id, write)));
        assert_eq!(unlocked, Reply::Step(StepReply::Unlocked(true)));
        reply
    }
}

fn parts(record: &Record) -> Vec<Bytes> {
    let Body::Large(large) = &record.body else {
        return record.whole().into_iter().cloned().collect();
    };
    let expiries = large.entries().expiries.iter().flat_map(|of| of.parts());
    expiries.chain(large.entries().collection.parts()).collect()
}

/// A command with so many arguments, in each of which `#` is its number.
pub(crate) fn many(command: &str, count: usize, argument: &str) -> String {
    let arguments = (0..count).map(|number| argument.replace('#', &number.to_string()));
    format!("{command} {}", arguments.collect::<Vec<_>>().join(" "))
}

#[test]
fn only_writes_change_the_content_version() {
    let large = many("RPUSH k", 1_000, "element-#");
    for before in [
        &[][..],
        &["SET k v", "GETDEL k"],
        &["SET k v"],
        &["SET k v PX 5000"],
        &["HSETEX k PX 5000 FIELDS 1 f v"],
        &[&large],
    ] {
        let mut key = Key::with(before);
        let (seen, ttl) = (key.watch(), key.run("PTTL k"));
        key.transact("TYPE k", 0);
        for unchanging in ["SET k w IFEQ other", "HDEL k other", "SREM k other"] {
            key.run(unchanging);
        }
        assert_eq!((key.watch(), key.run("PTTL k")), (seen, ttl));
        key.run("SET k v");
        let stamp = key.record.as_ref().unwrap().stamp();
        assert_eq!(stamp.expiry, stamp.value, "a write stores one version");
        assert!(!is_unchanged(seen, key.watch()));
        key.transact("GETDEL k", 0);
        assert!(!is_unchanged(seen, key.watch()));
    }
}

#[test]
fn expiry_is_a_change_and_the_purge_of_a_tombstone_is_none() {
    let mut key = Key::with(&["SET k v PX 10"]);
    let live = key.watch();
    key.now = 10;
    let expired = key.watch();
    assert!(!is_unchanged(live, expired));
    key.record = None;
    assert!(is_unchanged(expired, key.watch()));
    assert!(!is_unchanged(live, key.watch()));
}

#[test]
fn reads_between_the_writes_of_one_batch_see_different_versions() {
    let mut key = Key::with(&["SET k 0"]);
    let (read, add) = (|| Change::Read, || Change::of("INCR k"));
    let replies = key.batch(&[read(), add(), read(), add(), read()]);
    let seen: Vec<_> = replies.iter().filter_map(Reply::sighting).collect();
    let now = key.watch();
    assert_ne!(seen[0], seen[1]);
    assert!(
        seen.iter()
            .map(|seen| is_unchanged(*seen, now))
            .eq([false, false, true])
    );
}

#[test]
fn a_copy_with_other_content_does_not_stand_in_for_an_omitted_value() {
    let mut key = Key::with(&["SET k a"]);
    let stale = key.record.clone();
    key.run("SET k b");
    let reply = key.apply(Change::Step(Step::LockUpTo(LOCK, 0)));
    assert_eq!(State::of_reply(&reply, stale.as_ref()), None);
    assert_eq!(State::of_reply(&reply, None), None);
    let state = State::of_reply(&reply, key.record.as_ref()).unwrap();
    assert_eq!(state.whole().unwrap().value, "b");
}

#[test]
#[ignore = "slow without optimisation"]
fn commands_and_transactions_cost_what_they_touch() {
    let list = many("RPUSH k", 10_000, "an-element-of-the-list-#");
    let ranking = many("ZADD k", 10_000, "# a-member-of-the-set-#");
    let hash = many("HSET k", 10_000, "field-# #");
    let all = many("HEXPIRE k 100 FIELDS 10000", 10_000, "field-#");
    let one = "HEXPIRE k 100 FIELDS 1 field-7";
    for (before, command) in [
        (&[list.as_str()][..], "LPOP k"),
        (&[&list, "EXPIRE k 100"], "RPUSH k more"),
        (&[&ranking], "ZINCRBY k 4000 a-member-of-the-set-7"),
        (&[&hash], one),
        (&[&hash, one], "HINCRBY k field-8 1"),
        (&[&hash, one], "HPERSIST k FIELDS 1 field-7"),
        (&[&hash, &all], "HSETEX k EX 5 FIELDS 1 z 1"),
    ] {
        let mut key = Key::with(before);
        let before = key.watch();
        key.transact(command, 1);
        assert_ne!(key.watch(), before, "{command}");
        key.run(command);
        assert!(key.record.unwrap().value_bytes() > 200_000);
        assert!(key.sent < 1_500, "{command}: {}", key.sent);
        assert!(key.copied < 20_000, "{command}: {}", key.copied);
    }
}

#[test]
fn a_long_string_is_not_sent_for_its_lock() {
    let mut key = Key::with(&["SETRANGE k 99999 x"]);
    assert_eq!(key.transact("APPEND k y", 0), Reply::Integer(100_001));
    assert_eq!(key.run("GETRANGE k -2 -1"), Reply::Bulk("xy".into()));
    assert!(key.sent < 1_000, "{}", key.sent);
}

#[test]
fn many_expired_fields_are_hidden_at_once_and_removed_bit_by_bit() {
    let mut key = Key::with(&[
        &many("HSETEX k PX 10 FIELDS 3000", 3_000, "field-# #"),
        "HSET k stays 1",
    ]);
    let bytes = key.record.as_ref().unwrap().value_bytes();
    key.now = 10;
    assert_eq!(key.run("HGET k field-2000"), Reply::Nil);
    assert_eq!(key.run("HLEN k"), Reply::Integer(1));
    assert_eq!(key.run("HINCRBY k field-2000 1"), Reply::Integer(1));
    assert!(key.copied < 20_000, "{}", key.copied);
    assert!((bytes - 1_000..bytes - 200).contains(&key.record.as_ref().unwrap().value_bytes()));
    assert_eq!(
        key.run("HDEL k stays field-2000 field-999"),
        Reply::Integer(2)
    );
    assert!(!key.record.unwrap().is_value());
}

#[test]
fn a_value_that_expires_under_a_lock_still_gets_its_write() {
    for (command, length) in [("PERSIST k", 1_000), ("LPOP k", 0), ("LLEN k", 0)] {
        let mut key = Key::with(&[&many("RPUSH k", 1_000, "element-#"), "PEXPIRE k 10"]);
        key.transact(command, 20);
        assert_eq!(key.run("LLEN k"), Reply::Integer(length), "{command}");
    }
}

#[test]
fn a_difference_without_sections_applies_only_to_the_encoded_value() {
    let mut key = Key::with(&[&many("RPUSH k", 1_000, "element-#")]);
    let before = key.copy.clone().unwrap();
    key.apply(Change::Step(Step::Lock(LOCK)));
    let after = key.copy.unwrap().encode();
    let difference = quorate::model::difference(&[before.encode()], &[after]).unwrap();
    assert_eq!(changes(&difference).unwrap().len(), 1);
    assert!(!before.takes(Kind::Locked, &difference));
}

#[test]
fn a_rewrite_keeps_the_content_version_of_a_hash_whose_fields_expire() {
    let mut key = Key::with(&["HSETEX k PX 10 FIELDS 1 f v"]);
    key.watch();
    let record = RecordRef::from(key.record.as_ref().unwrap());
    assert!(record.expiry.version < record.version);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    #[ignore = "slow without optimisation"]
    fn fields_expire_as_in_a_map(steps in prop::collection::vec((0..5_u8, 0..600_usize, 0..40_u64, any::<bool>()), 1..60)) {
        let mut key = Key::with(&[&many("HSET k", 520, "field-# 0"), &many("HPEXPIRE k 30 FIELDS 300", 300, "field-#")]);
        let mut ends = [[30].repeat(300), [u64::MAX].repeat(220), [0].repeat(80)].concat();
        for (what, field, ms, is_multi_key) in steps {
            let (now, end) = (key.now, ends[field]);
            let if_live = |new| if end > now { new } else { end };
            let (command, end) = match what {
                0 => (format!("HSET k field-{field} 1"), u64::MAX),
                1 => (format!("HDEL k field-{field}"), 0),
                2 => (format!("HPEXPIRE k {ms} FIELDS 1 field-{field}"), if_live(now + ms)),
                3 => (format!("HPERSIST k FIELDS 1 field-{field}"), if_live(u64::MAX)),
                _ => (format!("HINCRBY k field-{field} 1"), if end > now { end } else { u64::MAX }),
            };
            ends[field] = end;
            if is_multi_key { key.transact(&command, ms / 4) } else { key.run(&command) };
            let live = ends.iter().filter(|end| **end > key.now).count();
            prop_assert_eq!(key.run("HLEN k"), Reply::Integer(live.try_into().unwrap()));
            let all = key.run("HGETALL k");
            prop_assert!(matches!(all, Reply::Entries(all) if all.len() == live));
        }
    }
}

const LOCK: KeyLock = KeyLock {
    id: TransactionId {
        coordinator: NodeTag(7),
        slot: 0,
        number: 1,
    },
    begun: HlcTime(0),
};
