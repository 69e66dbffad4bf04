//! Makes the reads of one command show one moment, if their first round does not.

use super::changes::{commands_of, take_outcome};
use super::order::CommandPart;
use super::{Action, Coordinator, Outcome, Request, RequestError, Together};
use crate::consensus::UpdateError;
use quorate_command::Reply;
use quorate_protocol::snapshot::Snapshot;

impl Coordinator {
    /// Whether reads that are not whole by themselves show one moment all the same, because their keys have not changed since.
    /// `read` returns the request at each place. At most `window` keys are read at once.
    pub async fn confirm(
        &self,
        snapshot: &Snapshot,
        read: &(dyn Fn(usize) -> Request + Sync),
        window: usize,
    ) -> bool {
        let Some(places) = snapshot.to_confirm() else {
            return false;
        };
        let mut requests = places.clone().map(|place| Request {
            action: Action::Summary,
            ..read(place)
        });
        let mut stream = self.stream(&mut requests, usize::MAX);
        stream.set_window(window);
        stream.omit_events();
        stream.keep_read_order(&|_| CommandPart::Later);
        for place in places {
            stream.next().await;
            if !snapshot.is_unchanged(place, stream.observation()) {
                return false;
            }
            tokio::task::consume_budget().await;
        }
        true
    }

    /// Runs so many reads as a transaction, which locks their keys if they keep changing. Those that promise no order run beside it.
    ///
    /// # Errors
    /// If the transaction fails.
    pub async fn read_atomically(
        &self,
        read: &(dyn Fn(usize) -> Request + Sync),
        count: usize,
    ) -> Result<Vec<Outcome>, RequestError> {
        let keys_max = self.transactions().keys_max();
        if count > keys_max {
            return Err(UpdateError::TooManyKeys(keys_max).into());
        }
        let (ordered, others): (Vec<_>, Vec<_>) = (0..count)
            .map(read)
            .partition(|read| self.is_ordered_read(read));
        let together = Together {
            commands: ordered.iter().flat_map(commands_of).collect(),
            watched: Vec::new(),
        };
        let Reply::Array(replies) = self.run_commands(together).await? else {
            return Err(RequestError::TooLong(self.node().memory.reply_bytes()));
        };
        let mut replies = replies.into_iter();
        let mut others = self.run(others).await.outcomes.into_iter();
        let outcome = |read: Request| match self.is_ordered_read(&read) {
            true => Some(take_outcome(&read, &mut replies)),
            false => others.next(),
        };
        Ok((0..count).map(read).filter_map(outcome).collect())
    }
}
