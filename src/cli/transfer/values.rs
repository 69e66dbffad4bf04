//! Reads values and their expiry from a server: small ones in pipelines, large ones in pages.

use anyhow::{Context, bail, ensure};
use thiserror::Error;

use super::fingerprint::Fingerprint;
use super::key_copy::{
    BATCH_BYTES, BATCH_KEYS, KeyCopy, PAGE_BYTES, PAGE_ITEMS_MAX, PageLength, Scanned, SizeLimits,
    Verb, Visit, encoded,
};
use super::scope::{Key, quoted};
use super::server::{RespClient, ServerRefusal, parsed, with_retries};
use super::stream_pages::{StreamPages, StreamRead};
use quorate_core::model::Kind;
use quorate_core::resp::Reply;
use quorate_core::text::excerpt;
use quorate_env::{Clock, SystemClock};

/// Turns the names of keys into copies.
pub(super) struct ValueReader<'a> {
    server: &'a mut RespClient,
    database: u32,
    limits: SizeLimits,
    /// `PEXPIRETIME` came with Redis 7.0.
    has_expiry_time: bool,
    /// `HPEXPIRETIME` came with Redis 7.4.
    has_field_expiry: bool,
    has_siblings: bool,
}

/// The commands for one type of value.
struct Shape {
    name: &'static str,
    length: &'static [u8],
    /// The command that reads the whole value, without the key.
    whole: &'static [&'static [u8]],
    scan: Option<&'static [u8]>,
    verb: Verb,
}

/// The size of a collection.
struct Extent {
    items: usize,
    bytes: usize,
}

/// A key has to be read again from its start.
#[derive(Debug, Error)]
#[error("the key was replaced while it was read")]
struct Replaced;

/// The siblings of a string, or the elements of a collection as the server lists them.
type Items = Vec<Vec<u8>>;

impl<'a> ValueReader<'a> {
    pub(super) fn new(server: &'a mut RespClient, limits: SizeLimits) -> anyhow::Result<Self> {
        Ok(Self {
            has_expiry_time: server.knows(b"PEXPIRETIME")?,
            has_field_expiry: server.knows(b"HPEXPIRETIME")?,
            has_siblings: server.may_have_siblings(),
            server,
            database: 0,
            limits,
        })
    }

    /// Visits each matching key of a database that exists all the time, at least once.
    pub(super) fn read_database(
        &mut self,
        database: u32,
        pattern: &[u8],
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        self.database = database;
        self.server.select(database)?;
        let count = BATCH_KEYS.to_string();
        let mut cursor = b"0".to_vec();
        loop {
            let keys;
            if self.server.has_export {
                let entries;
                (cursor, entries) = self
                    .server
                    .query(&[b"QUORATE", b"EXPORT", &cursor, pattern])?;
                keys = self.take_records(entries, visit)?;
            } else {
                let count = count.as_bytes();
                (cursor, keys) = self
                    .server
                    .query(&[b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", count])?;
            }
            self.read(keys, visit)?;
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Visits those of these keys that exist.
    pub(super) fn read_keys(
        &mut self,
        database: u32,
        keys: Items,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        self.database = database;
        self.server.select(database)?;
        self.read(keys, visit)
    }

    /// Visits the entries of `QUORATE EXPORT` that have their values. Returns the other keys.
    fn take_records(
        &self,
        entries: Vec<Vec<Reply>>,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<Items> {
        let mut left = Items::new();
        for entry in entries {
            let [key, name, expiry, value] = match <[Reply; 4]>::try_from(entry) {
                Ok(record) => record,
                Err(key) => {
                    left.push(parsed(
                        key.into_iter().next().context("an entry has no key")?,
                    )?);
                    continue;
                }
            };
            let shape = Shape::named(&parsed::<String>(name)?).context("an entry has no type")?;
            let mut copy = KeyCopy::new(self.database, &parsed::<Vec<u8>>(key)?);
            copy.expires_at = u64::try_from(parsed::<i64>(expiry)?).ok();
            shape.add(&mut copy, items_of(value)?, None)?;
            copy.finish().map_or(Ok(()), &mut *visit)?;
        }
        Ok(left)
    }

    /// Visits those of the keys that still exist.
    fn read(&mut self, keys: Items, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        let types = Vec::from_iter(keys.iter().map(|key| encoded(&[b"TYPE", key])));
        let names = self.server.pipeline(&types)?.into_iter();
        let names = Vec::from_iter(names.map(|name| parsed::<String>(name).unwrap_or_default()));
        let sizes = self.sizes(&keys, &names)?;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for ((key, name), size) in keys.into_iter().zip(names).zip(sizes) {
            match (Shape::named(&name), size) {
                _ if name == "none" => {}
                _ if name == Kind::Cached.name() => {
                    visit(Scanned::Computed(Key::new(self.database, &key)))?;
                }
                (Some(shape), Some(bytes)) if bytes <= PAGE_BYTES => {
                    batch.push((key, shape));
                    batch_bytes += bytes;
                }
                _ => self.read_alone(&key)?.map_or(Ok(()), &mut *visit)?,
            }
            if batch_bytes >= BATCH_BYTES {
                self.read_batch(&std::mem::take(&mut batch), visit)?;
                batch_bytes = 0;
            }
        }
        self.read_batch(&batch, visit)
    }

    /// About how many bytes each value has. Some servers and users lack `MEMORY`: then its length has to do.
    fn sizes(&mut self, keys: &Items, types: &[String]) -> anyhow::Result<Vec<Option<usize>>> {
        let usages = Vec::from_iter(keys.iter().map(|key| encoded(&[b"MEMORY", b"USAGE", key])));
        let usages = self.server.pipeline(&usages)?.into_iter();
        let mut sizes = Vec::from_iter(usages.map(|usage| parsed::<usize>(usage).ok()));
        let unknown = (0..keys.len()).filter(|place| sizes[*place].is_none());
        let unknown = unknown.filter_map(|place| Some((place, Shape::named(&types[place])?)));
        let unknown = Vec::from_iter(unknown);
        let lengths = unknown
            .iter()
            .map(|(place, shape)| encoded(&[shape.length, &keys[*place]]));
        let lengths = self.server.pipeline(&Vec::from_iter(lengths))?;
        for ((place, shape), length) in unknown.into_iter().zip(lengths) {
            let unit = if shape.verb == Verb::Set {
                1
            } else {
                ELEMENT_BYTES
            };
            sizes[place] = parsed::<usize>(length)
                .ok()
                .map(|length| length.saturating_mul(unit));
        }
        Ok(sizes)
    }

    fn read_batch(
        &mut self,
        batch: &[(Vec<u8>, &Shape)],
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        let reads = Vec::from_iter(
            batch
                .iter()
                .map(|(key, shape)| self.read_with_expiry(key, shape)),
        );
        let replies = self.server.read_pairs(&reads)?.into_iter();
        let (values, expiries): (Vec<_>, Vec<_>) = replies
            .map(|[value, expiry]| (items_of(value), expiry))
            .unzip();
        let requests = batch
            .iter()
            .zip(&values)
            .map(|((key, shape), items)| self.details_request(key, shape, items.as_ref().ok()?));
        let requests = Vec::from_iter(requests);
        let mut details = self
            .server
            .pipeline(&Vec::from_iter(requests.iter().flatten()))?
            .into_iter();
        for (place, (items, expiry)) in values.into_iter().zip(expiries).enumerate() {
            let (key, shape) = &batch[place];
            let details = requests[place].as_ref().and_then(|_| details.next());
            let scanned = items.and_then(|items| {
                let mut copy = KeyCopy::new(self.database, key);
                if !self.set_expiry(&mut copy, parsed(expiry)?) {
                    return Ok(None);
                }
                shape.add(&mut copy, items, details)?;
                Ok(copy.finish())
            });
            // After an error, such as a change of the type, the key is read again.
            scanned
                .or_else(|_| self.read_alone(key))?
                .map_or(Ok(()), &mut *visit)?;
        }
        Ok(())
    }

    /// Reads a key of any size. `None`: it no longer exists.
    fn read_alone(&mut self, key: &[u8]) -> anyhow::Result<Option<Scanned>> {
        let has_new_type = |refusal: &ServerRefusal| refusal.code == "WRONGTYPE";
        for _ in 0..TYPE_CHANGES_MAX {
            match with_retries(|| self.try_read_alone(key)) {
                Err(error) if error.downcast_ref().is_some_and(has_new_type) => {}
                Err(error) if error.is::<Replaced>() => {}
                Err(error) if error.downcast_ref().is_some_and(ServerRefusal::is_denial) => {
                    return Ok(Some(
                        KeyCopy::new(self.database, key).skipped(error.to_string()),
                    ));
                }
                done => {
                    return done.with_context(|| {
                        format!(
                            "cannot read {} from {}",
                            quoted(self.database, key),
                            self.server.name
                        )
                    });
                }
            }
        }
        Ok(Some(
            KeyCopy::new(self.database, key).skipped("it keeps being replaced".to_owned()),
        ))
    }

    fn try_read_alone(&mut self, key: &[u8]) -> anyhow::Result<Option<Scanned>> {
        let copy = KeyCopy::new(self.database, key);
        let name: String = parsed(self.server.call(&[b"TYPE", key])?)?;
        if name == Kind::Cached.name() {
            return Ok(Some(Scanned::Computed(Key::new(self.database, key))));
        }
        if name == Kind::Stream.name() {
            return self.read_stream(copy);
        }
        let Some(shape) = Shape::named(&name) else {
            return Ok((name != "none").then(|| copy.of_other_type(&excerpt(&name))));
        };
        let length: usize = parsed(self.server.call(&[shape.length, key])?)?;
        let bytes_max = self.limits.of(shape.verb);
        if length > bytes_max {
            Ok(Some(copy.too_large(bytes_max)))
        } else if shape.verb == Verb::Set {
            self.read_at_once(key, shape)
        } else {
            self.read_collection(key, shape)
        }
    }

    /// Pages of a changing collection may not fit together. One reply always does, but a long one would block the server.
    fn read_collection(&mut self, key: &[u8], shape: &Shape) -> anyhow::Result<Option<Scanned>> {
        let mut previous = None;
        for _ in 0..LIST_READS_MAX {
            let mut copy = KeyCopy::new(self.database, key);
            let is_watched = self.server.call(&[b"WATCH", key])? == Reply::Simple("OK".to_owned());
            let connection = self.server.connections;
            let extent = self.read_pages(&mut copy, shape)?;
            let is_unchanged = is_watched && self.end_watch()?;
            let Some(extent) = extent else {
                return Ok(Some(copy.too_large(self.limits.collection)));
            };
            if is_unchanged && self.server.connections == connection {
                return self.with_expiry(copy);
            }
            let is_list = shape.scan.is_none();
            let items_max = match (self.server.is_quorate(), is_list) {
                // A node serves others while it sends a long reply.
                (true, true) => return self.read_at_once(key, shape),
                (true, false) => usize::MAX,
                (false, true) => AT_ONCE_ELEMENTS_MAX,
                (false, false) => AT_ONCE_SCANNED_MAX,
            };
            if extent.items <= items_max && extent.bytes <= AT_ONCE_BYTES_MAX {
                drop(copy);
                return self.read_at_once(key, shape);
            }
            // A scan returns every element that is there all the time. The pages of a list shift.
            let print = Some(Fingerprint::of(&copy)?);
            if !is_list || std::mem::replace(&mut previous, print) == print {
                return self.with_expiry(copy);
            }
        }
        let reason = "the list keeps changing, and is too long to be read at once without blocking the server";
        Ok(Some(
            KeyCopy::new(self.database, key).skipped(reason.to_owned()),
        ))
    }

    fn read_at_once(&mut self, key: &[u8], shape: &Shape) -> anyhow::Result<Option<Scanned>> {
        let reads = [self.read_with_expiry(key, shape)];
        let [whole, expiry] = self.server.read_pairs(&reads)?.remove(0);
        let whole = items_of(whole)?;
        let mut copy = KeyCopy::new(self.database, key);
        if !self.set_expiry(&mut copy, parsed(expiry)?) {
            return Ok(None);
        }
        self.add(&mut copy, shape, whole)?;
        Ok(copy.finish())
    }

    fn read_stream(&mut self, mut copy: KeyCopy) -> anyhow::Result<Option<Scanned>> {
        let bytes_max = self.limits.of(Verb::AddEntry);
        let is_unreadable = |refusal: &ServerRefusal| refusal.code == "ERR" || refusal.is_too_big();
        let read = match StreamPages::new(self.server, self.database, &copy.key, bytes_max).read() {
            Err(error) if error.downcast_ref().is_some_and(is_unreadable) => {
                return Ok(Some(copy.skipped(error.to_string())));
            }
            read => read?,
        };
        match read {
            StreamRead::Whole(stream) if self.read_expiry(&mut copy)? => {
                Ok(stream.finish(copy.expires_at)?)
            }
            StreamRead::Whole(_) => Ok(None),
            StreamRead::TooLarge => Ok(Some(copy.too_large(self.limits.collection))),
            StreamRead::Interrupted => bail!(Replaced),
        }
    }

    fn with_expiry(&mut self, mut copy: KeyCopy) -> anyhow::Result<Option<Scanned>> {
        Ok(self
            .read_expiry(&mut copy)?
            .then(|| copy.finish())
            .flatten())
    }

    /// Returns whether the key still exists.
    fn read_expiry(&mut self, copy: &mut KeyCopy) -> anyhow::Result<bool> {
        let command = [self.expiry_command(), &copy.key];
        let expiry = with_retries(|| parsed(self.server.call(&command)?))?;
        Ok(self.set_expiry(copy, expiry))
    }

    /// `None`: it has stopped, because the collection is too large.
    fn read_pages(&mut self, copy: &mut KeyCopy, shape: &Shape) -> anyhow::Result<Option<Extent>> {
        let mut cursor = 0u64;
        let mut length = PageLength::default();
        let mut extent = Extent { items: 0, bytes: 0 };
        loop {
            let count = length.items();
            let from = cursor.to_string();
            let items: Items;
            if let Some(scan) = shape.scan {
                let count = count.to_string();
                (cursor, items) = parsed(self.server.call(&[
                    scan,
                    &copy.key,
                    from.as_bytes(),
                    b"COUNT",
                    count.as_bytes(),
                ])?)?;
            } else {
                let end = cursor + count as u64;
                let last = (end - 1).to_string();
                items = items_of(self.server.call(&[
                    b"LRANGE",
                    &copy.key,
                    from.as_bytes(),
                    last.as_bytes(),
                ])?)?;
                cursor = if items.len() < count { 0 } else { end };
            }
            // Scores are not stored as text.
            let stored = items
                .iter()
                .step_by(if shape.verb == Verb::AddScores { 2 } else { 1 });
            let page_bytes: usize = stored.map(|item| item.len() + 1).sum();
            extent.bytes += page_bytes;
            extent.items += items.len();
            if extent.bytes > self.limits.collection {
                return Ok(None);
            }
            self.add(copy, shape, items)?;
            if cursor == 0 {
                return Ok(Some(extent));
            }
            length.on_page(count, page_bytes);
        }
    }

    /// Returns whether the watched key is unchanged.
    fn end_watch(&mut self) -> anyhow::Result<bool> {
        let commands = [&b"MULTI"[..], b"EXEC"].map(|name| encoded(&[name]));
        let reply = self.server.pipeline(&commands)?.pop();
        Ok(matches!(reply, Some(Reply::Array(_))))
    }

    fn read_with_expiry(&self, key: &[u8], shape: &Shape) -> [Vec<u8>; 2] {
        [
            shape.read_whole(key),
            encoded(&[self.expiry_command(), key]),
        ]
    }

    fn add(&mut self, copy: &mut KeyCopy, shape: &Shape, items: Items) -> anyhow::Result<()> {
        let mut items = items.into_iter();
        while items.len() > 0 {
            let page = Items::from_iter(items.by_ref().take(PAGE_ITEMS_MAX));
            let request = self.details_request(&copy.key, shape, &page);
            let details = self.server.pipeline(request.as_slice())?.pop();
            shape.add(copy, page, details)?;
        }
        Ok(())
    }

    /// The request for what a plain read hides: older siblings, or the expiry of fields.
    fn details_request(&self, key: &[u8], shape: &Shape, items: &Items) -> Option<Vec<u8>> {
        if shape.verb == Verb::Set && self.has_siblings {
            return Some(encoded(&[b"QUORATE", b"SGET", key]));
        }
        (shape.verb == Verb::SetFields && self.has_field_expiry && !items.is_empty()).then(|| {
            let count = (items.len() / 2).to_string();
            let mut words: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            words.extend(items.iter().step_by(2).map(Vec::as_slice));
            encoded(&words)
        })
    }

    const fn expiry_command(&self) -> &'static [u8] {
        if self.has_expiry_time {
            b"PEXPIRETIME"
        } else {
            b"PTTL"
        }
    }

    /// Returns whether the key still exists.
    fn set_expiry(&self, copy: &mut KeyCopy, reply: i64) -> bool {
        let since = if self.has_expiry_time {
            0
        } else {
            SystemClock.wall().0
        };
        copy.expires_at = u64::try_from(reply).ok().map(|millis| since + millis);
        reply != MISSING
    }
}

impl Shape {
    fn named(name: &str) -> Option<&'static Self> {
        SHAPES.iter().find(|shape| shape.name == name)
    }

    fn read_whole(&self, key: &[u8]) -> Vec<u8> {
        encoded(&[&[self.whole[0], key][..], &self.whole[1..]].concat())
    }

    /// Adds the commands for some items. A string's expiry must be known by now.
    fn add(&self, copy: &mut KeyCopy, items: Items, details: Option<Reply>) -> anyhow::Result<()> {
        if self.verb == Verb::Set {
            return add_string(copy, items, details);
        }
        let width = self.verb.width();
        let expiries: Vec<i64> = details.map(parsed).transpose()?.unwrap_or_default();
        ensure!(
            items.len().is_multiple_of(width),
            "the reply has an odd length"
        );
        for (element, at) in items.chunks(width).zip(&expiries) {
            if let Ok(at) = u64::try_from(*at) {
                copy.expire_field(&element[0], at);
            }
        }
        let elements = items.chunks(width).enumerate();
        let live = elements.filter(|(place, _)| expiries.get(*place) != Some(&MISSING));
        copy.add(self.verb, live.map(|(_, element)| element));
        Ok(())
    }
}

/// Siblings are set from the oldest to the newest: a keyspace with siblings keeps all, any other the newest.
fn add_string(
    copy: &mut KeyCopy,
    mut values: Items,
    siblings: Option<Reply>,
) -> anyhow::Result<()> {
    if let Some(reply) = siblings {
        match ServerRefusal::of(&reply) {
            None => values = parsed::<(Vec<u8>, Items)>(reply)?.1,
            // It is an ordinary string or a counter.
            Some(refusal) if matches!(&*refusal.code, "ERR" | "WRONGTYPE") => {}
            Some(refusal) => bail!(refusal),
        }
    }
    values.iter().rev().for_each(|value| copy.set(value));
    Ok(())
}

fn items_of(reply: Reply) -> anyhow::Result<Items> {
    match reply {
        Reply::Bulk(value) => Ok(vec![value]),
        Reply::Null => Ok(Items::new()),
        other => parsed(other),
    }
}

#[rustfmt::skip]
static SHAPES: [Shape; 5] = [
    Shape { name: "string", length: b"STRLEN", whole: &[b"GET"], scan: None, verb: Verb::Set },
    Shape { name: "hash", length: b"HLEN", whole: &[b"HGETALL"], scan: Some(b"HSCAN"), verb: Verb::SetFields },
    Shape { name: "set", length: b"SCARD", whole: &[b"SMEMBERS"], scan: Some(b"SSCAN"), verb: Verb::AddMembers },
    Shape { name: "zset", length: b"ZCARD", whole: &[b"ZRANGE", b"0", b"-1", b"WITHSCORES"], scan: Some(b"ZSCAN"), verb: Verb::AddScores },
    Shape { name: "list", length: b"LLEN", whole: &[b"LRANGE", b"0", b"-1"], scan: None, verb: Verb::Push },
];
/// The expiry of a key or field that does not exist.
const MISSING: i64 = -2;
/// The assumed size of an element of a collection.
const ELEMENT_BYTES: usize = 1 << 10;
/// The most of a collection that is read in one reply: elements of a list, words of another type, and bytes. Redis needs
/// some tens of milliseconds for each.
const AT_ONCE_ELEMENTS_MAX: usize = 500_000;
const AT_ONCE_SCANNED_MAX: usize = 100_000;
const AT_ONCE_BYTES_MAX: usize = 16 << 20;
const LIST_READS_MAX: usize = 3;
const TYPE_CHANGES_MAX: usize = 32;
