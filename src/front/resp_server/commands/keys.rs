//! `SCAN`, `KEYS` and `RANDOMKEY`: the keys of the whole ring.

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::Semaphore;

use crate::resp_server::buffers::output::Output;
use quorate_command::{Cursor, KeysQuery, Pattern, PatternTooLong};
use quorate_core::model::{Database, MemoryPart, MemoryShare};
use quorate_core::resp::Protocol;
use quorate_core::wire::KeyQuery;
use quorate_env::Env;
use quorate_node::coordinator::{Coordinator, RequestError, error_text};
use quorate_node::ring_wide::Keyspace;
use quorate_node::ring_wide::PAGE_RECEIVED_BYTES_MAX;
use quorate_protocol::FoundKey;

/// The keys that a query has found.
#[derive(Debug)]
pub(crate) enum Found {
    /// A page, and the cursor of the next one.
    Page(u64, Vec<Bytes>),
    All(Vec<Bytes>),
    One(Option<Bytes>),
}

/// Why nothing was found. The text is the error reply.
#[derive(Debug, Error)]
pub(crate) enum KeysError {
    #[error("ERR {0}")]
    Pattern(#[from] PatternTooLong),
    #[error("{}", error_text(*.0))]
    Request(#[from] RequestError),
    #[error(
        "TOOBIG more than {KEYS_MAX} keys match, or they take more than {bytes_max} bytes: use SCAN"
    )]
    TooMany { bytes_max: usize },
    #[error("ERR the connection was closed")]
    Closed,
}

/// Limits concurrent queries: a page takes far more memory than its request.
#[derive(Debug)]
pub(crate) struct Listings {
    pages: Semaphore,
    /// For `KEYS`, which needs all keys at once.
    all: Semaphore,
}

impl Default for Listings {
    fn default() -> Self {
        Self {
            pages: Semaphore::new(PAGES_AT_ONCE),
            all: Semaphore::new(1),
        }
    }
}

/// Runs a query.
pub(crate) async fn answer(
    query: &KeysQuery<'_>,
    database: Database,
    coordinator: &Coordinator,
    listings: &Listings,
    env: &Env,
) -> Result<Found, KeysError> {
    let (pattern, kind) = match *query {
        KeysQuery::Scan { pattern, kind, .. } => (pattern, kind),
        KeysQuery::All { pattern } => (Some(pattern), None),
        KeysQuery::Random => (None, None),
    };
    let wanted = &KeyQuery {
        database: database.number(),
        pattern: pattern.map(Bytes::copy_from_slice),
        kind: kind.map(|kind| Bytes::copy_from_slice(&kind[..kind.len().min(KIND_BYTES_MAX)])),
    };
    let of = Of {
        coordinator,
        wanted,
        listings,
        database,
    };
    match *query {
        KeysQuery::Scan { cursor, count, .. } => {
            let (keys, next) = matching(of, cursor, count).await?;
            Ok(Found::Page(
                next,
                keys.into_iter().map(|found| found.key).collect(),
            ))
        }
        KeysQuery::All { .. } => all(of).await,
        KeysQuery::Random => random(of, env).await,
    }
}

/// Where to look for keys, and in which database.
#[derive(Clone, Copy)]
pub(super) struct Of<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) listings: &'a Listings,
    pub(super) wanted: &'a KeyQuery,
    pub(super) database: Database,
}

/// The wanted keys of a page, and the next cursor.
pub(super) async fn matching(
    of: Of<'_>,
    cursor: u64,
    count: usize,
) -> Result<(Vec<FoundKey>, u64), KeysError> {
    let (mut keys, next) = page(of, cursor, count).await?;
    // Homes that differ on the type of a key are asked again for all types.
    if let Some(kind) = &of.wanted.kind {
        keys.retain(|found| kind.eq_ignore_ascii_case(found.kind.name().as_bytes()));
    }
    Ok((keys, next))
}

async fn page(of: Of<'_>, cursor: u64, count: usize) -> Result<(Vec<FoundKey>, u64), KeysError> {
    // The homes match the pattern, and could not report what is wrong with it.
    of.wanted.pattern.as_deref().map(Pattern::new).transpose()?;
    // The semaphore is never closed.
    let _turn = of.listings.pages.acquire().await;
    let page = Keyspace::of(of.coordinator)
        .narrowed(of.wanted)
        .scan(cursor, count)
        .await?;
    let keys = page.keys.into_iter().filter_map(|found| {
        let (database, rest) = Database::split(&found.key);
        let key = (database == of.database).then(|| found.key.slice_ref(rest))?;
        Some(FoundKey { key, ..found })
    });
    Ok((keys.collect(), page.next))
}

async fn all(of: Of<'_>) -> Result<Found, KeysError> {
    let _turn = of.listings.all.acquire().await;
    let bytes_max = MemoryPart::new(
        of.coordinator.memory(),
        MemoryShare::Requests,
        KEYS_BYTES_MAX,
    )
    .bytes();
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut cursor = 0;
    loop {
        let (keys, next) = page(of, cursor, KEYS_A_PAGE).await?;
        for FoundKey { key, version, .. } in keys {
            bytes += key.len() + KEY_BYTES;
            // A copy, because the key itself would keep its whole page in memory.
            found.push((Bytes::copy_from_slice(&key), version));
        }
        if bytes > bytes_max || found.len() > KEYS_MAX {
            return Err(KeysError::TooMany { bytes_max });
        }
        if next == 0 {
            // The first pages may be from before a flush that was acknowledged since.
            let flushed = of.coordinator.flushed(of.database);
            let kept = found.into_iter().filter(|(_, version)| *version > flushed);
            return Ok(Found::All(kept.map(|(key, _)| key).collect()));
        }
        cursor = next;
        // Pages of this node may all be ready without a wait.
        tokio::task::yield_now().await;
    }
}

/// One of the keys that follow a random position. Keys after wide gaps are more likely.
async fn random(of: Of<'_>, env: &Env) -> Result<Found, KeysError> {
    let Cursor(start) = Cursor::of_hash(env.rng.next_u64());
    let mut cursor = start;
    let mut has_turned = false;
    loop {
        let (keys, next) = page(of, cursor, RANDOM_A_PAGE).await?;
        if !keys.is_empty() {
            let place = (env.rng.next_u64() % keys.len() as u64) as usize;
            return Ok(Found::One(
                keys.into_iter().nth(place).map(|found| found.key),
            ));
        }
        // The keys on this page may all be in other databases. Stop after one full round.
        if has_turned && (next == 0 || next > start) {
            return Ok(Found::One(None));
        }
        has_turned |= next == 0;
        cursor = next;
        tokio::task::yield_now().await;
    }
}

/// Sends what was found, in parts.
pub(crate) async fn send(found: Result<Found, KeysError>, output: &mut Output, protocol: Protocol) {
    let mut reply = output.encoder(protocol);
    let keys = match found {
        Err(error) => return reply.error(&error.to_string()),
        Ok(Found::One(Some(key))) => return reply.bulk(&key),
        Ok(Found::One(None)) => return reply.null(),
        Ok(Found::Page(next, keys)) => {
            reply.array(2);
            reply.bulk(next.to_string().as_bytes());
            keys
        }
        Ok(Found::All(keys)) => keys,
    };
    reply.array(keys.len());
    output.hold(keys.iter().map(|key| key.len() + KEY_BYTES).sum());
    for key in keys {
        output.bulk(&key, protocol).await;
        output.relieve().await;
        if output.closed().is_some() {
            break;
        }
    }
    output.release();
}

/// The length at which the `TYPE` argument of `SCAN` is cut off. No type has such a long name.
const KIND_BYTES_MAX: usize = 16;
/// How many keys `KEYS` asks for in each page. The homes end a page sooner if many keys match.
const KEYS_A_PAGE: usize = 50_000;
const RANDOM_A_PAGE: usize = 10;
/// The most keys that one reply to `KEYS` may hold.
const KEYS_MAX: usize = 1_000_000;
const MATCHES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory for a key besides its bytes.
const KEY_BYTES: usize = 48;
/// Memory limit of `KEYS`, which runs for one client at a time.
pub const KEYS_BYTES_MAX: usize = MATCHES_BYTES_MAX + KEYS_MAX * KEY_BYTES;
const PAGES_AT_ONCE: usize = 8;
/// Memory limit of the pages being read. Short keys take about five times as much memory here as on the wire.
pub const PAGES_BYTES_MAX: usize = PAGES_AT_ONCE * 5 * PAGE_RECEIVED_BYTES_MAX;
