//! The subcommands that rights can name: ours, and those of Redis that a file of users may mention.

use std::ops::Range;
use std::sync::LazyLock;

use super::CommandKind;
use crate::fill::parse::invalidated_key_places;
use crate::multi_key::streams;
use quorate_core::resp::Args;

/// A subcommand, such as `CLIENT LIST`.
#[derive(Debug)]
pub(crate) struct Subcommand {
    pub(crate) parent: CommandKind,
    /// The name of the subcommand, in lower case.
    pub(crate) name: &'static str,
    /// The subcommand's ACL categories, separated by spaces.
    pub(crate) categories: &'static str,
}

/// All subcommands, in the order of their commands.
pub(crate) static SUBCOMMANDS: LazyLock<Vec<Subcommand>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for &(parent, categories, names) in ROWS {
        all.extend(names.split(' ').map(|name| Subcommand {
            parent,
            name,
            categories,
        }));
    }
    all.sort_by_key(|subcommand| subcommand.parent as usize);
    all
});

impl CommandKind {
    /// The positions of this command's subcommands in [`SUBCOMMANDS`].
    pub(crate) fn subcommands(self) -> Range<usize> {
        let before = |number| {
            SUBCOMMANDS.partition_point(|subcommand| (subcommand.parent as usize) < number)
        };
        before(self as usize)..before(self as usize + 1)
    }

    /// Where the subcommand with this name is in [`SUBCOMMANDS`].
    pub(crate) fn subcommand(self, name: &[u8]) -> Option<usize> {
        self.subcommands()
            .find(|&place| name.eq_ignore_ascii_case(SUBCOMMANDS[place].name.as_bytes()))
    }
}

/// The positions of the keys in a request whose command has none by itself.
pub(super) fn key_places(kind: CommandKind, args: Args<'_>) -> Range<usize> {
    if kind == CommandKind::Quorate && args.word(1).eq_ignore_ascii_case(b"invalidate") {
        return invalidated_key_places(args);
    }
    if matches!(kind, CommandKind::XRead | CommandKind::XReadGroup) {
        return streams::key_places(args);
    }
    let has_key = matches!(
        kind,
        CommandKind::Memory
            | CommandKind::Object
            | CommandKind::Quorate
            | CommandKind::XGroup
            | CommandKind::XInfo
    ) && !["export", "level"]
        .iter()
        .any(|name| args.word(1).eq_ignore_ascii_case(name.as_bytes()));
    if has_key { 2..args.len().min(3) } else { 0..0 }
}

const ADMIN: &str = "admin slow dangerous";

/// A command, categories, and the subcommands that have these.
#[rustfmt::skip]
const ROWS: &[(CommandKind, &str, &str)] = &[
    (CommandKind::Acl, "slow", "cat genpass help whoami"),
    (CommandKind::Acl, ADMIN, "deluser dryrun getuser list load log save setuser users"),
    (CommandKind::Client, "slow connection", "caching capa getname getredir help id info no-touch reply setinfo setname"),
    (CommandKind::Client, "slow connection", "tracking trackinginfo"),
    (CommandKind::Client, "admin slow dangerous connection", "kill list no-evict pause unblock unpause"),
    (CommandKind::Cluster, "slow", "countkeysinslot getkeysinslot help info keyslot links myid myshardid nodes shards slots"),
    (CommandKind::Cluster, ADMIN, "addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover"),
    (CommandKind::Cluster, ADMIN, "flushslots forget meet replicas replicate reset saveconfig set-config-epoch setslot slaves"),
    (CommandKind::Command, "slow connection", "count docs getkeys getkeysandflags help info list"),
    (CommandKind::Config, "slow", "help"),
    (CommandKind::Config, ADMIN, "get resetstat rewrite set"),
    (CommandKind::Function, "slow scripting", "dump help kill list stats"),
    (CommandKind::Function, "write slow scripting", "delete flush load restore"),
    (CommandKind::Latency, "slow", "help"),
    (CommandKind::Latency, ADMIN, "doctor graph histogram history latest reset"),
    (CommandKind::Memory, "slow", "doctor help malloc-stats purge stats"),
    (CommandKind::Memory, "read slow", "usage"),
    (CommandKind::Module, "slow", "help"),
    (CommandKind::Module, ADMIN, "list load loadex unload"),
    (CommandKind::Object, "keyspace slow", "help"),
    (CommandKind::Object, "keyspace read slow", "encoding freq idletime refcount"),
    (CommandKind::PubSub, "slow", "help"),
    (CommandKind::PubSub, "pubsub slow", "channels numpat numsub shardchannels shardnumsub"),
    (CommandKind::Quorate, "fast connection", "help last level"),
    (CommandKind::Quorate, "keyspace read slow", "export info"),
    (CommandKind::Quorate, "read string slow", "sget"),
    (CommandKind::Quorate, "write string slow", "abandon fetch fill sdel sset"),
    (CommandKind::Quorate, "keyspace write slow", "invalidate"),
    (CommandKind::Script, "slow scripting", "debug exists flush help kill load"),
    (CommandKind::Sentinel, ADMIN, "ckquorum failover get-master-addr-by-name get-primary-addr-by-name master masters myid"),
    (CommandKind::Sentinel, ADMIN, "primaries primary replicas sentinels slaves"),
    (CommandKind::SlowLog, "slow", "help"),
    (CommandKind::SlowLog, ADMIN, "get len reset"),
    (CommandKind::XGroup, "stream slow", "help"),
    (CommandKind::XGroup, "write stream slow", "create createconsumer delconsumer destroy setid"),
    (CommandKind::XInfo, "stream slow", "help"),
    (CommandKind::XInfo, "read stream slow", "consumers groups stream"),
];
