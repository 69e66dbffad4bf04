//! `NOLOOP`: no invalidations for a client's own writes.
//!
//! A lease ends once, however many clients write the key at that time, and does not say who did. So the command is first
//! run on a copy of its tracked keys. The invalidation is dropped only if the client got the predicted reply, and the key
//! has the predicted content under a new lease. Then all that the client can have concluded is true, and still tracked.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::command::{Command, Commands, Context, Held, Host, Limit, Reply, States, apply_all_in};
use crate::front::resp_server::executor::{Executor, replies};
use crate::model::{Level, Millis};
use crate::node::coordinator::{Action, Coordinator, Outcome, Request};
use crate::node::leases::Follower;
use crate::resp::{Args, Encoder};

/// What a command does if no other client interferes.
pub(super) struct Prediction {
    contents: Contents,
    reply: Vec<u8>,
    /// Where the reply begins in the output.
    reply_at: usize,
    made_at: Millis,
}

type Contents = BTreeMap<Bytes, Option<Held>>;

impl Executor<'_> {
    pub(super) fn skips_invalidations_of(&self, command: &Command<'_>) -> bool {
        self.tracking
            .as_ref()
            .is_some_and(|tracking| tracking.options.skips_own)
            && self.is_write(command)
    }

    /// `None`: the command writes no tracked key, or its effect is not cheap to predict.
    pub(super) async fn predict(&mut self, args: Args<'_>) -> Option<Prediction> {
        let (commands, is_exec) = self.predictable(args)?;
        let keys = Vec::from_iter(
            commands
                .iter()
                .flat_map(|(database, joint)| joint.ring_keys(*database)),
        );
        let (coordinator, tracking) = (&self.shared.coordinator, self.tracking.as_ref()?);
        let follower = tracking.follower();
        let is_followed = |key: &Bytes| coordinator.is_followed(key, &follower);
        if !keys
            .iter()
            .any(|key| tracking.tracker.is_held(key) || is_followed(key))
        {
            return None;
        }
        self.push_invalidations().await;
        self.output.send().await;
        let tracker = &self.tracking.as_ref()?.tracker;
        let tracked = Vec::from_iter(
            keys.iter()
                .filter(|key| tracker.hold(key) && is_followed(key))
                .cloned(),
        );
        let mut contents = read(&tracked, coordinator).await;
        // Otherwise this may not be what the client has read.
        contents.retain(|key, _| is_followed(key));
        let (now, database) = (self.begin().wall, self.session.database());
        let mut states = States::new(database);
        for key in keys {
            // Other keys are taken to be absent. If that matters, the prediction fails.
            let held = contents.get(&key).cloned().flatten();
            states.add(key, held, None, now);
        }
        let context = Context {
            now,
            database,
            value_bytes_max: BYTES_MAX,
            seed: 0,
            limit: &Limit::at_once(),
        };
        let mut results =
            apply_all_in(&commands, &mut states, &mut Host::default(), context).ok()?;
        let result = if is_exec {
            Reply::Array(results)
        } else {
            results.pop()?
        };
        for (key, content) in &mut contents {
            *content = states.of(key)?.whole();
        }
        let mut reply = Vec::new();
        replies::encode_reply(
            &result,
            &mut Encoder::new(&mut reply, self.session.protocol()),
        );
        Some(Prediction {
            contents,
            reply,
            reply_at: self.output.len(),
            made_at: now,
        })
    }

    /// Completes the command, and drops the invalidations that it explains.
    pub(super) async fn confirm(&mut self, prediction: Prediction) {
        self.flush().await;
        let is_as_predicted =
            self.output.unsent().get(prediction.reply_at..) == Some(&prediction.reply);
        let Some(tracking) = self.tracking.as_ref().filter(|_| is_as_predicted) else {
            return;
        };
        let keys = prediction.contents.keys();
        let keys = Vec::from_iter(
            keys.filter(|key| tracking.tracker.take_deferred(key))
                .cloned(),
        );
        tracking
            .follow(&keys, &self.shared.coordinator, &self.config.levels)
            .await;
        let present = read(&keys, &self.shared.coordinator).await;
        let elapsed_ms = self
            .shared
            .env
            .clock
            .wall()
            .0
            .abs_diff(prediction.made_at.0);
        for key in keys {
            let is_explained = match (prediction.contents.get(&key), present.get(&key)) {
                (Some(Some(predicted)), Some(Some(present))) => {
                    is_alike(predicted, present, elapsed_ms)
                }
                (predicted, present) => predicted == present,
            };
            if !is_explained {
                tracking.tracker.ended(&key);
            }
        }
    }

    /// The short commands on keys that a request runs, and whether it is `EXEC`.
    fn predictable(&self, args: Args<'_>) -> Option<(Commands, bool)> {
        let (mut commands, mut words_left, mut bytes_left) = (Vec::new(), WORDS_MAX, BYTES_MAX);
        let mut add = |args: Args<'_>| {
            words_left = words_left.checked_sub(args.len())?;
            bytes_left = bytes_left.checked_sub(args.iter().map(<[u8]>::len).sum())?;
            let Ok(Command::Data(_, command)) = Command::parse(args) else {
                return None;
            };
            let joint = command
                .joint()
                .filter(|joint| joint.script().is_none() && !joint.is_slow())?;
            commands.push((self.session.database(), joint));
            Some(())
        };
        let Some(queue) = self.session.queued() else {
            add(args)?;
            return Some((commands, false));
        };
        let mut reader = queue.reader();
        while let Some(request) = reader.read() {
            add(request.args)?;
        }
        Some((commands, true))
    }
}

/// The contents of followed keys, except those that cannot be read or do not fit in [`BYTES_MAX`].
async fn read(keys: &[Bytes], coordinator: &Coordinator) -> Contents {
    let request = |key: &Bytes, action| Request {
        key: key.clone(),
        action,
        level: Level::Quorum,
        is_sloppy: false,
    };
    let (mut contents, mut live, mut bytes) = (Contents::new(), Vec::new(), 0);
    let requests = keys
        .iter()
        .map(|key| request(key, Action::Summary))
        .collect();
    for (key, outcome) in keys.iter().zip(coordinator.run(requests).await.outcomes) {
        if let Outcome::Summary(Some(summary)) = outcome {
            bytes += summary.value_bytes.unwrap_or(0);
            live.extend((bytes <= BYTES_MAX as u64).then_some((key, summary.expires_at)));
        } else if matches!(outcome, Outcome::Summary(None)) {
            contents.insert(key.clone(), None);
        }
    }
    let requests = live
        .iter()
        .map(|(key, _)| request(key, Action::Get))
        .collect();
    for ((key, expires_at), outcome) in live
        .into_iter()
        .zip(coordinator.run(requests).await.outcomes)
    {
        if let Some(held) = outcome.found().and_then(|state| state.whole()) {
            contents.insert(key.clone(), Some(Held { expires_at, ..held }));
        }
    }
    contents
}

/// A TTL counts from the moment at which the command really ran.
fn is_alike(predicted: &Held, present: &Held, elapsed_ms: u64) -> bool {
    let expires_alike = match (predicted.expires_at, present.expires_at) {
        (Some(predicted), Some(present)) => predicted.0.abs_diff(present.0) <= elapsed_ms,
        (predicted, present) => predicted == present,
    };
    expires_alike && predicted.kind == present.kind && predicted.value == present.value
}

/// Predictions run on the connection's thread, so the commands and the values are limited.
const WORDS_MAX: usize = 256;
const BYTES_MAX: usize = 128 * 1024;
