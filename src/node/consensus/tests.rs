//! Each update is applied at most once, and exactly once if it was acknowledged. The state machines and stores are
//! tested without a network: messages are lost, delayed and duplicated, and plain read repairs come in between.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use quorate_command::{Change, Limit};
use quorate_core::model::{
    Database, HashedKey, HlcTime, KeyHasher, Lead, Millis, NodeTag, OwnPromise, PartitionId,
    Record, RecordRef, Version,
};
use quorate_protocol::{
    JointVoters, Lineage, Promise, Proposed, UpdateAction, UpdateId, UpdateOp, UpdatePlan, Updated,
    Updates,
};
use quorate_store::{Accepted, Limits, Promised, PromisedRecord, Proposal, Store};

const HOMES: usize = 3;
const PLAN: UpdatePlan = UpdatePlan {
    lead: Lead::NONE,
    homes: HOMES,
    need: 2,
    voters: JointVoters::EVERYONE,
    database: Database::SYSTEM,
    value_bytes_max: 100_000,
    ring: 1,
    is_ordered: true,
};

fn key() -> HashedKey<'static> {
    HashedKey {
        bytes: b"k",
        hash: KeyHasher::new("test").hash(b"k"),
        partition: PartitionId(0),
    }
}

#[derive(Debug, Clone)]
enum Message {
    Promise(Version),
    Accept(Box<Proposed>, Option<OwnPromise>),
    Promised(Version, Promise),
    Accepted(Version),
    Preempted(Version, Version),
}

#[derive(Default)]
struct Proposer {
    queue: VecDeque<Updates>,
    op: Option<UpdateOp>,
}

struct Coordinator {
    updates: Updates,
    at: usize,
    is_renewed: bool,
}

struct World {
    rng: u64,
    clock: u64,
    stores: Vec<Store>,
    proposers: Vec<Proposer>,
    coordinators: Vec<Coordinator>,
    /// The messages in flight, each with its proposer and its home.
    messages: Vec<(usize, usize, Message)>,
    acknowledged: Vec<UpdateId>,
}

impl World {
    fn new(seed: u64) -> Self {
        let limits = Limits {
            partitions: 16,
            tombstone_age: Duration::from_secs(600),
        };
        let store = |_| Store::new(KeyHasher::new("test"), limits);
        let mut world = Self {
            rng: seed | 1,
            clock: HlcTime::from_millis(Millis(10_000)).0,
            stores: (0..HOMES).map(store).collect(),
            proposers: (0..HOMES).map(|_| Proposer::default()).collect(),
            coordinators: Vec::new(),
            messages: Vec::new(),
            acknowledged: Vec::new(),
        };
        for coordinator in 0..3 {
            let updates = world.updates(coordinator, 1);
            world.coordinators.push(Coordinator {
                updates,
                at: usize::try_from(coordinator).unwrap() % HOMES,
                is_renewed: false,
            });
            world.send(usize::try_from(coordinator).unwrap());
        }
        world
    }

    fn dice(&mut self, sides: u64) -> u64 {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        (self.rng >> 11) % sides
    }

    fn home(&mut self) -> usize {
        usize::try_from(self.dice(HOMES as u64)).unwrap()
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn updates(&mut self, coordinator: u64, sequence: u64) -> Updates {
        let command = format!("APPEND k {coordinator}.{sequence};");
        Updates {
            id: UpdateId {
                coordinator: NodeTag(coordinator),
                sequence,
            },
            begun: HlcTime(self.tick()),
            is_open: false,
            proposed: Vec::new(),
            reply_bytes: None,
            changes: vec![Change::of(&command)],
        }
    }

    fn send(&mut self, coordinator: usize) {
        let Coordinator { updates, at, .. } = &self.coordinators[coordinator];
        self.proposers[*at].queue.push_back(updates.clone());
    }

    /// The coordinator goes on to its next updates.
    fn go_on(&mut self, coordinator: usize) {
        let UpdateId {
            coordinator: tag,
            sequence,
        } = self.coordinators[coordinator].updates.id;
        let updates = self.updates(tag.0, sequence + 1);
        self.coordinators[coordinator].updates = updates;
        self.coordinators[coordinator].is_renewed = false;
        self.send(coordinator);
    }

    fn next_home(&mut self, coordinator: usize) {
        let at = self.home();
        self.coordinators[coordinator].at = at;
        self.send(coordinator);
    }

    fn on_updated(&mut self, proposer: usize, updates: &Updates, updated: &Updated) {
        let number = usize::try_from(updates.id.coordinator.0).unwrap();
        let Some(coordinator) = self.coordinators.get_mut(number) else {
            return;
        };
        if coordinator.updates.id != updates.id || coordinator.at != proposer {
            return;
        }
        match updated {
            Updated::Applied(_) | Updated::Lost(_) => {
                self.acknowledged.push(updates.id);
                self.go_on(number);
            }
            Updated::TooOld if coordinator.updates.is_open => self.go_on(number),
            Updated::TooOld => {
                self.clock += 1;
                coordinator.updates.begun = HlcTime(self.clock);
                coordinator.is_renewed = true;
                self.send(number);
            }
            Updated::NotApplied(_) => self.next_home(number),
            Updated::Unknown => {
                coordinator.updates.is_open = true;
                self.next_home(number);
            }
        }
    }

    fn ballot(&mut self, proposer: usize, past: Version) -> Version {
        self.clock = self.clock.max(past.hlc.0);
        Version {
            hlc: HlcTime(self.tick()),
            node: NodeTag(2 * (10 + proposer as u64)).of_updates(),
        }
    }

    /// Performs an action of a state machine.
    fn act(&mut self, proposer: usize, mut op: UpdateOp, action: Option<UpdateAction>) {
        let message = match action {
            // This is done where the action is returned: see `evaluate`.
            None | Some(UpdateAction::Evaluate) => None,
            Some(UpdateAction::Promise) => Some(Message::Promise(op.ballot())),
            Some(UpdateAction::Accept) => op
                .proposal()
                .cloned()
                .map(|proposed| Message::Accept(proposed.into(), op.offered())),
            Some(UpdateAction::Retry { past, .. }) => {
                let ballot = self.ballot(proposer, past);
                let action = op.begin(ballot, Millis(10_000));
                if self.dice(3) > 0 {
                    op.try_one_round(proposer);
                }
                return self.act(proposer, op, Some(action));
            }
            Some(UpdateAction::Finished) => {
                for ballot in op.unused() {
                    let home = self.home();
                    self.stores[home].release(key(), ballot);
                }
                for (updates, updated) in op.outcomes() {
                    self.on_updated(proposer, &updates, &updated);
                }
                return;
            }
        };
        for home in 0..HOMES {
            let is_for_home = if op.is_preparing() {
                op.to_ask().contains(home)
            } else {
                op.offered().is_none() || home != proposer
            };
            self.messages.extend(
                message
                    .clone()
                    .filter(|_| is_for_home)
                    .map(|message| (proposer, home, message)),
            );
        }
        self.proposers[proposer].op = Some(op);
    }

    fn begin(&mut self, proposer: usize) {
        let this = &mut self.proposers[proposer];
        if this.op.is_some() || this.queue.is_empty() {
            return;
        }
        let op = UpdateOp::new(PLAN, this.queue.drain(..).collect());
        let action = UpdateAction::Retry {
            past: Version::default(),
            pause: Duration::ZERO,
        };
        self.act(proposer, op, Some(action));
    }

    fn deliver(&mut self, proposer: usize, home: usize, message: Message) {
        let now = HlcTime(self.clock);
        let store = &self.stores[home];
        let answer = match &message {
            Message::Promise(ballot) => {
                let promised =
                    store.promise(key(), *ballot, now, |record, lineage, floors| Promise {
                        record: record.map(whole),
                        lineage: Lineage::of_home(lineage.unwrap_or_default(), floors.scope),
                        floor: floors.evicted,
                    });
                Some(match promised {
                    Promised::Promised(promise) => Message::Promised(*ballot, promise),
                    Promised::Refused { by } => Message::Preempted(*ballot, by),
                    Promised::Full => return,
                })
            }
            Message::Accept(proposed, own) => {
                let ballot = proposed.record.version;
                let proposal = Proposal {
                    record: (&proposed.record).into(),
                    lineage: &proposed.lineage.encode(),
                    base: None,
                    own: *own,
                };
                Some(match store.accept(key(), proposal, now) {
                    Accepted::Accepted => {
                        if own.is_some() {
                            self.messages.push((
                                proposer,
                                proposer,
                                Message::Accept(proposed.clone(), None),
                            ));
                        }
                        Message::Accepted(ballot)
                    }
                    Accepted::Refused { by } => Message::Preempted(ballot, by),
                })
            }
            _ => None,
        };
        if let Some(answer) = answer {
            self.messages.push((proposer, home, answer));
            return;
        }
        let Some(mut op) = self.proposers[proposer].op.take() else {
            return;
        };
        let action = match message {
            Message::Promised(ballot, promise) => {
                let action = op.on_promise(home, ballot, promise);
                evaluate(&mut op, action)
            }
            Message::Accepted(ballot) => op.on_accepted(home, ballot),
            Message::Preempted(ballot, by) => op.on_preempted(home, ballot, by),
            Message::Promise(_) | Message::Accept(..) => None,
        };
        self.act(proposer, op, action);
    }

    /// A plain read repairs one copy from another: it carries no lineage.
    fn repair(&mut self) {
        let from = self.home();
        let to = self.home();
        let record =
            self.stores[from].read(key(), Millis(10_000), |held: Option<RecordRef<'_>>| {
                held.map(|held| held.to_record())
            });
        if let Some(record) = record {
            self.stores[to].apply(key(), (&record).into(), Millis(10_000));
        }
    }

    fn step(&mut self) {
        match self.dice(20) {
            0 => self.repair(),
            1 => {
                let coordinator = self.home();
                self.coordinators[coordinator].updates.is_open = true;
                self.next_home(coordinator);
            }
            2 => {
                let proposer = self.home();
                if let Some(mut op) = self.proposers[proposer].op.take() {
                    let action = match self.dice(6) {
                        0 => Some(op.on_deadline()),
                        _ => op.on_slow(),
                    };
                    self.act(proposer, op, action);
                }
            }
            3 => {
                let proposer = self.home();
                self.begin(proposer);
            }
            _ if self.messages.is_empty() => {
                let proposer = self.home();
                self.begin(proposer);
            }
            dice => {
                let last = self.messages.len() as u64;
                let place = usize::try_from(self.dice(last)).unwrap();
                let message = match dice {
                    // A declined offer must not have a duplicate that is accepted. QUIC delivers each call once.
                    4 if !matches!(self.messages[place].2, Message::Accept(_, Some(_))) => {
                        self.messages[place].clone()
                    }
                    _ => self.messages.swap_remove(place),
                };
                if dice != 5 {
                    let (proposer, home, message) = message;
                    self.deliver(proposer, home, message);
                }
            }
        }
        self.messages.truncate(200);
    }

    /// What a majority holds in the end.
    fn value(&mut self) -> Bytes {
        self.messages.clear();
        self.coordinators.clear();
        let look = Updates {
            id: UpdateId {
                coordinator: NodeTag(99),
                sequence: 1,
            },
            begun: HlcTime(self.tick()),
            is_open: false,
            proposed: Vec::new(),
            reply_bytes: None,
            changes: vec![Change::Read],
        };
        for proposer in &mut self.proposers {
            *proposer = Proposer::default();
        }
        self.clock += 1_000;
        self.proposers[0].queue.push_back(look);
        self.begin(0);
        while let Some((proposer, home, message)) = self.messages.pop() {
            self.deliver(proposer, home, message);
        }
        let newest = (0..HOMES).filter_map(|home| {
            self.stores[home].read(key(), Millis(10_000), |held: Option<RecordRef<'_>>| {
                held.map(|held| held.to_record())
            })
        });
        let newest = newest.max_by_key(|record| record.stamp());
        let value = newest.and_then(|record| record.whole().cloned());
        value.unwrap_or_default()
    }
}

/// Evaluates updates at once if the state machine asks for it.
fn evaluate(op: &mut UpdateOp, action: Option<UpdateAction>) -> Option<UpdateAction> {
    match op.evaluation(Millis(0), quorate_core::model::Flushes::default()) {
        Some(evaluation) => op.on_evaluated(evaluation.run(&Limit::of_steps())),
        None => action,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    #[ignore = "slow without optimisation"]
    fn each_update_is_applied_once(seed in any::<u64>()) {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        let acknowledged = std::mem::take(&mut world.acknowledged);
        let value = world.value();
        let mut applied = BTreeMap::<&[u8], u32>::new();
        for tag in value.split(|byte| *byte == b';').filter(|tag| !tag.is_empty()) {
            *applied.entry(tag).or_default() += 1;
        }
        for (tag, times) in &applied {
            prop_assert_eq!(*times, 1, "{}", String::from_utf8_lossy(tag));
        }
        for UpdateId { coordinator, sequence } in acknowledged {
            let tag = format!("{}.{sequence}", coordinator.0);
            prop_assert!(applied.contains_key(tag.as_bytes()), "{tag} is lost");
        }
    }
}

fn whole(record: PromisedRecord<'_>) -> Record {
    match record {
        PromisedRecord::Whole(record) => record.to_record(),
        PromisedRecord::Large(held) => panic!("{held:?}"),
    }
}
