//! The states of several keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::super::{Context, Held, Reply, State, Write};
use crate::growth::Growth;
use quorate_core::model::{
    Collected, Database, Kind, LARGE_COLLECTION_BYTES, Millis, Published, Version,
};

/// A database, and a pattern for keys in it.
pub type Listing = (Database, Bytes);

/// The keys that match patterns.
pub type Listings = BTreeMap<Listing, Vec<Bytes>>;

/// Guesses the state of a key that is not known, so that commands go on and show which other keys they use.
pub type Guess = Arc<dyn Fn(&Bytes) -> Option<State> + Send + Sync>;

#[derive(Clone)]
struct Guesser(Guess);

impl std::fmt::Debug for Guesser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Guesser")
    }
}

/// The states of several keys while commands work on them.
///
/// Commands may use other keys than those that are known, as scripts do. These are noted, so that the caller can start
/// again with them, and what was done is worthless.
#[derive(Debug, Clone, Default)]
pub struct States {
    /// The database of the keys in commands.
    database: Database,
    /// The states, by the key that the ring uses.
    of: BTreeMap<Bytes, State>,
    /// The states at the beginning, of keys that can be written as a difference.
    before: BTreeMap<Bytes, State>,
    /// The states at the last checkpoint, of the keys that were used since.
    undo: Option<BTreeMap<Bytes, State>>,
    guesser: Option<Guesser>,
    /// The guesser finds the true states, so no key counts as missing.
    is_guess_exact: bool,
    /// A command has used a key that is neither known nor guessed.
    lacks_state: bool,
    missing: BTreeSet<Bytes>,
    listings: Arc<Listings>,
    /// What scripts wanted to list and is not in `listings`.
    unlisted: BTreeSet<Listing>,
    /// What scripts have published. `None`: they cannot, because the states are those of a home, which may run them several
    /// times.
    messages: Option<Vec<Published>>,
    /// Scripts wanted to publish something, but could not.
    must_publish: bool,
    /// How often a key has got a value that needs a stage.
    gifts: usize,
    /// What the commands have added.
    pub growth: Growth,
    #[cfg(feature = "scripts")]
    message_bytes: usize,
}

impl States {
    /// No keys. Commands use keys of this database.
    #[must_use]
    pub fn new(database: Database) -> Self {
        Self {
            database,
            messages: Some(Vec::new()),
            ..Self::default()
        }
    }

    /// Adds a key, as the ring uses it, with its value and its content version.
    pub fn add(&mut self, key: Bytes, held: Option<Held>, version: Option<Version>, now: Millis) {
        self.insert(key, State::seen(held, version, now), now);
    }

    /// Adds a key, as the ring uses it, with the state in which it was read or locked.
    pub fn insert(&mut self, key: Bytes, mut state: State, now: Millis) {
        if state.is_base() {
            self.before.insert(key.clone(), state.clone());
        }
        state.drop_if_expired(now);
        self.of.insert(key, state);
    }

    /// The keys whose values are on other nodes.
    pub fn remote(&self) -> impl Iterator<Item = (&Bytes, &State)> {
        self.of.iter().filter(|(_, state)| state.is_remote())
    }

    /// The memory of the keys, and of what was copied or received of their values.
    #[must_use]
    pub fn moved_bytes(&self) -> usize {
        self.of
            .iter()
            .map(|(key, state)| key.len() + state.copied_bytes() + state.received_bytes())
            .sum()
    }

    /// Replaces the state of a key whose value was on other nodes. `first` is the one in which it was read or locked.
    pub fn bring(&mut self, key: Bytes, first: State, present: State) {
        self.insert(key.clone(), first, Millis(0));
        self.of.insert(key, present);
    }

    /// A copy of the states of these keys, for commands that may have to be undone.
    #[must_use]
    pub fn part(&self, keys: impl Iterator<Item = Bytes>, now: Millis) -> Self {
        let state = |key| {
            let mut state = self.of.get(&key)?.clone();
            state.fresh_bytes = 0;
            state.drop_if_expired(now);
            Some((key, state))
        };
        Self {
            of: keys.filter_map(state).collect(),
            ..Self::new(self.database)
        }
    }

    /// Takes the states of a [`Self::part`] back.
    pub fn merge(&mut self, part: Self) {
        self.gifts += part.gifts;
        self.of.extend(part.of);
    }

    /// Lets commands go on when they use keys that are not known.
    pub fn set_guess(&mut self, guess: Guess) {
        self.guesser = Some(Guesser(guess));
    }

    /// Lets commands find the true state of each key when they first use it, and finds these at once.
    pub fn set_source(&mut self, source: Guess, keys: impl Iterator<Item: AsRef<[u8]>>) {
        self.set_guess(source);
        self.is_guess_exact = true;
        keys.for_each(|key| drop(self.get_stored(key.as_ref())));
    }

    /// Whether the last script has used this key, as the ring names it.
    #[must_use]
    pub fn was_used(&self, key: &Bytes) -> bool {
        self.undo.as_ref().is_none_or(|used| used.contains_key(key))
    }

    /// Whether commands have needed something that could not even be guessed.
    #[must_use]
    pub(crate) fn must_stop(&self) -> bool {
        self.lacks_state || !self.unlisted.is_empty() || self.must_publish
    }

    /// Sets the database of the commands that follow.
    pub(crate) const fn select(&mut self, database: Database) {
        self.database = database;
    }

    /// The database of the commands.
    pub(crate) const fn database(&self) -> Database {
        self.database
    }

    /// The state of a key, as the ring uses it.
    #[must_use]
    pub fn of(&self, key: &Bytes) -> Option<&State> {
        self.of.get(key)
    }

    pub(super) fn of_mut(&mut self, key: &Bytes) -> Option<&mut State> {
        self.of.get_mut(key)
    }

    /// Whether commands have used keys that are not known.
    #[must_use]
    #[cfg(feature = "scripts")]
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.missing.is_empty() || !self.unlisted.is_empty() || self.must_publish
    }

    /// Sets the keys that scripts can list.
    pub fn set_listings(&mut self, listings: &Arc<Listings>) {
        self.listings = Arc::clone(listings);
    }

    /// The keys that match a pattern, and the steps that it took to find them. `None`: they are not known yet.
    pub(crate) fn list(&mut self, pattern: &[u8]) -> Option<(Vec<Bytes>, usize)> {
        let listing = (self.database, Bytes::copy_from_slice(pattern));
        if !self.listings.contains_key(&listing) {
            self.unlisted.insert(listing);
            return None;
        }
        // The states of all keys that were listed are here, and those that were written since.
        let pattern = crate::Pattern::new(pattern).ok()?;
        let mut steps = 0;
        let live = self.of.iter().filter(|(_, state)| state.known().is_some());
        let own = live.filter_map(|(key, _)| match Database::split(key) {
            (database, rest) if database == self.database => Some(key.slice_ref(rest)),
            _ => None,
        });
        let keys = own.filter(|key| pattern.matches_counted(key, &mut steps));
        let keys = keys.collect();
        Some((keys, steps))
    }

    /// The number of keys whose states are known.
    pub(super) fn count(&self) -> usize {
        self.of.len()
    }

    /// What scripts wanted to list, but could not.
    pub fn unlisted(&mut self) -> BTreeSet<Listing> {
        std::mem::take(&mut self.unlisted)
    }

    /// What scripts have published. It must be sent when they have taken effect.
    pub fn messages(&mut self) -> Vec<Published> {
        self.messages.as_mut().map_or_default(std::mem::take)
    }

    /// Adds the message of a `PUBLISH`, and replies with its place among all.
    pub(super) fn add_message(&mut self, message: &Published) -> Reply {
        let messages = self.messages.get_or_insert_default();
        messages.push(message.clone());
        Reply::integer(messages.len() - 1)
    }

    /// Takes the keys that commands have used although their states were not known, as the ring uses them.
    pub fn missing(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.missing)
    }

    /// Whether a key may have got a long value of another one. Then no further transaction may run on these states.
    #[must_use]
    pub const fn has_given(&self) -> bool {
        self.gifts > 0
    }

    /// Takes out the keys whose values need a stage, which [`Self::writes`] must not find.
    pub fn take_given(&mut self) -> Vec<(Bytes, State)> {
        self.of
            .extract_if(.., |_, state| state.is_given())
            .collect()
    }

    /// Gives the value of a key to another one. `stays`: the first one keeps it too.
    pub(super) fn give(
        &mut self,
        from: &[u8],
        target: (Database, &[u8]),
        stays: bool,
        context: Context<'_>,
    ) -> Result<(), Reply> {
        let (into, to) = target;
        let bytes_max = context.bounds.given_bytes;
        let key = self.database.key(from);
        let source = self.get(from)?;
        let given = (bytes_max > 0).then(|| source.give(&key, stays)).flatten();
        let is_given = given.is_some();
        if let Some(given) = given {
            self.get_in(into, to)?.receive(given);
        } else {
            let held = self.with_value(from)?.whole();
            self.get_in(into, to)?.set(held);
        }
        if !stays {
            self.get(from)?.set(None);
        }
        if is_given {
            self.gifts += 1;
            let all = self.of.values().filter(|state| state.is_given());
            let bytes = all.map(State::held_bytes).sum();
            if bytes > bytes_max {
                return Err(Reply::writes_too_much(bytes, bytes_max));
            }
        }
        Ok(())
    }

    /// What commands have changed. Long values are written as their difference from those at the beginning.
    #[must_use]
    pub fn writes(self) -> Vec<(Bytes, Write)> {
        let Self { of, before, .. } = self;
        let changed = of
            .into_iter()
            .filter(|(_, state)| state.is_changed() || state.needs_tombstone());
        let writes = changed.map(|(key, state)| {
            let write = state.to_write(before.get(&key));
            (key, write)
        });
        writes.collect()
    }

    /// The keys that [`Self::writes`] would list, each with its state, and the one at the beginning if it can be a base.
    pub(super) fn changed_mut(
        &mut self,
    ) -> impl Iterator<Item = (&Bytes, &mut State, Option<&State>)> {
        self.of
            .iter_mut()
            .filter(|(_, state)| state.is_changed() || state.needs_tombstone())
            .map(|(key, state)| (key, state, self.before.get(key)))
    }

    /// The state of a key. Its value may be remote, and is then only for `Update::apply`.
    ///
    /// # Errors
    /// It is not known. The reply is worthless.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<&mut State, Reply> {
        self.get_in(self.database, key)
    }

    /// The state of a key in the given database, which need not be the selected one. Otherwise like `get`.
    pub(super) fn get_in(&mut self, database: Database, key: &[u8]) -> Result<&mut State, Reply> {
        self.get_stored(&database.key(key))
    }

    /// The state of a key as the ring uses it. Otherwise like `get`.
    pub(super) fn get_stored(&mut self, key: &[u8]) -> Result<&mut State, Reply> {
        if !self.of.contains_key(key) {
            let key = Bytes::copy_from_slice(key);
            let guessed = self.guesser.as_ref().and_then(|guess| guess.0(&key));
            if guessed.is_none() || !self.is_guess_exact {
                self.missing.insert(key.clone());
            }
            match guessed {
                Some(state) => drop(self.of.insert(key, state)),
                None => self.lacks_state = true,
            }
        }
        if let Some(undo) = &mut self.undo
            && let Some((key, state)) = self.of.get_key_value(key)
        {
            undo.entry(key.clone()).or_insert_with(|| state.clone());
        }
        let state = self.of.get_mut(key).ok_or(Reply::Nil)?;
        self.lacks_state |= state.has_guessed_enough();
        Ok(state)
    }

    /// The state of a key, like [`Self::get`], for a command that needs the whole value. Fails if the value is remote.
    pub(super) fn with_value(&mut self, key: &[u8]) -> Result<&mut State, Reply> {
        if self.get(key)?.misses_value() {
            self.lacks_state = true;
            return Err(Reply::Nil);
        }
        self.get(key)
    }

    /// The strings of keys, each in one piece; `None`: the key is missing. A long one is put together once, however often it is named.
    pub(super) fn strings<'k>(
        &mut self,
        keys: &'k [Bytes],
        mut string_of: impl FnMut(&mut Self, &'k [u8]) -> Result<Option<Bytes>, Reply>,
    ) -> impl Iterator<Item = Result<Option<Bytes>, Reply>> {
        let mut long = BTreeMap::<_, Bytes>::new();
        keys.iter().map(move |key| {
            if let Some(string) = long.get(key) {
                return Ok(Some(string.clone()));
            }
            let string = string_of(self, key)?;
            let is_long = |string: &Bytes| string.len() >= LARGE_COLLECTION_BYTES;
            long.extend(string.clone().filter(is_long).map(|string| (key, string)));
            Ok(string)
        })
    }

    /// The length of a value, which must be of this kind; 0 if there is none.
    pub(super) fn bytes_of(&mut self, key: &[u8], kind: Kind) -> Result<usize, Reply> {
        match self.get(key)?.known() {
            Some(known) if known.kind != kind => Err(Reply::wrong_type()),
            known => Ok(known.map_or_default(|known| known.bytes)),
        }
    }

    /// A collection. Without a value it is empty.
    ///
    /// # Errors
    /// The error reply, if the value has another type.
    pub(super) fn collection<C: Collected>(&mut self, key: &[u8]) -> Result<C, Reply> {
        let state = self.with_value(key)?;
        let collection: C = state.take()?;
        state.keep(collection.clone());
        Ok(collection)
    }

    /// Replaces a value by a collection without an expiry. An empty one is deleted.
    ///
    /// # Errors
    /// The error reply, if it is too large.
    pub(super) fn store<C: Collected>(
        &mut self,
        key: &[u8],
        collection: C,
        context: Context<'_>,
    ) -> Result<(), Reply> {
        let state = self.get(key)?;
        if collection.bytes() > context.collection_bytes_max() {
            return Err(Reply::too_long(context.collection_bytes_max()));
        }
        if state.known().is_some() {
            state.set(None);
        }
        if !collection.is_empty() {
            state.put(collection, context.now);
        }
        Ok(())
    }
}

#[cfg(feature = "scripts")]
impl States {
    /// One key of this database, or none.
    pub(crate) fn one(database: Database, key: Option<&[u8]>, state: State) -> Self {
        let mut states = Self {
            database,
            ..Self::default()
        };
        if let Some(key) = key {
            let key = Bytes::copy_from_slice(&states.database.key(key));
            states.of.insert(key, state);
        }
        states
    }

    /// The state of the only key.
    pub(crate) fn into_one(self) -> State {
        self.of.into_values().next().unwrap_or_default()
    }

    /// Publishes a message when the script has taken effect. A text that goes to several channels in a row is kept once.
    pub(crate) fn publish(
        &mut self,
        kind: quorate_core::model::ChannelKind,
        channel: &[u8],
        text: &[u8],
        bytes_max: usize,
    ) -> Result<(), Reply> {
        let Some(messages) = &mut self.messages else {
            self.must_publish = true;
            return Err(Reply::Nil);
        };
        let same = messages.last().filter(|last| last.text == text);
        let bytes =
            self.message_bytes + MESSAGE_BYTES + channel.len() + same.map_or(text.len(), |_| 0);
        if bytes > bytes_max {
            return Err(Reply::Error(format!(
                "ERR the messages of a script can take at most {bytes_max} bytes of memory"
            )));
        }
        self.message_bytes = bytes;
        let text = same.map_or_else(|| Bytes::copy_from_slice(text), |last| last.text.clone());
        messages.push(Published {
            kind,
            channel: Bytes::copy_from_slice(channel),
            text,
        });
        Ok(())
    }

    /// Begins changes that may be undone. Returns the number of messages so far, for [`Self::restore`].
    pub(crate) fn checkpoint(&mut self) -> usize {
        self.undo = Some(BTreeMap::new());
        self.messages.as_ref().map_or_default(Vec::len)
    }

    /// Undoes the changes since the checkpoint. Those of a run on guesses stay: nothing of it is written, and the next
    /// script may derive its keys from them.
    pub(crate) fn restore(&mut self, message_count: usize) {
        if self.guesser.is_none() || self.missing.is_empty() {
            self.of.extend(self.undo.take().unwrap_or_default());
        }
        if let Some(messages) = &mut self.messages {
            messages.truncate(message_count);
        }
    }
}

/// The memory of a message besides its channel and text, with the count of its receivers.
#[cfg(feature = "scripts")]
const MESSAGE_BYTES: usize = 256;
