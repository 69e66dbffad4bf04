//! The commands of Redis, alone and in batches.

use std::time::Duration;

use bytes::Bytes;

use super::error::Error;
use super::value::Value;
use super::{Client, string};
use quorate_command::{
    Change, Command, Condition, DataCommand, ExpiryArg, FillCommand, Known, Needs, NewExpiry,
    Reply, SetIf, SetReply, StringUpdate, Update,
};
use quorate_core::model::Lead;
use quorate_core::resp::KeptRequest;
use quorate_node::coordinator::{Action, Outcome, Request, Together};

impl Client {
    /// Adds to a number atomically, and returns the result.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let visits = cache.increment("visits", 1).await?;
    /// # Ok(()) }
    /// ```
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        let Value::Integer(sum) = self
            .apply(key.as_ref(), StringUpdate::Add(by).into())
            .await?
        else {
            return Err(Error::unexpected());
        };
        Ok(sum)
    }

    /// Writes a string if the key has no value, atomically (`SET NX`). Returns whether it did.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let ttl = std::time::Duration::from_secs(30);
    /// let has_lock = cache.set_if_absent("lock:report", "me", Some(ttl)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn set_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<bool, Error> {
        let set = StringUpdate::Set(SetIf {
            value: value.into(),
            expiry: ttl.map_or(NewExpiry::Never, |ttl| NewExpiry::At(expiry(ttl))),
            condition: Condition::Absent,
            reply: SetReply::Number,
        });
        Ok(self.apply(key.as_ref(), set.into()).await? == Value::Integer(1))
    }

    /// Replaces a string by a function of it, atomically, and keeps its expiry. Returns the new value.
    ///
    /// If another client changes the key meanwhile, the function is called again. After 32 calls the error is
    /// [`Error::Busy`].
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.update("name", |old| old.unwrap_or_default().to_ascii_uppercase()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<Bytes>) -> V,
    ) -> Result<Bytes, Error> {
        match self.try_update(key, |old| Ok(Some(change(old)))).await {
            Ok(value) => value.ok_or_else(Error::unexpected),
            Err(Error::Contended) => Err(Error::Busy),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::update`], but the function can fail, or return `None` to leave the key as it is. That is then the result.
    /// After 32 calls the error is [`Error::Contended`].
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let take_one = |stock: Option<quorate::Bytes>| {
    ///     let stock: u32 = str::from_utf8(&stock.unwrap_or_default())?.parse()?;
    ///     Ok::<_, Box<dyn std::error::Error>>(stock.checked_sub(1).map(|left| left.to_string()))
    /// };
    /// let is_sold_out = cache.try_update("stock", take_one).await?.is_none();
    /// # Ok(()) }
    /// ```
    pub async fn try_update<V: Into<Bytes>, E: From<Error>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<Bytes>) -> Result<Option<V>, E>,
    ) -> Result<Option<Bytes>, E> {
        let key = key.as_ref();
        let mut old = string(self.act(key, Action::Get).await?)?;
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let Some(value): Option<Bytes> = change(old.clone())?.map(Into::into) else {
                return Ok(None);
            };
            let set = StringUpdate::Set(SetIf {
                value: value.clone(),
                expiry: NewExpiry::Keep,
                condition: old.clone().map_or(Condition::Absent, Condition::Equal),
                reply: SetReply::Before,
            });
            let found = self.apply(key, set.into()).await?.into_bytes();
            if found == old {
                return Ok(Some(value));
            }
            old = found;
        }
        Err(Error::Contended.into())
    }

    /// Runs any command of Redis on keys: on hashes, lists, sets and sorted sets, or `EVAL`. One with several keys is
    /// atomic. A script with several keys runs in this process, which needs the feature `scripts`.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.command(&["HSET", "user:42", "name", "Ada"]).await?;
    /// cache.command(&["EVAL", "return redis.call('HLEN', KEYS[1])", "1", "user:42"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn command<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<Value, Error> {
        let words = KeptRequest::of_words(words);
        let command = match parse(&words)? {
            Command::Fill(_, command) => return Box::pin(self.run_fill(command)).await,
            command => on_keys(command)?,
        };
        if command.keys().count() == 1 && !matches!(command, DataCommand::MultiKey(_)) {
            let (request, question) = self.plan(command)?;
            return self.answer(self.run(request).await?, question);
        }
        let multi_key = command
            .multi_key()
            .filter(|multi_key| multi_key.script().is_none_or(|script| !script.is_named));
        let multi_key = multi_key.ok_or_else(|| Error::Refused(NOT_ONE_KEY.to_owned()))?;
        self.check_length(multi_key.bytes())?;
        let database = self.database;
        // The empty key stands for those that a script uses without naming them.
        let keys = multi_key
            .ring_keys(database)
            .into_iter()
            .chain([Bytes::new()]);
        let written: Vec<_> = keys.filter(|_| !multi_key.is_read()).collect();
        let running = self.shared.gateway.coordinator.run_commands(Together {
            commands: vec![(database, multi_key)],
            watched: Vec::new(),
        });
        match self.limited(&written, running).await?.map_err(Error::of)? {
            Reply::Array(mut replies) => Value::of(replies.pop().ok_or_else(Error::unexpected)?),
            reply => Value::of(reply),
        }
    }

    /// Runs commands of one key each, with one message to each node for all. Those on the same key take effect in their
    /// order. It is not atomic: each has its own result. If one of them is malformed, none is run.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let results = cache.batch(&[&["SET", "a", "1"][..], &["INCR", "b"], &["GET", "a"]]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn batch<C: AsRef<[W]>, W: AsRef<[u8]>>(
        &self,
        commands: &[C],
    ) -> Result<Vec<Result<Value, Error>>, Error> {
        let plan = |words: &C| self.plan(on_keys(parse(&KeptRequest::of_words(words.as_ref()))?)?);
        let (requests, questions): (Vec<_>, Vec<_>) =
            commands.iter().map(plan).collect::<Result<_, _>>()?;
        let results = self.run_all(requests).await?.into_iter().zip(questions);
        Ok(results
            .map(|(outcome, question)| self.answer(outcome?, question))
            .collect())
    }

    pub(super) async fn apply(&self, key: &[u8], update: Update) -> Result<Value, Error> {
        let outcome = self
            .act(key, Action::Update(Change::Update(update)))
            .await?;
        self.answer(outcome, None)
    }

    async fn run_fill(&self, command: FillCommand<'_>) -> Result<Value, Error> {
        let ring_key = |name| Ok(self.request(name, Action::Delete)?.key);
        let written: Vec<_> = match command {
            FillCommand::Fetch(_) => Vec::new(),
            FillCommand::Fill(args) => {
                self.check_length(args.value.len())?;
                vec![ring_key(args.key)?]
            }
            FillCommand::Abandon(key, _) => vec![ring_key(key)?],
            FillCommand::Invalidate(_, names) => {
                names.iter().map(ring_key).collect::<Result<_, Error>>()?
            }
        };
        let running = self.shared.gateway.fills.run(self.database, command);
        Value::of(self.limited(&written, running).await?.map_err(Error::of)?)
    }

    /// The request for a command, and what has to be answered from the value that it reads.
    fn plan(&self, command: DataCommand<'_>) -> Result<(Request, Option<Update>), Error> {
        let is_delete = matches!(command, DataCommand::Del { .. });
        if let DataCommand::Set { key, set } = command {
            let set = set.map(Bytes::copy_from_slice);
            return Ok((self.request(key, Action::Set(set))?, None));
        }
        let (key, update) = command
            .update()
            .ok_or_else(|| Error::Refused(NOT_ONE_KEY.to_owned()))?;
        let is_mergeable = self
            .shared
            .gateway
            .coordinator
            .is_mergeable(&self.database.key(key));
        let (action, question) = match update.needs() {
            _ if is_delete => (Action::Delete, None),
            Needs::Summary(_) => (Action::Summary, Some(update)),
            Needs::Value if !is_mergeable => (Action::Get, Some(update)),
            Needs::Value | Needs::Expiry(_) | Needs::Consensus => {
                (Action::Update(Change::Update(update)), None)
            }
        };
        Ok((self.request(key, action)?, question))
    }

    fn answer(&self, outcome: Outcome, question: Option<Update>) -> Result<Value, Error> {
        let env = &self.shared.env;
        Value::of(match (outcome, question) {
            (Outcome::Written, _) => Reply::Ok,
            (Outcome::WrongType, _) => Reply::Error(quorate_command::WRONG_TYPE.to_owned()),
            (Outcome::Deleted(existed), _) => existed.into(),
            (Outcome::Updated(reply), _) => reply,
            (Outcome::Value(value), Some(Update::String(StringUpdate::Get))) => value.into(),
            (Outcome::Summary(summary), Some(Update::Metadata(question))) => {
                question.reply(summary.map(Known::from), self.ring_time(), Lead::NONE)
            }
            (read, Some(question)) => question.answer(
                read.found().unwrap_or_default(),
                self.ring_time(),
                Lead::NONE,
                env.rng.next_u64(),
                quorate_core::model::COLLECTION_BYTES_MAX,
            ),
            (_, None) => return Err(Error::unexpected()),
        })
    }
}

fn parse(words: &KeptRequest) -> Result<Command<'_>, Error> {
    if words.args().is_empty() {
        return Err(Error::Refused(NOT_ON_KEYS.to_owned()));
    }
    Command::parse(words.args()).map_err(|error| Error::Refused(error.to_string()))
}

fn on_keys(command: Command<'_>) -> Result<DataCommand<'_>, Error> {
    match command {
        Command::Data(_, command) => Ok(command),
        Command::Fill(..) => Err(Error::Refused(
            "ERR this command cannot be part of a batch".to_owned(),
        )),
        Command::Ring(..) | Command::Session(..) | Command::Server(..) => {
            Err(Error::Refused(NOT_ON_KEYS.to_owned()))
        }
    }
}

pub(super) fn expiry(ttl: Duration) -> ExpiryArg {
    ttl.into()
}

const NOT_ON_KEYS: &str =
    "ERR the native client runs only commands on keys: use a Redis client for this one";
const NOT_ONE_KEY: &str =
    "ERR each command of a batch must have one key, and scripts must be sent with EVAL";
const UPDATE_ATTEMPTS_MAX: u32 = 32;
