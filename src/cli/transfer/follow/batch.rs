//! Commands of the stream that are sent to the cluster together, and what follows from their replies.

use std::collections::BTreeSet;

use super::repairs::{RepairState, Repairs};
use super::stream::StreamWrite;
use crate::cli::transfer::key_copy::{BATCH_BYTES, BATCH_KEYS, encoded};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, ServerRefusal};
use quorate_core::resp::Reply;
use quorate_env::{Clock, SystemClock};

/// Commands in the order of the stream. Each is sent once.
#[derive(Default)]
pub(super) struct WriteBatch {
    commands: Vec<Command>,
    bytes: usize,
    /// The number of the present transaction or single command.
    group: usize,
}

struct Command {
    group: usize,
    database: u32,
    encoded: Vec<u8>,
    keys: Vec<Key>,
    /// From this time on, one of its keys may have expired in the cluster.
    doubtful_from: Option<u64>,
}

/// What went wrong with a batch.
#[derive(Default)]
pub(super) struct Trouble {
    /// A command has failed, and may still take effect.
    pub(super) may_arrive_late: bool,
    pub(super) is_disconnected: bool,
}

impl WriteBatch {
    /// The commands that follow belong to another transaction, or to none.
    pub(super) const fn begin_group(&mut self) {
        self.group += 1;
    }

    pub(super) fn push(&mut self, write: &StreamWrite, keys: Vec<Key>, doubtful_from: Option<u64>) {
        let encoded = encoded(&Vec::from_iter(write.words.iter().map(Vec::as_slice)));
        self.bytes += encoded.len();
        self.commands.push(Command {
            group: self.group,
            database: write.database,
            encoded,
            keys,
            doubtful_from,
        });
    }

    /// Groups that were not added count too: the stream must be interrupted now and then.
    pub(super) const fn is_full(&self) -> bool {
        self.commands.len() >= BATCH_KEYS || self.group >= BATCH_KEYS || self.bytes >= BATCH_BYTES
    }

    /// Sends the commands, one database after the other. The keys of those that may have had a wrong effect are to be copied.
    pub(super) fn send(mut self, node: &mut RespClient, repairs: &mut Repairs) -> Trouble {
        let mut trouble = Trouble::default();
        self.commands.sort_by_key(|command| command.database);
        for commands in self
            .commands
            .chunk_by(|one, other| one.database == other.database)
        {
            let replies = (!trouble.is_disconnected)
                .then(|| exchange(commands, node).ok())
                .flatten();
            trouble.is_disconnected = replies.is_none();
            trouble.may_arrive_late |= replies.is_none();
            let mut replies = replies.into_iter().flatten();
            let latest_expiry = SystemClock.wall().0 + CLOCKS_APART_MS;
            let mut wrong = BTreeSet::new();
            for command in commands {
                let refusal = replies.next().map(|reply| ServerRefusal::of(&reply));
                trouble.may_arrive_late |=
                    refusal.iter().flatten().any(ServerRefusal::is_temporary);
                let is_wrong = !matches!(refusal, Some(None))
                    || command.doubtful_from.is_some_and(|at| at <= latest_expiry)
                    // It may have carried a wrong value to its other keys.
                    || command.keys.iter().any(|key| wrong.contains(key));
                if is_wrong {
                    wrong.extend(&command.keys);
                }
            }
            for key in wrong {
                repairs.set(key.clone(), RepairState::Wanted);
            }
        }
        trouble
    }
}

/// Sends commands of one database, those of a transaction in `MULTI`. Returns a reply for each.
fn exchange(commands: &[Command], node: &mut RespClient) -> anyhow::Result<Vec<Reply>> {
    node.select(commands[0].database)?;
    let [multi, exec] = [&b"MULTI"[..], b"EXEC"].map(|name| encoded(&[name]));
    let groups = || commands.chunk_by(|one, other| one.group == other.group);
    let mut pipeline = Vec::new();
    for group in groups() {
        let is_transaction = group.len() > 1;
        pipeline.extend(is_transaction.then_some(&multi));
        pipeline.extend(group.iter().map(|command| &command.encoded));
        pipeline.extend(is_transaction.then_some(&exec));
    }
    let mut received = node.pipeline(&pipeline)?.into_iter();
    let mut replies = Vec::with_capacity(commands.len());
    for group in groups() {
        if group.len() == 1 {
            replies.extend(received.next());
            continue;
        }
        match received.nth(group.len() + 1) {
            Some(Reply::Array(each)) if each.len() == group.len() => replies.extend(each),
            Some(refusal @ Reply::Error(_)) => {
                replies.extend(std::iter::repeat_n(refusal, group.len()));
            }
            _ => anyhow::bail!("the reply to EXEC has an unexpected form"),
        }
    }
    Ok(replies)
}

/// How far the cluster's clock may be ahead of this machine's.
pub(super) const CLOCKS_APART_MS: u64 = 500;
