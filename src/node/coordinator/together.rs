//! Commands on several keys together, and scripts that turn out to use several.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{Coordinator, RequestError};
use crate::command::{
    Change, Commands, Joint, Listing, Listings, Pattern, Reply, Script, States, Update, apply_all,
    uses_other_keys,
};
use crate::model::{Database, Published, lock};
use crate::node::consensus::UpdateError;
use crate::node::transactions::{KEYS_MAX, Work};
use crate::protocol::QuorumNotMet;
use crate::wire::Refusal;

/// Commands that are executed together.
pub struct Together {
    /// The commands.
    pub commands: Commands,
    /// Other keys that `is_valid` looks at, as the ring uses them.
    pub watched: Vec<Bytes>,
    /// If this is false for the states of the keys, nothing is executed.
    pub is_valid: Box<dyn Fn(&States) -> bool + Send + Sync>,
}

impl std::fmt::Debug for Together {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Together")
            .field("commands", &self.commands)
            .finish_non_exhaustive()
    }
}

impl Coordinator {
    /// Executes commands together. Replies with an array, or with [`Reply::NoArray`] if they are not valid.
    ///
    /// # Errors
    /// If nothing was changed, or this is not known.
    pub async fn run_commands(&self, together: Together) -> Result<Reply, RequestError> {
        let commands = together.commands.iter();
        let bytes = commands.map(|(_, joint)| joint.bytes()).sum();
        let together = Arc::new(together);
        let mut listings = Arc::<Listings>::default();
        loop {
            let (work, noted) = work(&together, &listings);
            let reply = self.transact(work, bytes).await?;
            listings = match self.listed(&listings, &noted).await {
                Ok(None) => {
                    self.send_messages(&reply, &noted).await;
                    return Ok(reply);
                }
                Ok(Some(listings)) => listings,
                Err(error) => return Err(error),
            };
        }
    }

    /// Runs a transaction on several keys, whose commands have so many bytes.
    ///
    /// # Errors
    /// If nothing was changed, or this is not known.
    pub async fn transact(&self, work: Work, bytes: usize) -> Result<Reply, RequestError> {
        let (admission, timeout) = (&self.0.admission, self.0.config.timeout);
        let proposer = self.0.updater.proposer();
        let held: usize = work.keys.iter().map(|key| proposer.held_bytes(key)).sum();
        self.0.wait_for_memory(bytes).await;
        let small = admission.admit_small_updates(work.keys.len(), bytes, timeout);
        let Ok(_small) = small.await else {
            return Err(RequestError::Overloaded);
        };
        let large = admission.admit(held.saturating_add(bytes), timeout);
        let Ok(_large) = large.await else {
            return Err(RequestError::Overloaded);
        };
        let reply = self.0.transactions.run(work).await;
        self.count_update(&reply);
        reply.map_err(RequestError::Update)
    }

    /// Runs a script again, as a transaction, if it has used other keys than the one that it named.
    pub(super) async fn with_other_keys(
        &self,
        reply: Result<Reply, UpdateError>,
        KeyScript { key, script }: KeyScript,
    ) -> Result<Reply, UpdateError> {
        let Ok(Reply::Error(text)) = &reply else {
            return reply;
        };
        if !uses_other_keys(text) {
            return reply;
        }
        let together = Arc::new(Together {
            commands: vec![(Database::split(&key).0, Joint::of_script(script))],
            watched: Vec::new(),
            is_valid: Box::new(|_| true),
        });
        let mut listings = Arc::<Listings>::default();
        loop {
            let (work, noted) = work(&together, &listings);
            // It was admitted as an update, and must not wait for that again.
            let reply = self.0.transactions.run(work).await?;
            listings = match self.listed(&listings, &noted).await {
                Ok(Some(listings)) => listings,
                Ok(None) => {
                    self.send_messages(&reply, &noted).await;
                    return Ok(match reply {
                        Reply::Array(replies) => replies.into_iter().next().unwrap_or(Reply::Nil),
                        reply => reply,
                    });
                }
                Err(RequestError::Update(error)) => return Err(error),
                Err(RequestError::Read(error)) => return Err(UpdateError::NotApplied(error)),
                Err(_) => return Err(UpdateError::Busy),
            };
        }
    }

    /// Adds the keys that a script wanted to list. `None`: it wanted none.
    async fn listed(
        &self,
        listings: &Arc<Listings>,
        noted: &Mutex<Noted>,
    ) -> Result<Option<Arc<Listings>>, RequestError> {
        let wanted = std::mem::take(&mut lock(noted).unlisted);
        if wanted.is_empty() {
            return Ok(None);
        }
        let mut all = Listings::clone(listings);
        for (database, pattern) in wanted {
            let keys = self.matching(database, &pattern).await?;
            all.insert((database, pattern), keys);
        }
        Ok(Some(Arc::new(all)))
    }

    /// Sends what scripts have published, if the reply shows that they have taken effect. Messages that the client
    /// publishes after its reply follow these on each connection.
    async fn send_messages(&self, reply: &Reply, noted: &Mutex<Noted>) {
        if !matches!(reply, Reply::Array(_)) {
            return;
        }
        let messages = std::mem::take(&mut lock(noted).messages);
        let now = self.0.env.clock.monotonic();
        for message in &messages {
            self.0
                .channels
                .publish(message.kind, &message.channel, &message.text, now);
            // With very many patterns, each message takes about a millisecond.
            tokio::task::yield_now().await;
        }
        drop(self.send_all(&messages));
    }

    /// The keys of a database that match a pattern, if one transaction can use all of them.
    async fn matching(
        &self,
        database: Database,
        pattern: &[u8],
    ) -> Result<Vec<Bytes>, RequestError> {
        let Ok(pattern) = Pattern::new(pattern) else {
            return Err(RequestError::Update(UpdateError::NotApplied(
                QuorumNotMet {
                    need: 1,
                    got: 0,
                    refusal: Some(Refusal::TooBig),
                },
            )));
        };
        let (mut found, mut cursor, mut steps) = (Vec::new(), 0, 0);
        loop {
            let page = self.keys(cursor, KEYS_MAX).await?;
            for key in page.keys {
                let (own, rest) = Database::split(&key.key);
                if own == database && pattern.matches_counted(rest, &mut steps) {
                    found.push(Bytes::copy_from_slice(rest));
                }
                if steps >= STEPS_A_TURN {
                    steps = 0;
                    tokio::task::yield_now().await;
                }
            }
            if found.len() > KEYS_MAX {
                return Err(UpdateError::TooManyKeys(KEYS_MAX).into());
            }
            if page.next == 0 {
                return Ok(found);
            }
            cursor = page.next;
            tokio::task::yield_now().await;
        }
    }
}

/// What scripts need from their node, as noted in the last run of a transaction.
#[derive(Debug, Default)]
struct Noted {
    /// Patterns of keys that they wanted to list.
    unlisted: BTreeSet<Listing>,
    /// What they have published.
    messages: Vec<Published>,
}

/// What the transaction does, and where it notes what its scripts need.
fn work(together: &Arc<Together>, listings: &Arc<Listings>) -> (Work, Arc<Mutex<Noted>>) {
    let noted = Arc::<Mutex<Noted>>::default();
    let commands = || together.commands.iter();
    let of_commands = commands().flat_map(|(database, joint)| joint.ring_keys(*database));
    // A script that lists keys will probably use them.
    let of_listings = listings.iter().flat_map(|((database, _), keys)| {
        let keys = keys.iter();
        keys.map(|key| Bytes::from(database.key(key).into_owned()))
    });
    let keys = of_commands
        .chain(together.watched.iter().cloned())
        .chain(of_listings);
    let has_script = commands().any(|(_, joint)| joint.script().is_some());
    let bytes: usize = commands().map(|(_, joint)| joint.bytes()).sum();
    let keys = keys.collect();
    let is_long = commands().any(|(_, joint)| joint.is_slow());
    let (is_read, is_slow) = (
        commands().all(|(_, joint)| joint.is_read()),
        has_script || is_long || together.commands.len() > FEW_COMMANDS || bytes > FEW_BYTES,
    );
    let (together, listings, wanted) = (
        Arc::clone(together),
        Arc::clone(listings),
        Arc::clone(&noted),
    );
    let work = Work {
        keys,
        is_read,
        is_slow,
        uses: commands().map(|(_, joint)| joint.uses()).sum(),
        run: Box::new(move |states, context| {
            // What an attempt before this one has noted does not count.
            *lock(&wanted) = Noted::default();
            if !(together.is_valid)(states) {
                return Err(Reply::NoArray);
            }
            states.set_listings(&listings);
            let replies = apply_all(&together.commands, states, context);
            *lock(&wanted) = Noted {
                unlisted: states.unlisted(),
                messages: states.messages(),
            };
            replies.map(Reply::Array)
        }),
    };
    (work, noted)
}

/// A script, and the key that it has named.
pub(super) struct KeyScript {
    key: Bytes,
    script: Script,
}

/// The script that a change runs.
pub(super) fn script_of(key: &Bytes, change: &Change) -> Option<KeyScript> {
    let Change::Update(Update::Script(script)) = change else {
        return None;
    };
    Some(KeyScript {
        key: key.clone(),
        script: script.clone(),
    })
}

/// They take less than a millisecond.
const FEW_COMMANDS: usize = 256;
const FEW_BYTES: usize = 128 * 1024;
/// About half a millisecond.
const STEPS_A_TURN: usize = 500_000;
