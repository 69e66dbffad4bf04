//! A plain write that takes effect once, in one order with the updates of its key.
//!
//! It is sent with one version, and the homes vote on it. If a majority accepts, it is decided, and only has to be written
//! back until it has w acknowledgements. If that is no longer possible, the caller repeats it as an update, which finds out
//! from the lineage whether another update has built on it. No read can have returned it: that needs a majority too.
//!
//! If the homes disagree, the last one is waited for until it is down or has timed out. It may have accepted the write, and a
//! client may have read that. So the update then does not write over anything newer, and the result is uncertain. To keep this
//! rare, a home that is already late is not asked to vote. Stand-ins and syncing homes never vote.
//!
//! While the homes change, the side that reads ask decides: every quorum of that time includes a majority of it.

use super::{Replica, State, WriteAction, WriteOp};
use crate::plain::FirstTry;
use crate::quorum::{Voters, count, replica_bit};
use quorate_core::wire::Refusal;

/// What a write does with the replies of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The write gets a newer version whenever a replica refuses it.
    Restamping,
    /// The write waits for a majority of the homes.
    Voting,
    /// The write is decided and is being written back. A replica that holds something newer counts as having applied it.
    Copying,
    /// The write has to be repeated as an update.
    Refused,
}

impl WriteOp {
    /// Makes this a write that is sent once, with a single version on which the homes vote.
    #[must_use]
    pub const fn sent_once(mut self) -> Self {
        self.stage = Stage::Voting;
        self
    }

    /// Makes this the write-back of a record that is already decided.
    #[must_use]
    pub fn decided(mut self) -> Self {
        self.stage = Stage::Copying;
        self.replicas
            .iter_mut()
            .for_each(|home| home.is_copied_to = true);
        self
    }

    /// Lets homes that are late get the write only when it is decided, if the others can decide it. Call it before anything is sent.
    pub fn spare(&mut self, late: Voters) {
        if self.stage == Stage::Voting
            && self.deciding(|home| !late.contains(home)) >= self.majority()
        {
            for home in (0..self.homes).filter(|home| late.contains(*home)) {
                self.replicas[home].state = State::Spared;
                self.replicas[home].is_late = true;
            }
        }
    }

    /// A home that is syncing has applied the record.
    pub fn on_stored(&mut self, home: usize, actions: &mut Vec<WriteAction>) {
        self.on_vote(home, State::Stored, actions);
    }

    /// A home is down or has timed out: its vote is not waited for.
    pub fn on_absent(&mut self, home: usize, actions: &mut Vec<WriteAction>) {
        self.absent = self.absent.with(home);
        if self.stage == Stage::Voting {
            self.advance(actions);
        }
    }

    /// Whether the write is sent once, and no majority is known to have accepted it.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self.stage, Stage::Voting | Stage::Refused)
    }

    /// Whether the write is decided, and must keep its version if it is retried.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.stage == Stage::Copying
    }

    /// Whether the write may be sent again with a newer version.
    #[must_use]
    pub fn may_restamp(&self) -> bool {
        self.stage == Stage::Restamping
    }

    /// Whether every home has refused the write or was spared, so that it can start again.
    #[must_use]
    pub fn is_nowhere(&self) -> bool {
        let has_refused = |home: usize| self.refused_by & replica_bit(home) != 0;
        self.is_undecided()
            && (0..self.homes)
                .all(|home| has_refused(home) || self.replicas[home].state == State::Spared)
    }

    /// Whether the write has to be repeated as an update.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.stage == Stage::Refused
    }

    /// How the write goes on after it has failed; `None`: it does not. `may_reconnect`: a home that has failed may answer in
    /// a moment.
    pub fn first_try(&self, may_reconnect: bool) -> Option<FirstTry> {
        if self.is_refused() && self.plan.is_sloppy && self.lacks_majority() {
            return Some(FirstTry::NoMajority);
        }
        let version = self.version();
        (self.is_refused() || (self.is_undecided() && may_reconnect)).then(|| FirstTry::Undecided {
            version,
            may_be_seen: self.may_be_seen(),
        })
    }

    /// Whether so many homes have failed or are syncing that an update would find no majority either.
    fn lacks_majority(&self) -> bool {
        let may_vote = |home: usize| match self.replicas[home].state {
            State::Waiting => !self.absent.contains(home),
            State::Spared => self.replicas[home].is_late,
            State::Stored | State::Failed => false,
            State::Applied | State::Overtaken | State::Superseded | State::Promised => true,
        };
        self.refusal != Some(Refusal::OtherRing) && self.deciding(may_vote) < self.majority()
    }

    /// Whether a majority may have accepted the write, counting the homes that did not reply.
    fn may_be_seen(&self) -> bool {
        let may_hold = |home: usize| {
            matches!(
                self.replicas[home].state,
                State::Applied | State::Stored | State::Waiting | State::Failed
            ) && self.refused_by & replica_bit(home) == 0
        };
        self.deciding(may_hold) >= self.majority()
    }

    pub(super) fn on_vote(&mut self, replica: usize, state: State, actions: &mut Vec<WriteAction>) {
        self.replicas[replica].state = state;
        self.replicas[replica].is_late = false;
        if self.is_decided() || matches!(self.outcome, Some(Ok(_))) {
            self.stage = Stage::Copying;
            self.copy_to(replica, actions);
        }
        self.advance(actions);
    }

    /// Moves to the next stage if the votes allow it. Returns whether acknowledgements are to be counted.
    pub(super) fn count_votes(&mut self, actions: &mut Vec<WriteAction>) -> bool {
        let votes = |state| self.deciding(|home| self.replicas[home].state == state);
        // A majority with later writes of the same writer is as good: these began while this one was in progress.
        let accepted = votes(State::Applied).max(votes(State::Overtaken));
        let is_awaited = |home: usize| {
            self.replicas[home].state == State::Waiting && !self.absent.contains(home)
        };
        let majority = self.majority();
        if accepted >= majority {
            self.stage = Stage::Copying;
            for home in 0..self.homes {
                self.copy_to(home, actions);
                let replica = self.replicas[home];
                let is_missed = replica.state == State::Failed && self.wants_hint(home);
                if replica.is_late || is_missed {
                    self.seek(home, actions);
                }
            }
            return true;
        }
        if accepted + self.deciding(is_awaited) < majority {
            if self.has_other_way() {
                self.stage = Stage::Refused;
                self.fail(actions);
            } else if self
                .replicas
                .iter()
                .all(|replica| replica.state != State::Waiting)
            {
                // The error reports how many acknowledged, so all must have replied.
                self.fail(actions);
            }
        }
        false
    }

    /// Whether a home that has failed would take the write later.
    fn wants_hint(&self, home: usize) -> bool {
        let is_lasting = |refusal: Refusal| refusal.is_final() || refusal == Refusal::OtherRing;
        self.refused_by & replica_bit(home) == 0 || !self.refusal.is_some_and(is_lasting)
    }

    /// Whether an update or stand-ins may succeed where the votes have not.
    fn has_other_way(&self) -> bool {
        let is_final = self.refusal.is_some_and(Refusal::is_final);
        let may_pass = |replica: &Replica| match replica.state {
            State::Overtaken | State::Superseded | State::Promised => true,
            State::Stored | State::Spared => !is_final,
            State::Waiting | State::Applied | State::Failed => self.plan.is_sloppy && !is_final,
        };
        self.refusal == Some(Refusal::OtherRing) || self.replicas.iter().any(may_pass)
    }

    /// Passes a write that is decided to a replica that has refused it, or was spared.
    fn copy_to(&mut self, number: usize, actions: &mut Vec<WriteAction>) {
        let replica = &mut self.replicas[number];
        match replica.state {
            State::Overtaken | State::Superseded => replica.state = State::Applied,
            State::Promised if replica.is_copied_to => {
                // It has promised a newer ballot, whose result will probably follow in a moment.
                replica.state = State::Failed;
                self.patience = 0;
            }
            State::Promised | State::Spared => {
                replica.state = State::Waiting;
                replica.is_copied_to = true;
                actions.push(WriteAction::Copy { home: number });
            }
            State::Waiting | State::Applied | State::Stored | State::Failed => {}
        }
    }

    /// For how many of the homes that decide this is true.
    fn deciding(&self, is_so: impl Fn(usize) -> bool) -> u8 {
        count(0..self.homes, |home| {
            self.plan.voters.homes.contains(home) && is_so(home)
        })
    }

    pub(super) fn majority(&self) -> u8 {
        self.deciding(|_| true) / 2 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JointVoters, StandIn, WritePlan};
    use quorate_core::model::{HlcTime, NodeTag, Prior, Version};

    const OWN: Version = Version {
        hlc: HlcTime(5),
        node: NodeTag(2),
    };

    /// Votes of the homes in their order: accepted, newer, later write of the same writer, promised, stored while syncing, no
    /// vote, down, late, known to be late.
    fn with(is_sloppy: bool, votes: &str, need: u8) -> (WriteOp, Vec<WriteAction>) {
        let plan = WritePlan {
            need,
            voters: JointVoters::EVERYONE,
            is_sloppy,
        };
        let mut op = WriteOp::new(3, plan, OWN).sent_once();
        op.spare(Voters::those(votes.len(), |home| {
            votes.as_bytes()[home] == b'k'
        }));
        let mut actions = Vec::new();
        let newer = |node| Prior {
            live: true,
            ..Prior::of(Version {
                hlc: HlcTime(9),
                node,
            })
        };
        for (home, vote) in votes.chars().enumerate() {
            match vote {
                'a' => op.on_applied(home, OWN, Prior::default(), &mut actions),
                'n' => op.on_superseded(home, OWN, newer(NodeTag(6)), &mut actions),
                'w' => op.on_superseded(home, OWN, newer(OWN.node), &mut actions),
                'p' => op.on_promised(home, OWN, Version::default(), &mut actions),
                's' => op.on_stored(home, &mut actions),
                'v' => op.on_failed(home, OWN, Some(Refusal::NoVote), &mut actions),
                _ => op.on_late(home, &mut actions),
            }
            if vote == 'd' {
                op.on_absent(home, &mut actions);
            }
        }
        (op, actions)
    }

    fn after(votes: &str, need: u8) -> (WriteOp, Vec<WriteAction>) {
        with(false, votes, need)
    }

    #[test]
    fn a_majority_decides_and_a_split_waits_for_the_last_home() {
        for votes in ["aa", "ana", "pww", "kaa", "vaa"] {
            std::assert_matches!(after(votes, 2).0.outcome(), Some(Ok(_)), "{votes}");
        }
        for votes in ["an", "aw", "apl", "as", "ad", "all", "add", "kka"] {
            assert_eq!(after(votes, 2).1, [], "{votes}");
        }
        for votes in [
            "np", "anp", "asn", "awn", "and", "ss", "asd", "kan", "van", "vv",
        ] {
            let (op, actions) = after(votes, 2);
            assert_eq!(actions, [WriteAction::Finished], "{votes}");
            let may_be_seen = ["and", "asn", "ss", "asd"].contains(&votes);
            let expected = FirstTry::Undecided {
                version: OWN,
                may_be_seen,
            };
            assert_eq!(op.first_try(false), Some(expected), "{votes}");
        }
    }

    #[test]
    fn a_sloppy_write_without_a_majority_is_left_to_stand_ins() {
        for votes in ["add", "avd", "ss"] {
            let (op, actions) = with(true, votes, 2);
            assert_eq!(actions, [WriteAction::Finished], "{votes}");
            assert_eq!(op.first_try(false), Some(FirstTry::NoMajority), "{votes}");
        }
    }

    #[test]
    fn a_stand_in_counts_only_beyond_a_majority() {
        let (mut op, mut actions) = after("kaa", 3);
        assert_eq!(
            actions,
            [
                WriteAction::Copy { home: 0 },
                WriteAction::StandIn { home: 0 }
            ]
        );
        let stand_in = StandIn {
            home: 0,
            place: 0,
            counts: true,
        };
        let number = op.on_stand_in(0, Some(stand_in), &mut actions).unwrap();
        op.on_applied(number, OWN, Prior::default(), &mut actions);
        assert!(op.was_sloppy());
        let mut op = WriteOp::new(3, WritePlan { need: 2, ..op.plan }, OWN);
        let number = op.on_stand_in(0, Some(stand_in), &mut actions).unwrap();
        for replica in [number, 1] {
            op.on_applied(replica, OWN, Prior::default(), &mut actions);
        }
        assert_eq!(op.outcome(), None);
    }

    #[test]
    fn a_decided_write_is_copied_until_it_has_w_acknowledgements() {
        let (mut op, mut actions) = after("apa", 3);
        assert_eq!(actions, [WriteAction::Copy { home: 1 }]);
        op.on_applied(1, OWN, Prior::default(), &mut actions);
        std::assert_matches!(op.outcome(), Some(Ok(_)));
        assert_eq!(after("daa", 3).1, [WriteAction::StandIn { home: 0 }]);
    }
}
