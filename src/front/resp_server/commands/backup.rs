//! `QUORATE EXPORT MOMENT`: a page of all databases as they were at one moment.
//!
//! The reply is the next cursor and a list. An entry is `[database, key, expiry, payload]`, with a payload as `DUMP` returns it.
//! The expiry is -1 if there is none. Without a payload it is -2 if the client has to read the key with other commands, because it
//! is mergeable or the user may not read it; and -3 for an entry of `QUORATE FETCH`.

use bytes::Bytes;

use crate::resp_server::Shared;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::session::Session;
use quorate_cluster::backup::{Backup, BackupCursor};
use quorate_command::{Held, Reply, rdb};
use quorate_core::model::{Database, Kind, Lead, Millis};

/// Replies with a page. Returns whether it succeeded.
pub(super) async fn send_page(
    cursor: &[u8],
    pattern: &[u8],
    session: &Session,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    let parsed = str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse::<BackupCursor>().ok());
    if parsed.is_none() && cursor != b"0" {
        return out.error("ERR invalid cursor");
    }
    let at = parsed.as_ref().map_or_default(|cursor| cursor.at.millis());
    let page = match Backup(shared.coordinator.node())
        .page(parsed, Bytes::copy_from_slice(pattern))
        .await
    {
        Ok(page) => page,
        Err(error) => return out.error(&error.to_string()),
    };
    let mut found = Vec::new();
    for (key, held) in page.entries {
        let (database, name) = Database::split(&key);
        if database != session.database() && !super::export::may_select(database, session.limits())
        {
            return out.error(&format!(
                "NOPERM the user may not select database {}, which has keys",
                database.number()
            ));
        }
        let is_shown = super::export::may_read(name, held.kind, session.limits());
        found.push((key, held, is_shown));
    }
    let lead = shared.env.clock.lead();
    let encode = move || {
        Vec::from_iter(
            found
                .into_iter()
                .map(|(key, held, is_shown)| entry(&key, &held, is_shown, at, lead)),
        )
    };
    let Ok(entries) = shared.env.tasks.offload(encode).await else {
        return out.error("ERR the node is stopping");
    };
    let mut head = out.encoder();
    head.array(2);
    head.bulk(
        page.next
            .map_or_else(|| "0".to_owned(), |next| next.to_string())
            .as_bytes(),
    );
    head.array(entries.len());
    for entry in entries {
        out.send(&entry).await;
        out.output.relieve().await;
        if out.output.closed().is_some() {
            break;
        }
    }
    true
}

fn entry(key: &Bytes, held: &Held, is_shown: bool, at: Millis, lead: Lead) -> Reply {
    let (database, name) = Database::split(key);
    let payload = (is_shown && !held.kind.is_mergeable())
        .then(|| rdb::dump(held, at, lead))
        .flatten();
    let expiry = match payload {
        _ if held.kind == Kind::Cached => -3,
        Some(_) => held
            .expires_at
            .and_then(|at| i64::try_from(lead.to_civil(at).0).ok())
            .unwrap_or(-1),
        None => -2,
    };
    Reply::Array(vec![
        Reply::integer(database.number()),
        Reply::Bulk(key.slice_ref(name)),
        Reply::Integer(expiry),
        Reply::Bulk(payload.filter(|_| expiry >= -1).unwrap_or_default().into()),
    ])
}
