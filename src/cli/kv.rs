//! `quorate get`, `set`, `del`: read and write single keys through a node.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use serde_bytes::ByteBuf;
use serde_json::{Map, Value, json};

use super::admin::AdminArgs;
use super::flags;
use quorate_core::model::Kind;
use quorate_core::text::{escaped, read_limited};
use quorate_front::admin::{AdminReply, AdminRequest};

/// Arguments of `get`.
#[derive(Debug, Args)]
#[command(
    after_help = "The value is printed unchanged, but on a terminal its control characters are escaped. A hash or \
    sorted set is printed as a JSON object, a set or list as an array.\n\nExamples:\n  quorate get user:42\n  quorate get logo > logo.png\n  \
    quorate get user:42 --json"
)]
pub struct GetArgs {
    /// The key.
    key: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `set`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate set user:42 Ada\n  quorate set user:42 Ada --ttl 60\n  \
    quorate set logo - < logo.png"
)]
pub struct SetArgs {
    /// The key.
    key: String,
    /// The value; `-` reads it from standard input.
    value: String,
    /// Time until the key expires: seconds, or with a unit such as 90min.
    #[arg(long, value_name = "SECONDS", value_parser = flags::seconds)]
    ttl: Option<Duration>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `del`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quorate del user:42 user:43")]
pub struct DelArgs {
    /// The keys.
    #[arg(required = true)]
    keys: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Prints the value of a key; fails when there is none.
pub fn get(args: &GetArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let key = args.key.clone().into_bytes();
    let reply = args.admin.request(&AdminRequest::Get { key })?;
    if args.admin.json {
        writeln!(out, "{}", document(&args.key, reply)?)?;
        return Ok(());
    }
    match reply {
        AdminReply::Value(Some(value)) if std::io::stdout().is_terminal() => {
            writeln!(out, "{}", escaped(&String::from_utf8_lossy(&value)))?;
        }
        // Byte for byte, so that a stored file comes back unchanged.
        AdminReply::Value(Some(value)) => out.write_all(&value)?,
        AdminReply::Value(None) => bail!("there is no key `{}`", escaped(&args.key)),
        AdminReply::Collection(Kind::Cached, _) => bail!(ONLY_FETCHED),
        AdminReply::Collection(kind, parts) => writeln!(out, "{}", shown(kind, &parts)?)?,
        _ => bail!(OTHER_VERSION),
    }
    Ok(())
}

/// What `get --json` prints. Scripts rely on the names.
fn document(key: &str, reply: AdminReply) -> anyhow::Result<Value> {
    Ok(match reply {
        AdminReply::Value(value) => json!({
            "key": key,
            "type": value.as_ref().map(|_| "string"),
            "value": value.as_deref().and_then(|value| text(value)),
            "value_base64": value.map(|value| BASE64.encode(value)),
        }),
        AdminReply::Collection(kind, parts) => {
            let (list, name, value) = match kind {
                Kind::Hash | Kind::TimedHash => ("fields", "field", Some("value")),
                Kind::SortedSet => ("members", "member", Some("score")),
                Kind::Set => ("members", "member", None),
                Kind::String | Kind::List | Kind::Locked => ("elements", "element", None),
                Kind::Siblings | Kind::Counter | Kind::MergeableSet => bail!(OTHER_KEYSPACES),
                Kind::Cached | Kind::Pending | Kind::Tag => bail!(ONLY_FETCHED),
                Kind::Stream => bail!(ONLY_RANGES),
            };
            let entry = |parts: &[ByteBuf]| {
                let mut entry = Map::new();
                for (name, part) in std::iter::once(name).chain(value).zip(parts) {
                    entry.insert(name.to_owned(), text(part).into());
                    entry.insert(format!("{name}_base64"), BASE64.encode(part).into());
                }
                Value::Object(entry)
            };
            let parts = parts.chunks(if value.is_some() { 2 } else { 1 });
            let entries: Vec<Value> = parts.map(entry).collect();
            json!({ "key": key, "type": kind.name(), list: entries })
        }
        _ => bail!(OTHER_VERSION),
    })
}

/// A hash or sorted set as an object, a set or list as an array.
fn shown(kind: Kind, parts: &[ByteBuf]) -> anyhow::Result<Value> {
    let parts: Option<Vec<&str>> = parts.iter().map(|part| text(part)).collect();
    let parts = parts.context("the value contains bytes that are not UTF-8: use --json")?;
    Ok(match kind {
        Kind::Hash | Kind::TimedHash | Kind::SortedSet => {
            let pairs = parts.as_chunks().0.iter();
            pairs
                .map(|&[name, value]| (name.to_owned(), Value::from(value)))
                .collect()
        }
        Kind::Siblings | Kind::Counter | Kind::MergeableSet => bail!(OTHER_KEYSPACES),
        Kind::Cached | Kind::Pending | Kind::Tag => bail!(ONLY_FETCHED),
        Kind::Stream => bail!(ONLY_RANGES),
        Kind::String | Kind::Set | Kind::List | Kind::Locked => {
            parts.into_iter().map(Value::from).collect()
        }
    })
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

/// Sets a key.
pub fn set(args: &SetArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let ttl_ms = args
        .ttl
        .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    ensure!(
        ttl_ms != Some(0),
        "--ttl 0: the value must be at least 1 millisecond"
    );
    let value = if args.value == "-" {
        piped_value(&args.admin)?
    } else {
        args.value.clone().into_bytes()
    };
    let request = AdminRequest::Set {
        key: args.key.clone().into_bytes(),
        value,
        ttl_ms,
    };
    let AdminReply::Written = args.admin.request(&request)? else {
        bail!(OTHER_VERSION)
    };
    if args.admin.json {
        writeln!(
            out,
            "{}",
            serde_json::json!({ "key": args.key, "written": true })
        )?;
    } else {
        writeln!(out, "OK")?;
    }
    Ok(())
}

fn piped_value(admin: &AdminArgs) -> anyhow::Result<Vec<u8>> {
    let AdminReply::ValueLimit(bytes_max) = admin.request(&AdminRequest::ValueLimit)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    read_limited(std::io::stdin().lock(), bytes_max)
        .context("cannot take the value from standard input (max_value_bytes)")
}

/// Deletes keys and prints how many of them existed.
pub fn del(args: &DelArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut deleted = 0;
    for key in &args.keys {
        let request = AdminRequest::Delete {
            key: key.clone().into_bytes(),
        };
        let AdminReply::Deleted(existed) = args.admin.request(&request)? else {
            bail!(OTHER_VERSION);
        };
        deleted += u64::from(existed);
    }
    if args.admin.json {
        writeln!(out, "{}", serde_json::json!({ "deleted": deleted }))?;
    } else {
        writeln!(out, "{deleted}")?;
    }
    Ok(())
}

const OTHER_VERSION: &str = "unexpected reply: the node runs another version of quorate";

const ONLY_RANGES: &str = "the key holds a stream: read it with XRANGE";
const ONLY_FETCHED: &str = "only QUORATE FETCH can read this key: use a Redis client";
const OTHER_KEYSPACES: &str =
    "the value is mergeable, but keyspace_conflict of this node does not say so";
