//! Reads the keys of a ring as they were at one moment.

use super::files::read_payload;
use super::key_copy::{KeyCopy, Scanned, SizeLimits, Visit};
use super::scope::{Key, Scope};
use super::server::{RespClient, ServerRefusal};
use super::values::ValueReader;

/// An entry of `QUORATE EXPORT MOMENT`: database, key, expiry and payload.
type Entry = (u32, Vec<u8>, i64, Vec<u8>);

/// Chooses a moment, and returns its cursor. `None`: the server has no such thing.
pub(super) fn begin(node: &mut RespClient, scope: &Scope) -> anyhow::Result<Option<Vec<u8>>> {
    if !node.has_export {
        return Ok(None);
    }
    // For 0.4.0; goes in 0.6.0.
    let is_older = |refusal: &ServerRefusal| ["ERR", "NOMOMENT"].contains(&&*refusal.code);
    match page(node, b"0", scope) {
        Err(error) if error.downcast_ref().is_some_and(is_older) => Ok(None),
        begun => Ok(Some(begun?.0)),
    }
}

/// Visits each key once.
pub(super) fn read(
    node: &mut RespClient,
    mut cursor: Vec<u8>,
    scope: &Scope,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    while cursor != b"0" {
        let (next, mut entries) = page(node, &cursor, scope)?;
        cursor = next;
        entries.sort_by_key(|(database, ..)| *database);
        for of_database in entries.chunk_by(|a, b| a.0 == b.0) {
            let mut others = Vec::new();
            for (database, key, expiry, payload) in of_database {
                match expiry {
                    -3 => visit(Scanned::Computed(Key::new(*database, key)))?,
                    -2 => others.push(key.clone()),
                    _ => {
                        let mut copy = KeyCopy::new(*database, key);
                        copy.expires_at = u64::try_from(*expiry).ok();
                        read_payload(payload, copy)?.map_or(Ok(()), &mut *visit)?;
                    }
                }
            }
            if !others.is_empty() {
                ValueReader::new(node, SizeLimits::equal(usize::MAX))?.read_keys(
                    of_database[0].0,
                    others,
                    visit,
                )?;
            }
        }
    }
    Ok(())
}

/// Whether an error says that a moment has ended early, so that another one may do.
pub(super) fn is_lost(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|refusal: &ServerRefusal| {
        refusal.code == "GONE" || refusal.to_string().contains("takes part")
    })
}

fn page(
    node: &mut RespClient,
    cursor: &[u8],
    scope: &Scope,
) -> anyhow::Result<(Vec<u8>, Vec<Entry>)> {
    node.query(&[
        b"QUORATE",
        b"EXPORT",
        b"MOMENT",
        cursor,
        &scope.pattern_text,
    ])
}
