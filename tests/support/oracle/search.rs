//! Searches for a serial order that explains a history: depth first, and never twice from the same state.
//!
//! - A request that was answered before another was sent comes first. So does the earlier of two requests of a pipeline.
//! - A request that has failed may take effect at any later time, or never, but not without the writes before it in its pipeline.
//!   One that has met a limit has no effect.
//! - `WATCH` takes one step for each key.
//! - `EXEC` must abort if a watched key has changed, and must commit if nobody has written to one. It may do either if a key
//!   was overwritten with what it held, or was created and deleted again.

use std::collections::{BTreeMap, BTreeSet};

use quorate::resp::Reply;

use super::history::{Entry, History, Request};
use super::model::{Model, Words, is_alike, is_random, parse};

/// The error is the longest order that fits, as positions in the history.
pub fn explain(history: &History) -> Result<(), Vec<usize>> {
    let steps = steps(history);
    let mut search = Search {
        history,
        steps: &steps,
        taken: vec![false; steps.len()],
        order: Vec::new(),
        longest: Vec::new(),
        seen: BTreeSet::new(),
    };
    let world = World {
        model: Model::new(&history.keys, history.now),
        facts: Facts::default(),
    };
    if search.completes(&world) {
        Ok(())
    } else {
        Err(search.longest)
    }
}

/// What takes effect at one moment.
struct Step {
    /// The position of its request in the history.
    entry: usize,
    action: Action,
    /// `None`: any, and the step need not be taken.
    reply: Option<Reply>,
    keys: Vec<String>,
    /// The steps that must come first.
    after: Vec<usize>,
}

enum Action {
    Read(Words),
    Write(Words),
    Watch(String),
    Exec(Vec<Words>),
}

fn steps(history: &History) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, entry) in history.entries.iter().enumerate() {
        let parts = parts(entry);
        if (entry.is_refused() && parts.len() == 1) || entry.has_met_limit() {
            continue;
        }
        for (action, reply) in parts {
            let mut keys = history.keys.clone();
            keys.retain(|key| action.names(key));
            let comes_first = |earlier: &Step| {
                let other = &history.entries[earlier.entry];
                if earlier.reply.is_none() {
                    return !entry.has_limits && entry.depends_on(other, &history.keys);
                }
                other.ended.number < entry.sent.number || other.client == entry.client
            };
            let after = (0..steps.len()).filter(|earlier| comes_first(&steps[*earlier]));
            steps.push(Step {
                entry: number,
                after: after.collect(),

                action,
                reply,
                keys,
            });
        }
    }
    steps
}

/// The actions of a request, each with its part of the reply.
fn parts(entry: &Entry) -> Vec<(Action, Option<Reply>)> {
    let reply = || entry.result().cloned();
    let call = match &entry.request {
        Request::One(call) => call,
        Request::Watch(keys) => {
            return Vec::from_iter(keys.iter().map(|key| (Action::Watch(key.clone()), reply())));
        }
        Request::Exec(calls) => {
            let commands = calls.iter().map(|call| call.meant.clone()).collect();
            return vec![(Action::Exec(commands), reply())];
        }
    };
    let action = if is_read(&call.meant) {
        Action::Read
    } else {
        Action::Write
    };
    vec![(action(call.meant.clone()), reply())]
}

impl Action {
    fn names(&self, key: &String) -> bool {
        match self {
            Self::Read(words) | Self::Write(words) => words.contains(key),
            Self::Watch(watched) => watched == key,
            Self::Exec(commands) => commands.iter().any(|words| words.contains(key)),
        }
    }
}

struct Search<'a> {
    history: &'a History,
    steps: &'a [Step],
    taken: Vec<bool>,
    order: Vec<usize>,
    longest: Vec<usize>,
    seen: BTreeSet<(Vec<bool>, Facts)>,
}

impl Search<'_> {
    /// Whether the order so far can be completed.
    fn completes(&mut self, world: &World) -> bool {
        let steps = self.steps;
        let is_done = |step: &usize| self.taken[*step];
        let mut open: Vec<usize> = (0..steps.len()).filter(|step| !is_done(step)).collect();
        if open.iter().all(|step| steps[*step].reply.is_none()) {
            return true;
        }
        open.retain(|step| steps[*step].after.iter().all(is_done));
        if !self.seen.insert((self.taken.clone(), world.facts.clone())) {
            return false;
        }
        if self.order.len() > self.longest.len() {
            self.longest.clone_from(&self.order);
        }
        let entry = |step: usize| &self.history.entries[steps[step].entry];
        let is_read = |step: usize| matches!(steps[step].action, Action::Read(_));
        // The order of the replies is a good guess.
        open.sort_by_key(|step| (!is_read(*step), entry(*step).ended.number));
        for number in open {
            let step = &steps[number];
            for next in world.after(step, self.history.entries[step.entry].client) {
                self.order.push(step.entry);
                self.taken[number] = true;
                if self.completes(&next) {
                    return true;
                }
                self.taken[number] = false;
                self.order.pop();
                // A read that fits now changes nothing, so there is no point in trying it later.
                if is_read(number) {
                    return false;
                }
            }
        }
        false
    }
}

#[derive(Clone)]
struct World {
    model: Model,
    facts: Facts,
}

/// Everything that later replies depend on.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Facts {
    /// Of the keys that exist.
    contents: BTreeMap<String, String>,
    /// The `MOVE` commands whose targets exist.
    moves: BTreeSet<Words>,
    /// By client and key.
    watches: BTreeMap<(usize, String), Watched>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Watched {
    existed: bool,
    is_written: bool,
    is_changed: bool,
}

impl World {
    /// The worlds that a step can lead to. There is none if its reply does not fit.
    fn after(&self, step: &Step, client: usize) -> Vec<Self> {
        let fits = |reply: Reply| step.reply.as_ref().is_none_or(|got| *got == reply);
        match &step.action {
            Action::Read(words) | Action::Write(words) => {
                self.after_command(words, step.reply.as_ref(), &step.keys)
            }
            Action::Watch(key) => {
                let mut next = self.clone();
                let watched = Watched {
                    existed: self.facts.contents.contains_key(key),
                    is_written: false,
                    is_changed: false,
                };
                next.facts.watches.insert((client, key.clone()), watched);
                Vec::from_iter(fits(Reply::Simple("OK".to_owned())).then_some(next))
            }
            Action::Exec(commands) => self.after_exec(commands, step, client),
        }
    }

    fn after_exec(&self, commands: &[Words], step: &Step, client: usize) -> Vec<Self> {
        let mut next = self.clone();
        let (mut may_abort, mut must_abort) = (false, false);
        for ((_, key), watched) in next.facts.watches.extract_if(.., |of, _| of.0 == client) {
            let is_still_missing = !watched.existed && !self.facts.contents.contains_key(&key);
            may_abort |= watched.is_written;
            must_abort |= watched.is_changed && !is_still_missing;
        }
        let replies = match &step.reply {
            Some(Reply::Null) if may_abort => return vec![next],
            Some(Reply::Array(all)) if !must_abort && all.len() == commands.len() => &all[..],
            None if !must_abort => &[],
            _ => return Vec::new(),
        };
        let mut worlds = vec![next];
        for (place, words) in commands.iter().enumerate() {
            let after = |world: &Self| world.after_command(words, replies.get(place), &step.keys);
            worlds = worlds.iter().flat_map(after).collect();
        }
        worlds
    }

    fn after_command(&self, words: &Words, got: Option<&Reply>, keys: &[String]) -> Vec<Self> {
        let seeds = if is_random(&words[0]) { SEEDS } else { 1 };
        let (mut worlds, mut replies) = (Vec::new(), Vec::new());
        for seed in 0..seeds {
            let mut model = self.model.clone();
            let reply = model.run(words, seed);
            if got.is_none_or(|got| is_alike(&words[0], &reply, got)) && !replies.contains(&reply) {
                let facts = self.facts.clone();
                let mut next = Self { model, facts };
                next.note_writes(words, &reply, keys);
                worlds.push(next);
                replies.push(reply);
                if got.is_some() {
                    break;
                }
            }
        }
        worlds
    }

    /// Brings the facts up to date after the model has run a command.
    fn note_writes(&mut self, words: &Words, reply: &Reply, keys: &[String]) {
        if is_read(words) {
            return;
        }
        if words[0] == "MOVE" && *reply == Reply::Integer(1) {
            self.facts.moves.insert(words.clone());
        }
        for key in keys.iter().filter(|key| words.contains(key)) {
            let contents = self.model.contents(key);
            let is_changed = self.facts.contents.remove(key) != contents;
            let is_written = is_changed || (contents.is_some() && may_write(words, reply, key));
            self.facts
                .contents
                .extend(contents.map(|of| (key.clone(), of)));
            let watches = self.facts.watches.iter_mut();
            for (_, watched) in watches.filter(|(of, _)| of.1 == *key) {
                watched.is_written |= is_written;
                watched.is_changed |= is_changed;
            }
        }
    }
}

/// Whether a command that has left a key as it was may have written to it.
fn may_write(words: &Words, reply: &Reply, key: &str) -> bool {
    let is_zero = *reply == Reply::Integer(0);
    let is_target = match words[0].as_str() {
        "COPY" | "BITOP" => words[2] == key,
        "SORT" | "GEORADIUS" | "GEORADIUSBYMEMBER" => words[words.len() - 1] == key,
        name if name.ends_with("STORE") => words[1] == key,
        name if name.ends_with("NX") || name.contains("EXPIRE") => !is_zero,
        "MOVE" | "PERSIST" | "SADD" | "SREM" | "HDEL" | "ZREM" | "LREM" => !is_zero,
        _ => true,
    };
    is_target && !matches!(reply, Reply::Null | Reply::Error(_))
}

fn is_read(words: &Words) -> bool {
    parse(words).is_some_and(|command| command.is_read())
}

/// Enough for a random command to choose each of a dozen entries.
const SEEDS: u64 = 256;
