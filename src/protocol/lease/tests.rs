use bytes::Bytes;

use super::grantor::RECALLS_MAX;
use super::*;
use quorate_core::model::{Body, HlcTime, Kind, Millis, NodeTag, Stamp, Summary, Version};
use quorate_core::wire::{Granted, LeaseWanted, Renewed};

const KEY: u64 = 7;
const HOLDER: NodeTag = NodeTag(9);
const ROOM: usize = usize::MAX / 2;

const fn ms(ms: u64) -> Uptime {
    Duration::from_millis(ms)
}

fn stamp(number: u64) -> Stamp {
    Stamp::fresh(Version {
        hlc: HlcTime(number),
        node: NodeTag(1),
    })
}

const fn request(session: u64, key_hash: u64) -> GrantRequest {
    GrantRequest {
        session,
        ticket: 0,
        key_hash,
        expires_at: None,
        is_writer: false,
    }
}

/// Begins or renews the session of another holder.
fn session_of(home: &mut Grantor, holder: u64, at: u64) -> Option<u64> {
    let call = Holder::new(NodeTag(holder), 2).call(NodeTag(0), None, ms(at));
    Some(
        home.renew(NodeTag(holder), call.renewal, 0, ms(at))?
            .session,
    )
}

/// One holder and two homes. The tests carry the messages, with times in milliseconds.
struct World {
    holder: Holder,
    homes: [Grantor; 2],
    stamps: [u64; 2],
    wanted_lease: LeaseWanted,
    expires_at: Option<Millis>,
}

type Exchange = (LeaseCall, Option<Renewed>);

impl World {
    fn new() -> Self {
        Self {
            holder: Holder::new(HOLDER, 2),
            homes: [1, 2].map(Grantor::new),
            stamps: [1, 1],
            wanted_lease: LeaseWanted::Nothing,
            expires_at: None,
        }
    }

    fn with_cached_value(mut self, at: u64) -> Self {
        for exchange in self.ask(at) {
            self.deliver(exchange);
        }
        self
    }

    fn ask(&mut self, at: u64) -> [Exchange; 2] {
        self.reserve(LeaseWanted::Read(2), at);
        [0, 1].map(|home| self.call(home, Some(KEY), at))
    }

    fn reserve(&mut self, wanted_lease: LeaseWanted, at: u64) {
        assert!(self.holder.reserve(b"key", KEY, wanted_lease, ms(at), ROOM));
        let homes = || Some([NodeTag(0), NodeTag(1)].into());
        assert!(self.holder.take_wanted(b"key", KEY, homes).is_some());
        self.wanted_lease = wanted_lease;
    }

    /// The holder writes a new state, and asks for a lease on it.
    fn write(&mut self, number: u64, at: u64) {
        self.reserve(LeaseWanted::Written, at);
        let value = Body::Value(Bytes::from_static(b"v"));
        assert!(self.holder.on_value(KEY, stamp(number), value, ROOM));
        for home in [0, 1] {
            self.stamps[home] = self.stamps[home].max(number);
            self.homes[home].recall(KEY, ms(at));
            let exchange = self.call(home, Some(KEY), at);
            self.deliver(exchange);
        }
    }

    fn call(&mut self, home: usize, key: Option<u64>, at: u64) -> Exchange {
        let call = self.holder.call(NodeTag(home as u64), key, ms(at));
        let mut reply = self.homes[home].renew(HOLDER, call.renewal, 0, ms(at));
        if let (Some(reply), Some(key)) = (&mut reply, key) {
            let held = Summary {
                stamp: stamp(self.stamps[home]),
                expires_at: self.expires_at,
                value_bytes: Some(1),
                kind: Kind::String,
            };
            let request = GrantRequest {
                ticket: call.ticket,
                expires_at: self.expires_at,
                is_writer: self.wanted_lease == LeaseWanted::Written,
                ..request(reply.session, key)
            };
            self.homes[home].release(reply.session, call.ticket, key, ms(at));
            let is_granted = self.homes[home].grant(request, ms(at), ROOM);
            reply.grants.push(is_granted.then_some(Granted {
                held: Some(held),
                is_long: true,
                value: Some(Bytes::from_static(b"v")),
            }));
        }
        (call, reply)
    }

    fn deliver(&mut self, exchange: Exchange) {
        let (call, reply) = exchange;
        self.holder.on_reply(&call, reply, ROOM);
    }

    fn renew(&mut self, at: u64) {
        for home in [0, 1] {
            let exchange = self.call(home, None, at);
            self.deliver(exchange);
        }
    }

    /// Delivers and acknowledges what the first home has to push.
    fn push(&mut self, at: u64) {
        let push = self.homes[0].take_push(None).unwrap();
        match &push.hashes {
            Some(hashes) => hashes
                .iter()
                .for_each(|hash| self.holder.on_recall(NodeTag(0), *hash)),
            None => self.holder.end_session(NodeTag(0)),
        }
        self.homes[0].on_acknowledged(&push, ms(at));
    }

    fn hits(&mut self, at: u64) -> bool {
        matches!(
            self.holder.look_up(b"key", KEY, Millis(at), ms(at)),
            Lookup::Hit(_)
        )
    }
}

#[test]
fn a_cached_value_needs_all_its_grants_and_live_sessions() {
    let mut world = World::new();
    let [first, second] = world.ask(0);
    world.deliver(first);
    assert!(!world.hits(1));
    world.deliver(second);
    assert!(world.hits(249) && !world.hits(250));
    world.renew(1_000);
    assert!(world.hits(1_001));
    assert_eq!(
        world
            .holder
            .look_up(b"same hash", KEY, Millis(0), ms(1_001)),
        Lookup::Missing
    );
}

#[test]
fn a_recall_that_overtakes_a_grant_voids_it() {
    let mut world = World::new();
    let late = world.ask(0);
    world.homes[0].recall(KEY, ms(1));
    world.push(2);
    world.reserve(LeaseWanted::Read(0), 3);
    for exchange in late {
        world.deliver(exchange);
    }
    assert!(!world.hits(4));
}

#[test]
fn grants_of_different_states_are_no_cached_value() {
    assert!(
        !World {
            stamps: [2, 1],
            ..World::new()
        }
        .with_cached_value(0)
        .hits(1)
    );
}

#[test]
fn a_late_reply_does_not_revive_a_session_that_was_waited_out() {
    let mut world = World::new().with_cached_value(0);
    let late = world.call(0, None, 100);
    world.homes[0].recall(KEY, ms(101));
    assert_eq!(world.homes[0].open_until(KEY, ms(101)), Some(ms(400)));
    let other = world.call(1, None, 400);
    let _lost = world.call(0, None, 400);
    world.deliver(other);
    world.deliver(late);
    assert!(!world.hits(400));
}

#[test]
fn a_renewal_brings_the_recalls_that_were_missed() {
    let mut world = World::new().with_cached_value(0);
    world.homes[0].recall(KEY, ms(500));
    assert!(world.homes[0].open_until(KEY, ms(500)).is_none() && !world.homes[0].has_pushes());
    world.renew(600);
    assert!(!world.hits(601));
    assert!(world.with_cached_value(602).hits(603));
}

#[test]
fn a_new_session_voids_the_grants_of_its_home() {
    let mut world = World::new().with_cached_value(0);
    world.homes[0] = Grantor::new(3);
    world.renew(10);
    assert!(!world.hits(11));
}

#[test]
fn a_recall_stays_open_for_every_writer_until_the_session_of_its_time_ends() {
    let mut world = World::new().with_cached_value(0);
    assert_eq!(world.homes[0].recall(KEY, ms(10)), 1);
    let other = session_of(&mut world.homes[0], 10, 200).unwrap();
    assert!(!world.homes[0].grant(request(other, KEY), ms(200), ROOM));
    let _lost = world.call(0, None, 200);
    assert_eq!(world.homes[0].recall(KEY, ms(210)), 0);
    assert_eq!(world.homes[0].open_until(KEY, ms(299)), Some(ms(300)));
    assert!(!world.homes[0].is_calm(Millis(0), ms(299)));
    assert_eq!(world.homes[0].open_until(KEY, ms(300)), None);
}

#[test]
fn a_revoked_session_does_not_come_back_with_a_late_reply() {
    let mut world = World::new().with_cached_value(0);
    let late = world.call(0, None, 1);
    world.homes[0].revoke_all(ms(2));
    assert_eq!(world.homes[0].open_until(ALL_KEYS, ms(2)), Some(ms(301)));
    world.push(3);
    assert_eq!(world.homes[0].open_until(ALL_KEYS, ms(3)), None);
    let _lost = world.call(0, None, 4);
    world.deliver(late);
    assert!(!world.hits(5));
}

#[test]
fn a_cached_value_ends_with_an_epoch_only_if_its_homes_change() {
    let mut world = World::new().with_cached_value(0);
    let call = world.holder.call(NodeTag(0), None, ms(100));
    assert_eq!(world.homes[0].renew(HOLDER, call.renewal, 1, ms(100)), None);
    assert!(
        world.homes[0].has_sessions_before(1, ms(299))
            && !world.homes[0].has_sessions_before(1, ms(300))
    );
    world.holder.on_ring(1, |_, _| true);
    let call = world.holder.call(NodeTag(0), None, ms(100));
    let renewed = world.homes[0]
        .renew(HOLDER, call.renewal, 1, ms(100))
        .unwrap();
    assert_eq!(Some(renewed.session), call.renewal.session);
    assert!(world.hits(101) && !world.homes[0].has_sessions_before(1, ms(101)));
    world.holder.on_ring(2, |_, home| home != NodeTag(0));
    assert!(!world.hits(101));

    let mut world = World::new().with_cached_value(0);
    world.holder.on_ring(4, |_, _| true);
    assert!(!world.hits(101), "the key may have moved away and back");
}

#[test]
fn a_cached_value_ends_before_the_value_expires() {
    let mut world = World {
        expires_at: Some(Millis(600)),
        ..World::new()
    }
    .with_cached_value(0);
    assert!(world.hits(99) && !world.hits(100));
}

#[test]
fn a_holder_that_keeps_delaying_requests_gets_no_session_for_a_while() {
    for (took, is_barred) in [
        ([1, 45, 1, 45, 1, 45], true),
        ([1, 290, 1, 1, 1, 1], false),
        ([30; 6], false),
    ] {
        let mut world = World::new();
        for (at, took) in (0..).step_by(300).zip(took) {
            world = world.with_cached_value(at);
            assert!(world.hits(at));
            world.homes[0].recall(KEY, ms(at));
            world.push(at + took);
        }
        assert_eq!(
            world.call(0, None, 3_000).1.is_none(),
            is_barred,
            "{took:?}"
        );
        assert!(world.call(0, None, 4_000).1.is_some());
    }
}

#[test]
fn tables_are_bounded_and_empty_themselves() {
    let mut world = World::new().with_cached_value(0);
    let session = world.call(0, None, 1).1.unwrap().session;
    let home = &mut world.homes[0];
    let holder = &mut world.holder;
    assert!(!home.grant(request(session, 8), ms(1), home.bytes()) && home.is_granted(KEY));
    assert!(!holder.reserve(b"other", 8, LeaseWanted::Written, ms(1), holder.bytes()));
    for hash in (100..).take(RECALLS_MAX + 1) {
        assert!(home.grant(request(session, hash), ms(1), ROOM));
        home.recall(hash, ms(1));
    }
    assert_eq!(home.take_push(None).unwrap().hashes, None);
    home.sweep(Millis(0), ms(301), false);
    holder.sweep(ms(1) + SLEEP_MAX, false);
    assert!(home.is_empty() && holder.is_empty());
    assert_eq!((home.bytes(), holder.bytes()), (0, 0));
}

#[test]
fn one_renewal_ends_a_long_sleep() {
    let mut world = World::new();
    for answered in world.ask(0) {
        world.deliver(answered);
    }
    let later = 50 * 60_000;
    world.holder.sweep(ms(later), false);
    world.homes[0].sweep(Millis(0), ms(later), false);
    assert_eq!(world.holder.next_renewal(ms(later)), None);
    let found = world.holder.look_up(b"key", KEY, Millis(0), ms(later));
    assert_eq!(found, Lookup::Lapsed([NodeTag(0), NodeTag(1)].into()));
    world.renew(later);
    assert!(world.hits(later));
}

#[test]
fn sessions_are_renewed_after_hits_for_as_long_as_these_pay_for_it() {
    for (hits, last_rounds) in [(0, 0), (1, 0), (16, 15)] {
        let mut world = World::new().with_cached_value(0);
        let mut rounds = Vec::new();
        for at in (0..500_000).step_by(10_000) {
            world.renew(at);
            assert!((0..hits).all(|_| world.hits(at)));
            let mut times = vec![ms(at)];
            while let Some(due) = world.holder.next_renewal(times[times.len() - 1]) {
                assert_eq!(world.holder.keep_warm(due).len(), 2);
                world.renew(due.as_millis().try_into().unwrap());
                times.push(due);
            }
            rounds.push(times.len() - 1);
        }
        assert_eq!(
            [rounds[0], rounds[49]],
            [hits.min(1) * 15, last_rounds],
            "{hits}"
        );
    }
}

#[test]
fn a_writer_gets_its_lease_during_recalls_and_uses_it_after_its_write() {
    let mut world = World::new().with_cached_value(0);
    let other = session_of(&mut world.homes[0], 10, 0).unwrap();
    assert!(world.homes[0].grant(request(other, KEY), ms(0), ROOM));
    world.write(2, 10);
    assert!(!world.homes[1].has_pushes() && world.homes[1].is_calm(Millis(0), ms(10)));
    assert_eq!(
        world.homes[0].mark(KEY, ms(10)).unwrap().holder,
        Some(NodeTag(10))
    );
    world.holder.on_written(KEY, stamp(1));
    assert!(!world.hits(11));
    world.holder.on_written(KEY, stamp(2));
    assert!(world.hits(11));
    assert_eq!(world.homes[1].recall(KEY, ms(12)), 1);

    world.stamps = [4, 4];
    world.write(3, 20);
    world.holder.on_written(KEY, stamp(3));
    assert!(!world.hits(21), "a newer write came between");
}

#[test]
fn a_late_or_repeated_call_releases_no_grant() {
    let mut world = World::new();
    let [early, _] = world.ask(0);
    let [(call, reply), _] = world.ask(1);
    let session = reply.unwrap().session;
    let home = &mut world.homes[0];
    let late = GrantRequest {
        ticket: early.0.ticket,
        ..request(session, KEY)
    };
    assert!(home.grant(late, ms(2), ROOM));
    home.recall(KEY, ms(2));
    for ticket in [early.0.ticket, call.ticket] {
        home.release(session, ticket, KEY, ms(3));
        assert!(home.open_until(KEY, ms(3)).is_some());
    }
    home.release(session, call.ticket + 1, KEY, ms(3));
    assert_eq!((home.open_until(KEY, ms(3)), home.bytes()), (None, 0));
}

#[test]
fn a_full_holder_makes_room_by_dropping_what_it_has_not_read() {
    let mut world = World::new().with_cached_value(0);
    let holder = &mut world.holder;
    let room = 100 * holder.bytes();
    let mut keys = (100..).map(|hash| (hash, ms(hash / 2)));
    while keys
        .next()
        .is_some_and(|(hash, at)| holder.reserve(b"key", hash, LeaseWanted::Read(0), at, room))
    {
    }
    assert!(world.hits(200) && world.holder.take_lack_of_room());
    world.holder.sweep(ms(200), true);
    assert!((room / 2..room * 4 / 5).contains(&world.holder.bytes()));
    assert!(world.hits(201) && !world.holder.take_lack_of_room());
}

#[test]
fn a_thousand_holders_keep_a_home_within_its_memory_and_leave_room_for_new_ones() {
    let room = 1 << 20;
    let mut home = Grantor::new(1);
    let mut granted = Vec::new();
    for round in 0..8 {
        let at = round * 10_000;
        let mut count = 0;
        // Most of them fall asleep, and none acknowledges a recall.
        for holder in round * 900..round * 900 + 1_000 {
            let session = session_of(&mut home, holder, at + holder - round * 900).unwrap();
            for key in 1..50 {
                let request = request(session, key + holder % 7 * 40);
                count += u64::from(home.grant(request, ms(at + holder - round * 900), room));
            }
            assert!(home.bytes() <= room);
        }
        granted.push(count);
        let is_short = home.take_lack_of_room();
        home.sweep(Millis(0), ms(at + 5_000), is_short);
        assert!(is_short && home.bytes() < room);
    }
    assert!(
        granted.iter().all(|count| *count > granted[0] / 8),
        "{granted:?}"
    );
}

#[test]
fn a_home_is_calm_once_its_recalls_are_acknowledged() {
    let mut world = World::new().with_cached_value(0);
    world.homes[0].recall(KEY, ms(1));
    world.renew(2);
    assert!(!world.homes[0].is_calm(Millis(0), ms(2)));
    world.push(3);
    assert!(world.homes[0].is_calm(Millis(0), ms(3)));
}

#[test]
fn bars_double_up_to_a_minute_while_the_delays_go_on() {
    let mut delays = delays::HolderDelays::default();
    let mut now = ms(0);
    let mut bars = Vec::new();
    for calm_ms in [0, 0, 0, 0, 0, 0, 0, 20_000] {
        now += ms(calm_ms);
        while !delays.is_barred(now) {
            now += ms(100);
            delays.on_wait(now.saturating_sub(ms(40)), now);
        }
        let seconds = (0..100)
            .find(|seconds| !delays.is_barred(now + ms(seconds * 1_000)))
            .unwrap();
        now += ms(seconds * 1_000);
        bars.push(seconds);
    }
    assert_eq!(bars, [2, 4, 8, 16, 32, 60, 60, 2]);
}
