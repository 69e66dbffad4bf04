//! Commands on all keys of a database, as parts of a script or a transaction. They use each key that they cover.

use bytes::Bytes;

use super::{MultiKeyCommand, MultiKeyOperation, States};
use crate::{Context, Host, KeysQuery, Reply, RingCommand};
use quorate_core::model::Database;

/// A command on the keys of a database that it does not name.
#[derive(Debug, Clone)]
pub(crate) enum KeyspaceCommand {
    /// `KEYS` with this pattern.
    Keys(Bytes),
    /// `SCAN` with this pattern and type. One page has all keys, whatever the cursor: a scan may return a key more than once.
    Scan(Bytes, Option<Bytes>),
    /// `RANDOMKEY`
    Random,
    /// `DBSIZE`
    Size,
    /// `FLUSHDB`; `FLUSHALL` with `true`
    Flush(bool),
}

impl MultiKeyCommand {
    /// `KEYS`, `SCAN`, `RANDOMKEY`, `DBSIZE` or a flush. `None`: the command is another one.
    #[must_use]
    pub fn of_keyspace(command: &RingCommand<'_>) -> Option<Self> {
        Some(Self {
            keys: Vec::new(),
            operation: MultiKeyOperation::Keyspace(KeyspaceCommand::of(command)?),
        })
    }
}

impl KeyspaceCommand {
    pub(crate) fn of(command: &RingCommand<'_>) -> Option<Self> {
        let own = Bytes::copy_from_slice;
        Some(match *command {
            RingCommand::Keys(KeysQuery::All { pattern }) => Self::Keys(own(pattern)),
            RingCommand::Keys(KeysQuery::Scan { pattern, kind, .. }) => {
                Self::Scan(own(pattern.unwrap_or(ALL)), kind.map(own))
            }
            RingCommand::Keys(KeysQuery::Random) => Self::Random,
            RingCommand::DatabaseSize => Self::Size,
            RingCommand::Flush { is_all } => Self::Flush(is_all),
            RingCommand::Export { .. } | RingCommand::Backup { .. } => return None,
            RingCommand::TransferFacts | RingCommand::Channels(_) => return None,
            RingCommand::Publish { .. } => return None,
        })
    }

    /// Returns the reply, and the steps that its patterns took. If the keys are not known yet, the run starts again with them.
    pub(crate) fn apply(
        &self,
        states: &mut States,
        host: &mut Host,
        context: Context<'_>,
    ) -> (Reply, usize) {
        let mut steps = 0;
        let mut list = |states: &mut States, pattern: &[u8]| {
            let (keys, more) = states.list(pattern).unwrap_or_default();
            steps += more;
            keys
        };
        let array = |keys: Vec<Bytes>| Reply::Array(keys.into_iter().map(Reply::Bulk).collect());
        let reply = match self {
            Self::Keys(pattern) => array(list(states, pattern)),
            Self::Scan(pattern, kind) => {
                let mut keys = list(states, pattern);
                if let Some(kind) = kind {
                    keys.retain(|key| {
                        let known = states.get(key).ok().and_then(|state| state.known());
                        known.is_some_and(|known| {
                            kind.eq_ignore_ascii_case(known.kind.name().as_bytes())
                        })
                    });
                }
                Reply::Array(vec![Reply::bulk(b"0"), array(keys)])
            }
            Self::Random => {
                let keys = list(states, ALL);
                let chosen = context.seed % keys.len().max(1) as u64;
                keys.into_iter().nth(chosen as usize).into()
            }
            // The ring has not seen these writes yet.
            Self::Size if host.has_written() => Reply::integer(list(states, ALL).len()),
            Self::Size => {
                let words = vec![Bytes::from_static(b"DBSIZE")];
                host.ask((states.database(), words), context.limit)
            }
            Self::Flush(is_all) => {
                let own = states.database();
                host.on_write();
                for database in Database::all().filter(|database| *is_all || *database == own) {
                    states.select(database);
                    for key in list(states, ALL) {
                        if let Ok(state) = states.get(&key) {
                            state.set(None);
                        }
                    }
                }
                states.select(own);
                Reply::Ok
            }
        };
        (reply, steps)
    }
}

const ALL: &[u8] = b"*";
