//! Sends transactions to a runner, and finds out from the ledger what has become of them if it does not answer.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::work::{Location, Work};
use super::{Transactions, lock};
use crate::consensus::{UpdateError, reply_channel};
use crate::state::pubsub::repeatable_id;
use crate::trace::{self, Wait};
use quorate_command::{Change, KeyEvent, Reply, SentCommand, Step};
use quorate_core::model::NodeTag;
use quorate_core::wire::{FrameReader, call, encode};
use quorate_net::Lane;
use quorate_protocol::runner::{
    ForwardNumber, ForwardedTransaction, Ledger, OpenForwards, Receipt, Served,
};
use quorate_protocol::times::{SILENCE_MIN, probe_patience};

/// This node's present ledger for each runner.
#[derive(Default)]
pub(super) struct Accounts {
    of: BTreeMap<NodeTag, (Arc<Account>, Instant)>,
    opened: u32,
}

/// A ledger, as its sender sees it.
struct Account {
    key: Bytes,
    runner: NodeTag,
    is_created: OnceCell<bool>,
    open: Mutex<OpenForwards>,
    /// One transaction at a time watches the runner for all.
    watching: tokio::sync::Mutex<()>,
    is_silent: CancellationToken,
    /// The receipts of the open transactions, once the ledger is frozen. `None`: they cannot be read.
    frozen: OnceCell<Option<BTreeMap<u64, Receipt>>>,
}

/// What a runner has answered.
enum Answer {
    Served(Served),
    /// The runner has not got the transaction, or takes none.
    Unwilling,
    Silent,
}

impl Transactions {
    /// Has another member run a transaction. That goes on if its client leaves.
    pub(super) async fn send(&self, runner: NodeTag, work: Work) -> Result<Reply, UpdateError> {
        let env = &self.0.node.env;
        let begun = env.clock.monotonic();
        let (reply_to, reply) = reply_channel();
        let this = self.clone();
        let send = async move { reply_to.send(this.send_now(runner, &work).await) };
        env.tasks.spawn(Box::pin(send));
        let reply = reply.await;
        trace::note_wait(Wait::Lock, env.clock.monotonic() - begun);
        // Without a reply, the node is stopping.
        reply.unwrap_or(Err(UpdateError::Uncertain))
    }

    async fn send_now(&self, runner: NodeTag, work: &Work) -> Result<Reply, UpdateError> {
        let Some(account) = self.account(runner, work).await else {
            return Ok(work.redirect(Location::Here));
        };
        let number = lock(&account.open).begin();
        let mut answer = self.call(&account, number, work, true).await;
        if matches!(answer, Answer::Served(Served::NoScript)) {
            answer = self.call(&account, number, work, false).await;
        }
        let now = self.0.node.env.clock.monotonic();
        if !matches!(answer, Answer::Served(_)) {
            lock(&self.0.shunned).shun(runner, now);
        }
        let elsewhere = match answer {
            Answer::Silent | Answer::Served(Served::InDoubt) => {
                return Box::pin(self.recover(&account, number, work)).await;
            }
            Answer::Served(Served::Done {
                receipt,
                receivers,
                busy,
            }) => {
                lock(&account.open).end(number);
                if work.keeps_runners() {
                    self.on_busy(&busy, runner);
                }
                return Ok(self.reply_of(work, receipt, receivers));
            }
            Answer::Unwilling => Location::Any,
            Answer::Served(Served::Back | Served::NoScript) => Location::Here,
            Answer::Served(Served::Referred(other)) => Location::Runner(other),
            Answer::Served(Served::Frozen) => {
                self.retire(&account);
                Location::Runner(runner)
            }
        };
        lock(&account.open).end(number);
        Ok(work.redirect(elsewhere))
    }

    /// The ledger for a runner. `None`: none can be created.
    async fn account(&self, runner: NodeTag, work: &Work) -> Option<Arc<Account>> {
        let account = self.find_account(runner, work)?;
        let create = async {
            let expires_at = self.0.node.ring_time().saturating_add(self.ledger_lasts());
            let set = Change::Set(Ledger::default().encode(), Some(expires_at));
            let Ok(pending) = self.0.updater.submit(&account.key, set) else {
                return false;
            };
            matches!(pending.await, Ok(Ok(Reply::Ok)))
        };
        if !*account.is_created.get_or_init(|| create).await {
            self.retire(&account);
            return None;
        }
        Some(account)
    }

    fn find_account(&self, runner: NodeTag, work: &Work) -> Option<Arc<Account>> {
        let now = self.0.node.env.clock.monotonic();
        let mut accounts = lock(&self.0.accounts);
        // One that was not used for long might expire while it is needed.
        let unused_max = self.ledger_lasts() / 4;
        accounts.of.retain(|_, (_, used)| now < *used + unused_max);
        if let Some((account, used)) = accounts.of.get_mut(&runner) {
            *used = now;
            return Some(Arc::clone(account));
        }
        accounts.opened = accounts.opened.checked_add(1)?;
        let account = Arc::new(Account {
            key: self.ledger_key(accounts.opened, runner, &self.hashes(work))?,
            runner,
            is_created: OnceCell::new(),
            open: Mutex::default(),
            watching: tokio::sync::Mutex::default(),
            is_silent: CancellationToken::new(),
            frozen: OnceCell::new(),
        });
        accounts.of.insert(runner, (Arc::clone(&account), now));
        Some(account)
    }

    /// Later transactions get a new ledger.
    fn retire(&self, account: &Account) {
        let mut accounts = lock(&self.0.accounts);
        accounts.of.retain(|_, (open, _)| open.key != account.key);
    }

    async fn call(
        &self,
        account: &Account,
        number: ForwardNumber,
        work: &Work,
        has_names: bool,
    ) -> Answer {
        let node = &self.0.node;
        let Some(forwarded) = self.encoded(account, number, work, has_names) else {
            return Answer::Served(Served::Back);
        };
        let lane = Lane::for_requests(1, forwarded.len());
        let deadline = node.env.clock.monotonic() + self.order_wait_max() + 3 * node.timeout;
        let forwarded = ByteSlice::new(&forwarded);
        let call = node.call_on_keys(account.runner, lane, deadline);
        let sent = call.send_one(call::Run { forwarded }, |reply, _| {
            Ok(match reply {
                Ok(ran) => Answer::Served(FrameReader::new(ran.outcome).read()?),
                Err(call::NoReply::Refused(_)) => Answer::Unwilling,
                Err(call::NoReply::Unexpected) => Answer::Silent,
            })
        });
        let Ok(replied) = sent else {
            return Answer::Unwilling;
        };
        let watch = async {
            let _turn = account.watching.lock().await;
            let p95 = node.contacts.slow_after([account.runner].into_iter());
            let patience = probe_patience(p95, node.timeout);
            node.silence_of(account.runner, SILENCE_MIN, patience).await;
            account.is_silent.cancel();
        };
        tokio::select! {
            biased;
            answer = replied => answer.unwrap_or(Answer::Silent),
            () = account.is_silent.cancelled() => Answer::Silent,
            () = watch => Answer::Silent,
        }
    }

    fn encoded(
        &self,
        account: &Account,
        number: ForwardNumber,
        work: &Work,
        has_names: bool,
    ) -> Option<Vec<u8>> {
        let commands = work.slices.iter().flatten();
        let commands = commands.map(|(database, multi_key)| SentCommand::of(*database, multi_key));
        let mut commands: Vec<_> = commands.collect::<Option<_>>()?;
        let names = self.0.updater.proposer().script_names();
        let mut source_bytes = 0;
        for source in commands.iter_mut().filter_map(SentCommand::source_mut) {
            if has_names {
                *source = names.name(source);
            }
            source_bytes += source.len();
        }
        (source_bytes <= SOURCES_BYTES_MAX).then_some(())?;
        let forwarded = ForwardedTransaction {
            ledger: account.key.clone(),
            number,
            commands,
            has_names,
            wants_events: lock(&work.notes).host.wants_events(),
            replies_max: work.replies_max,
            silent: self.silent_runners(),
        };
        let mut encoded = Vec::new();
        encode(&forwarded, &mut encoded);
        Some(encoded)
    }

    /// Freezes the ledger, and replies from it. A forwarded transaction without a receipt runs again.
    async fn recover(
        &self,
        account: &Account,
        number: ForwardNumber,
        work: &Work,
    ) -> Result<Reply, UpdateError> {
        self.retire(account);
        let frozen = account.frozen.get_or_init(|| self.freeze(account, work));
        let receipts = frozen.await.as_ref().ok_or(UpdateError::Uncertain)?;
        let Some(receipt) = receipts.get(&number.own).cloned() else {
            return Ok(work.redirect(Location::Any));
        };
        let receivers = work.messenger.count(&receipt.messages).await;
        Ok(self.reply_of(work, receipt, receivers))
    }

    /// Also publishes the messages of the open transactions, because the runner may not have. Nodes that have them drop them.
    async fn freeze(&self, account: &Account, work: &Work) -> Option<BTreeMap<u64, Receipt>> {
        self.0.stats.runners_lost.fetch_add(1, Ordering::Relaxed);
        let key = &account.key;
        let freeze = Change::Step(Step::Freeze);
        let pending = self.0.updater.submit(key, freeze.clone());
        let frozen = self.finish_read(key, freeze, pending, self.step_deadline());
        let mut receipts = match frozen.await {
            Ok(Reply::Bulk(value)) => Ledger::decode(&value)?.receipts()?,
            _ => return None,
        };
        receipts.retain(|(forwarded, ..)| lock(&account.open).is_open(*forwarded));
        let ledger = self.0.node.hasher.hash(key);
        let mut messages = Vec::new();
        let mut ids = Vec::new();
        for (_, first, receipt) in &receipts {
            let numbers = (*first..).take(receipt.messages.len());
            ids.extend(numbers.map(|number| Some(repeatable_id(ledger, number))));
            messages.extend_from_slice(&receipt.messages);
        }
        work.messenger.deliver(&messages, &ids).await;
        let by_number = receipts.into_iter();
        Some(
            by_number
                .map(|(forwarded, _, receipt)| (forwarded, receipt))
                .collect(),
        )
    }

    /// Leaves the notes as a run on this node would have.
    fn reply_of(&self, work: &Work, receipt: Receipt, receivers: Vec<u64>) -> Reply {
        self.0.stats.sent.fetch_add(1, Ordering::Relaxed);
        let events = receipt.events.into_iter();
        let events = events.filter_map(|(event, key)| Some((KeyEvent::of_number(event)?, key)));
        let mut notes = lock(&work.notes);
        notes.host.begin();
        notes.host.set_events(events.collect());
        notes.unlisted.clear();
        notes.receivers = receivers;
        Reply::Array(receipt.replies)
    }
}

/// The sources of the scripts in one transaction, if the runner does not know them yet.
const SOURCES_BYTES_MAX: usize = 2 * 1024 * 1024;
