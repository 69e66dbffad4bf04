//! Reads and updates of entries and tags. They need a majority of the homes at every level, and use no stand-ins: a delete
//! that waits in a hint would lose to a fill.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::consensus::UpdateError;
use crate::coordinator::{Action, Coordinator, Outcome, Request, RequestError};
use quorate_command::{Change, FillUpdate, Reply, Update};
use quorate_core::model::{Backoff, Database, FillId, Level, Millis};

/// Reads and updates the entries of fills, and their tags.
#[derive(Debug, Clone, Copy)]
pub struct FillRecords<'a>(pub(super) &'a Coordinator);

impl<'a> FillRecords<'a> {
    /// An ID that no other fill token has.
    pub fn new_fill_id(self) -> FillId {
        let node = self.0.node();
        FillId::new(
            node.clock.tick(node.env.clock.wall()),
            node.writer.0 ^ self.0.random(),
        )
    }

    pub(super) fn hybrid_now(self) -> Millis {
        self.0
            .node()
            .clock
            .read(self.0.node().env.clock.wall())
            .millis()
    }

    pub(super) async fn read_entry(self, key: &Bytes) -> Result<Outcome, RequestError> {
        self.0.updater().check_key(key)?;
        self.read_latest(vec![key.clone()])
            .await?
            .pop()
            .ok_or(RequestError::Contended)
    }

    /// Reads locally where a lease allows it. The other reads are linearizable, because r may be less than a
    /// majority.
    pub(super) async fn read_latest(self, keys: Vec<Bytes>) -> Result<Vec<Outcome>, RequestError> {
        let leased = self.0.read_leased(&keys);
        let read = |key| Request {
            key,
            action: Action::Get,
            level: Level::Linearizable,
            is_sloppy: false,
        };
        self.run_repeatable(keys.into_iter().map(read).collect(), leased)
            .await
    }

    /// Applies an update to the entry of a key.
    pub fn update_entry<'f>(
        self,
        key: &'f Bytes,
        update: FillUpdate,
    ) -> BoxFuture<'f, Result<Reply, RequestError>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let mut replies = self
                .update_with_retries(vec![(key.clone(), update)])
                .await?;
            Ok(replies.pop().unwrap_or(Reply::Nil))
        })
    }

    pub(super) async fn update_with_retries(
        self,
        updates: Vec<(Bytes, FillUpdate)>,
    ) -> Result<Vec<Reply>, RequestError> {
        let mut requests = Vec::with_capacity(updates.len());
        for (key, update) in updates {
            self.0.updater().check_key(&key)?;
            let action = Action::Update(Change::Update(Update::Fill(Box::new(update))));
            requests.push(Request {
                key,
                action,
                level: Level::Linearizable,
                is_sloppy: false,
            });
        }
        let reply = |outcome| {
            if let Outcome::Updated(reply) = outcome {
                reply
            } else {
                Reply::Nil
            }
        };
        Ok(self
            .run_repeatable(requests, Vec::new())
            .await?
            .into_iter()
            .map(reply)
            .collect())
    }

    /// Runs reads or updates, and repeats those whose outcome is unknown. The first ones may have `known` outcomes already.
    /// Boxed because the future is large.
    fn run_repeatable(
        self,
        requests: Vec<Request>,
        mut known: Vec<Option<Outcome>>,
    ) -> BoxFuture<'a, Result<Vec<Outcome>, RequestError>> {
        Box::pin(async move {
            let is_update = requests
                .iter()
                .any(|request| matches!(request.action, Action::Update(_)));
            known.resize(requests.len(), None);
            let unknown = || Outcome::Failed(RequestError::Contended);
            let mut outcomes =
                Vec::from_iter(known.into_iter().map(|known| known.unwrap_or_else(unknown)));
            let mut may_have_changed = false;
            for attempt in 0..ATTEMPTS_MAX {
                let open =
                    Vec::from_iter((0..outcomes.len()).filter(|place| is_open(&outcomes[*place])));
                if open.is_empty() {
                    break;
                }
                if attempt > 0 {
                    sleep(RETRY.after(attempt)).await;
                }
                let mut batch =
                    Vec::from_iter(open.iter().map(|place| requests[*place].clone())).into_iter();
                let mut stream = self.0.stream(&mut batch, usize::MAX);
                if !is_update {
                    stream.omit_events();
                }
                for place in open {
                    if let Some(outcome) = Box::pin(stream.next()).await {
                        may_have_changed |=
                            is_update && (is_open(&outcome) || error_in(&outcome).is_none());
                        outcomes[place] = outcome;
                    }
                }
            }
            match outcomes.iter().find_map(error_in) {
                Some(_) if may_have_changed => Err(UpdateError::Uncertain.into()),
                Some(error) => Err(error),
                None => Ok(outcomes),
            }
        })
    }
}

pub(super) fn ring_key(database: Database, name: &[u8]) -> Bytes {
    database.key(name).into_owned().into()
}

const fn error_in(outcome: &Outcome) -> Option<RequestError> {
    if let Outcome::Failed(error) = outcome {
        Some(*error)
    } else {
        None
    }
}

const fn is_open(outcome: &Outcome) -> bool {
    matches!(
        error_in(outcome),
        Some(
            RequestError::Contended
                | RequestError::Update(UpdateError::Uncertain | UpdateError::AnswerLost)
        )
    )
}

const ATTEMPTS_MAX: u32 = 4;
const RETRY: Backoff = Backoff::millis(5, 50);
