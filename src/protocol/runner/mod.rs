//! Transactions that contend for keys are run by one member, which keeps its locks for a while.
//!
//! A node that finds a key busy sends its transactions there as [`ForwardedTransaction`]s, for as long as the key stays busy
//! ([`BusyKeys`](crate::BusyKeys)). Any member can be the *runner*. Nothing is elected: if two meet, locks keep them apart, and the one with the
//! greater tag refers its callers to the other.
//!
//! # Why a forwarded transaction is applied once
//!
//! Each sender has a [`Ledger`] for each runner: an ordinary key in the hidden database. The runner locks it with the
//! transaction's keys, runs the transaction only if the ledger is open, and adds a [`Receipt`] to it. So the receipt is committed with the writes,
//! or not at all.
//!
//! A sender that gets no answer *freezes* its ledger. That is an update like any other: it waits for the lock, and ends a silent
//! owner. Afterwards the receipt is there or never will be. If it is there, it has the reply and the messages. If not, the
//! transaction can be sent anywhere. If the ledger itself is lost, the client gets `UNCERTAIN`. Only the sender lets receipts go.
//!
//! # Why a term is atomic
//!
//! A [`Term`] is one transaction to the homes of its keys, with one lock on each and one decision record. Its groups
//! are committed one after the other, each with the writes of all so far, and no key is unlocked before the last one.
//! So each group has seen current values.
//!
//! Another node, or a runner in doubt, *closes* the term before it unlocks a key. One record orders that against the commits,
//! so all who unlock see the same writes. A group that only reads commits too: that shows that the term was still open.
//! The record serves another term only when all keys are unlocked.
//!
//! A flush removes locks without asking their owners. So if a member has not confirmed it, its reply waits for [`TERM_MAX`].
//! A group that begins after that belongs to a term whose locks have brought the news.

mod choice;
mod forwarded;
mod ledger;
mod term;

pub use self::choice::{ShunnedRunners, defers_to};
pub use self::forwarded::{ForwardedTransaction, Served};
pub use self::ledger::{ForwardNumber, Ledger, OpenForwards, Receipt};
pub use self::term::{TERM_MAX, Term, gap_for};
