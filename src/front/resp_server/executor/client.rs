//! `HELLO` and `CLIENT`.

use std::time::Duration;

use crate::resp_server::Shared;
use crate::resp_server::commands::remote_clients;
use crate::resp_server::executor::Executor;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::session::{LoginError, Next, Session};
use quorate_command::{ClientCommand, CommandError, KillFilter, REDIS_VERSION, Rights};
use quorate_core::resp::Protocol;

/// What `HELLO` says about this node.
#[derive(Clone, Copy)]
pub(super) struct Introduction {
    pub(super) mode: &'static str,
    pub(super) role: Option<&'static str>,
}

/// Answers `HELLO`. `login` is the result of its `AUTH` option. Returns whether it succeeded.
pub(super) fn hello(
    version: Option<i64>,
    login: Option<Result<Rights, LoginError>>,
    name: Option<&[u8]>,
    node: Introduction,
    session: &mut Session,
    mut out: Replier<'_>,
) -> bool {
    // Checked first, as in Redis: a bad name means that no part of the command takes effect.
    if let Some(error) = name.and_then(|name| name_error(CLIENT_NAMES, name)) {
        return out.error(&error);
    }
    match login {
        Some(Ok(rights)) => session.set_user(Some(&rights)),
        Some(Err(error)) => return out.error(&error.to_string()),
        None => {}
    }
    if !session.is_logged_in() {
        return out.error(HELLO_WITHOUT_AUTH);
    }
    if let Some(name) = name {
        session.client().set_name(name);
    }
    let protocol = match version {
        Some(3) => Protocol::Resp3,
        Some(_) => Protocol::Resp2,
        None => out.protocol,
    };
    session.set_protocol(protocol);
    let client = session.client().id;
    let mut reply = out.output.encoder(protocol);
    reply.map(6 + usize::from(node.role.is_some()));
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    });
    reply.bulk(b"id");
    reply.integer(client.cast_signed());
    for (field, value) in
        std::iter::once(("mode", node.mode)).chain(node.role.map(|role| ("role", role)))
    {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
    true
}

/// Answers `CLIENT`. Returns whether it succeeded, and what the connection does next.
pub(super) async fn run(command: ClientCommand<'_>, executor: &mut Executor<'_>) -> (bool, Next) {
    let shared = executor.shared;
    let (session, mut out) = executor.session_and_replier();
    let now = shared.env.clock.wall();
    let client = session.client();
    let is_ok = match command {
        ClientCommand::Id => out.integer(client.id),
        ClientCommand::SetName(name) if let Some(error) = name_error(CLIENT_NAMES, name) => {
            out.error(&error)
        }
        ClientCommand::SetName(name) => {
            client.set_name(name);
            out.simple("OK")
        }
        ClientCommand::GetName => {
            match client.name() {
                name if name.is_empty() => out.encoder().null(),
                name => out.encoder().bulk(name.as_bytes()),
            }
            true
        }
        ClientCommand::SetInfo { attribute, value } => set_info(attribute, value, session, out),
        ClientCommand::Info => {
            let line = client.line(now);
            out.encoder().verbatim(&line);
            true
        }
        ClientCommand::List(filter) => {
            let of_others = Box::pin(remote_clients::lines(filter, &shared.coordinator));
            let list = shared.clients.list(filter, now, of_others).await;
            // Counted as a long reply.
            out.output.hold(list.len());
            out.encoder().verbatim(&list);
            drop(list);
            out.output.send().await;
            out.output.release();
            true
        }
        // There is no client eviction as in Redis, no idle time of keys, and no replica that would redirect a client.
        ClientCommand::NoEffect => out.simple("OK"),
        ClientCommand::Kill(filter) => return kill(&filter, client.id, shared, out),
        ClientCommand::Pause { ms, is_of_all } => {
            // Not the wall clock, which may be set back.
            let now = shared.env.clock.monotonic();
            let until = now + Duration::from_millis(ms.min(PAUSE_MS_MAX));
            shared.pause.set(until, is_of_all, now);
            out.simple("OK")
        }
        ClientCommand::Unpause => {
            shared.pause.end();
            out.simple("OK")
        }
        ClientCommand::Tracking(command) => executor.run_tracking(command).await,
        ClientCommand::Unblock { id, is_error } => out.integer(
            shared
                .clients
                .find(id)
                .is_some_and(|other| other.unblock(is_error)),
        ),
        // It keeps its place in the plan: see `muting`.
        ClientCommand::Reply(_) => true,
    };
    (is_ok, Next::Go)
}

fn kill(filter: &KillFilter<'_>, own: u64, shared: &Shared, mut out: Replier<'_>) -> (bool, Next) {
    if let Some(user) = filter
        .user
        .filter(|user| shared.config().users.get(user).is_none())
    {
        let error = CommandError::User(String::from_utf8_lossy(user).into());
        return (out.error(&error.to_string()), Next::Go);
    }
    let (killed, is_own) = shared.clients.kill(filter, own, shared.env.clock.wall());
    let is_ok = match (filter.is_old, killed) {
        (true, 0) => out.error("ERR No such client"),
        (true, _) => out.simple("OK"),
        (false, killed) => out.integer(killed),
    };
    // It closes after this reply and the earlier ones, as in Redis.
    (is_ok, if is_own { Next::Close } else { Next::Go })
}

fn set_info(attribute: &[u8], value: &[u8], session: &Session, mut out: Replier<'_>) -> bool {
    let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
    let shown = String::from_utf8_lossy(attribute);
    if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
        return out.error(&format!("ERR Unrecognized option '{shown}'"));
    }
    if let Some(error) = name_error(&shown, value) {
        return out.error(&error);
    }
    if is_name {
        session.client().set_library(value);
    } else {
        session.client().set_library_version(value);
    }
    out.simple("OK")
}

/// The error for a name that may not appear in a line of `CLIENT LIST`: by the rule of Redis, or for its length.
fn name_error(subject: &str, name: &[u8]) -> Option<String> {
    if name.len() > NAME_BYTES_MAX {
        return Some(format!(
            "ERR {subject} cannot be longer than {NAME_BYTES_MAX} bytes."
        ));
    }
    (!name.iter().all(u8::is_ascii_graphic))
        .then(|| format!("ERR {subject} cannot contain spaces, newlines or special characters."))
}

const HELLO_WITHOUT_AUTH: &str = "NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
    authenticate the client and select the RESP protocol version at the same time";
const CLIENT_NAMES: &str = "Client names";
const NAME_BYTES_MAX: usize = 1_024;
/// The longest `CLIENT PAUSE`. A pause must not make a node unusable for long.
const PAUSE_MS_MAX: u64 = 60_000;
