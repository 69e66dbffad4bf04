//! Makes the groups of a stream equal on both sides before the import ends.
//!
//! A server does not tell its replicas everything about them: not when a consumer reads its pending entries again, and in
//! some versions not how many entries a group has read.

use crate::cli::transfer::fingerprint::Fingerprint;
use crate::cli::transfer::key_copy::{KeyCopy, Verb};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, ServerRefusal};
use crate::cli::transfer::stream_copy::claim_deleted;
use crate::cli::transfer::stream_pages::{StreamPages, StreamRead};
use crate::cli::transfer::target::ImportTarget;

/// Returns whether that has worked. If not, the whole key has to be copied.
pub(super) fn align(
    key: &Key,
    source: &mut RespClient,
    target: &mut ImportTarget<'_>,
) -> anyhow::Result<bool> {
    let (mut wanted, present) = match (read(key, source)?, read(key, &mut target.node)?) {
        (Some(wanted), Some(present)) => (wanted, present),
        (wanted, present) => return Ok(wanted.is_none() && present.is_none()),
    };
    let precision = source.precision()?;
    let [wanted_print, present_print] = [Fingerprint::of(&wanted)?, Fingerprint::of(&present)?];
    if wanted_print.compare(&present_print, precision).is_none() {
        return Ok(true);
    } else if !wanted_print.has_position_of(&present_print, precision) {
        return Ok(false);
    }
    for group in present.commands_of(Verb::AddGroup) {
        let group = group?;
        let name = group.words().next().unwrap_or_default();
        (target.node).query::<()>(&[b"XGROUP", b"DESTROY", &key.name, name])?;
    }
    wanted.take(Verb::SetLastId);
    claim_deleted(&mut wanted)?;
    Ok(target.send(&[wanted])?.is_empty())
}

/// `None`: the key holds no stream.
fn read(key: &Key, server: &mut RespClient) -> anyhow::Result<Option<KeyCopy>> {
    server.select(key.database)?;
    let has_other_type = |refusal: &ServerRefusal| refusal.code == "WRONGTYPE";
    match StreamPages::new(server, key.database, &key.name, usize::MAX).read_without_entries() {
        Ok(StreamRead::Whole(stream)) => Ok(Some(stream.into_groups())),
        Err(error) if !error.downcast_ref().is_some_and(has_other_type) => Err(error),
        Ok(StreamRead::TooLarge | StreamRead::Interrupted) | Err(_) => Ok(None),
    }
}
