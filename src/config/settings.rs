//! The table of all configuration keys, and the `Settings` struct generated from it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cache::CacheDatabases;
use super::key::{COMPARED, Key, Section, is_reloadable};
use super::keyspaces::PrefixRule;
use super::listen_list::ListenList;
use super::log_filter::LogFilter;
use super::problem::Problem;
use super::rules;
use super::secret::Secret;
use super::source::Given;
use super::table::{Check, explain, is_default, read, settings};
use super::value::{
    ClusterMode, HintSync, LogFormat, MemorySize, OnLoss, OnShutdown, Persist, Replies, Value,
    ValueLimit,
};
use quorate_command::EventClasses;
use quorate_core::model::{EvictionPolicy, EvictionTurn, Kind, Levels, NodeId, Quorum};
use quorate_core::ring::Role;
use quorate_core::text::{ByteSize, HostPort};

settings! {
    /// All settings of one node, validated: only [`Settings::load`] creates them.
    ///
    /// Fields that have a meaning only together with others are private and have methods.
    struct Settings;

    "Identity of this node" {
        /// The name of the cluster: 1 to 63 characters of a-z A-Z 0-9 . _ -. Connections from nodes
        /// whose certificate names another cluster are refused. If not set: the one in `cert_file`.
        pub cluster: String = "quorate", like "shop", check rules::name;

        /// The name of this node. Empty: the one in `cert_file`.
        /// It must be unique in the cluster and must not change: a
        /// node that starts with another name joins as a new node.
        pub node: NodeId = "", like "cache-1";

        /// The zone of this node: its rack, data hall or availability zone. The copies of a key are
        /// placed in different zones if there are enough zones. Empty: no zones. A name of more than 63
        /// characters, as a host may have, is shortened with a hash.
        pub zone: String = "", like "zone-a", check rules::zone;

        /// The zone of this node if `zone` is empty. The Helm chart sets the name of the host here,
        /// for clusters that do not label their pods with a zone.
        pub fallback_zone: String = "", like "host-1", check rules::zone;

        /// How much data this node holds, relative to the other nodes: a node with weight 2 holds
        /// about twice as much as a node with weight 1.
        pub weight: u32 = 1, like 2, within 1 to 1000;

        /// "member": holds a share of the data. "proxy": only coordinates requests, holds no data.
        pub role: Role = "member", like "proxy";
    }

    "Files" {
        /// The directory for the state that must survive a restart: the member table, hints, and
        /// with `persist` all records, unencrypted. Created if it does not exist. Each node needs its own.
        /// If not set in a bundle of `quorate init` that is outside /etc: `data` in the bundle.
        pub data_dir: PathBuf = "/var/lib/quorate", like "/var/lib/quorate";

        /// The certificate of the cluster's certificate authority (CA), PEM. Required. Created by
        /// `quorate certs init`.
        pub ca_file: PathBuf = "", like "/etc/quorate/ca.pem";

        /// The certificate of this node, PEM. Required. Created by `quorate certs issue`.
        /// In a bundle, the four files default to its ca.pem, node.pem, node.key and ca.crl.
        pub cert_file: PathBuf = "", like "/etc/quorate/node-0.pem";

        /// The private key of `cert_file`, PEM. Required. Only its owner may have access (mode 0600).
        pub key_file: PathBuf = "", like "/etc/quorate/node-0.key";

        /// The list of revoked certificates (CRL), PEM, written by `quorate certs revoke`. Empty:
        /// none. This file and the three above are read again on SIGHUP and when they change.
        pub crl_file: Option<PathBuf> = "", like "/etc/quorate/ca.crl";
    }

    "Replication and consistency" {
        /// How many copies (replicas) of each key the cluster keeps. Must be the same on every node.
        n: u8 = 3, like 5, within 1 to 16;

        /// How many replicas must reply to a read, 1 to n. If r + w is more than n, a read sees
        /// every acknowledged write.
        r: Replies = "majority", like 2;

        /// How many replicas must acknowledge a write, 1 to n.
        w: Replies = "majority", like 2;

        /// The consistency level for Redis clients that connect over TCP: `one`, `quorum`, `all`,
        /// `local_quorum` or `linearizable`, or one level for reads and one for writes, as
        /// READ/WRITE. A client can set another level for its connection with QUORATE LEVEL.
        pub resp_level: Levels = "quorum", like "one/quorum";

        /// The consistency level for Redis clients that connect through `resp_socket`.
        pub resp_socket_level: Levels = "quorum", like "linearizable";

        /// Consistency levels by key prefix. They replace `resp_level` and `resp_socket_level`, but
        /// not what a client sets with QUORATE LEVEL. The longest matching prefix applies.
        pub keyspace_levels: Vec<PrefixRule<Levels>> = [], like ["lock:=linearizable", "seen:=one/quorum"];

        /// What becomes of concurrent writes, by key prefix. "newest" (the default): the newest one
        /// wins. "siblings": all are kept until a client merges them. "counter", "set": the nodes
        /// merge them. The longest matching prefix applies. A rule applies to new keys once every
        /// node has it; existing keys keep their type.
        pub keyspace_conflict: Vec<PrefixRule<Option<Kind>>> = [], like ["cart:=siblings", "views:=counter", "tags:=set"];

        /// If a key has this many siblings, a write that replaces none of them is refused.
        pub siblings_max: u32 = 100, like 10, within 1 to 10000;

        /// How many partitions the keys are divided into: a power of two. Must be the same on every
        /// node, and cannot be changed once the cluster exists.
        pub partitions: u32 = 4096, like 1024, within 1 to 32768, check rules::power_of_two;
    }

    "Writes while a home node is down (hinted handoff)" {
        /// Whether `GET`, `SET`, `DEL` and `EXPIRE` go through stand-ins when they find no majority of
        /// the home nodes (sloppy quorum). Reads can then be stale, and writes lost. A partition that
        /// most home nodes have lost then also keeps its last copy. With either value, a stand-in stores
        /// the writes that a home node misses as hints, and delivers them later.
        pub sloppy: bool = false, like true;

        /// Sloppy quorums on or off by key prefix; replaces `sloppy`. The longest matching prefix applies.
        /// They are on for the prefixes of `keyspace_conflict`, unless a rule here applies.
        pub keyspace_sloppy: Vec<PrefixRule<bool>> = [], like ["seen:=true"];

        /// Local reads on or off by key prefix. They are on for all other keys: a key that is read
        /// repeatedly is answered from this node's memory, and its writes also wait for this node. The
        /// longest matching prefix applies.
        pub keyspace_local: Vec<PrefixRule<bool>> = [], like ["counter:=off"];

        /// When a hint is acknowledged. "always": after it is synced to disk. "interval": after it
        /// is written to the operating system. It is then synced within 200 ms, so a power failure
        /// can lose the newest hints.
        pub hint_sync: HintSync = "always", like "interval";

        /// How much memory the hints on this node may use; they use about as much disk space. When
        /// the limit is reached, this node refuses hints, and the next node in the preference list
        /// is tried. 0: this node stores no hints.
        pub hint_max_bytes: ByteSize = "256MiB", like "1GiB";

        /// How long a hint is kept; for a kept key, also this long after each start. A node that was
        /// down for longer gets the writes it missed from the slower background repair. Must be the
        /// same on every node, because tombstones are kept for slightly longer than this.
        pub hint_window: Duration = "3h", like "12h", within "1s" to "30d";

        /// How fast this node replays hints, in bytes per second for all target nodes together.
        pub hint_replay_bytes_per_s: ByteSize = "2MiB", like "32MiB", within "1KiB" to "10GiB";
    }

    "Background repair of replicas (anti-entropy)" {
        /// How often this node publishes digests of its partitions. If the digests of two home nodes differ
        /// two to four times in a row, they repair the partition. Rounded up to a multiple of 4.096 s.
        pub digest_interval: Duration = "4s", like "12s", within "1s" to "1h";

        /// How much traffic this repair may cause, in bytes per second, sent and received by this node.
        pub repair_bytes_per_s: ByteSize = "4MiB", like "32MiB", within "1KiB" to "10GiB";
    }

    "Changes of the ring" {
        /// What a node does when it is stopped. "stay": it stays in the ring, and other nodes take its
        /// writes until it is back. "leave": it leaves the ring, for nodes that will not come back. Its
        /// data is copied first.
        pub on_shutdown: OnShutdown = "stay", like "leave";

        /// How long a stop waits until the other nodes have copied this node's data: with
        /// `on_shutdown = "leave"`, or because other homes are down or still syncing. After that the
        /// node warns, and stops all the same.
        pub leave_timeout: Duration = "30s", like "10m", within "0s" to "1d";

        /// A node that cannot be reached for this long is removed from the ring. "0s": never. Only for
        /// clusters whose nodes vanish for good: a removed node that is back joins again, and copies all its
        /// data. Set it on all nodes: only the
        /// setting of the first reachable member by name counts.
        auto_remove_after: Duration = "0s", like "1h", within "0s" to "365d";

        /// What the ring does when most homes of a key are lost. "wait": it waits for them, or for `quorate
        /// ring remove --force`. "continue": it empties those partitions and carries on, and a node that
        /// cannot reach most voters stops serving. That needs `auto_remove_after`. The same on every node.
        pub on_loss: OnLoss = "wait", like "continue";

        /// How fast a node copies the data of partitions that it gets, in bytes per second.
        pub transfer_bytes_per_s: ByteSize = "1GiB", like "32MiB", within "1MiB" to "100GiB";
    }

    "Redis clients (RESP)" {
        /// The TCP address for Redis clients, or a list of up to 16. Empty: no TCP. An address that other
        /// machines can reach requires a password (protected mode). That and TLS apply to all addresses.
        pub resp_listen: ListenList = "127.0.0.1:7379", like "127.0.0.1:6379";

        /// false: other machines need no password for `resp_listen`, `sentinel_listen` and the ring
        /// page. Unless you set one, anyone who can reach the node can then read and change all keys.
        pub protected_mode: bool = true, like false;

        /// The address at which clients in cluster or Sentinel mode are told to reach this node, for
        /// example a published port. Empty: the first address of `resp_listen` that other machines can
        /// reach. A node that has only loopback addresses is named to the clients of other nodes only if
        /// this is set.
        pub resp_announce: Option<HostPort> = "", like "cache-1.example:7379";

        /// The Unix socket for Redis clients on this machine. Empty: no socket.
        pub resp_socket: Option<PathBuf> = "", like "/run/quorate/resp.sock";

        /// The password that clients must send (AUTH or HELLO), or its hash from `quorate passwd`. Give
        /// the password itself only in the environment, as for a container. Empty: no password.
        pub resp_password: Option<Secret> = "", like "PASSWORD";

        /// In place of `resp_password`: a file with the hash that `quorate passwd` prints. Empty: none.
        pub resp_password_file: Option<PathBuf> = "", like "/etc/quorate/resp.password";

        /// A file of users with their passwords and rights, in the ACL format of Redis. Give all
        /// nodes the same one. Empty: there is only the default user, with all rights.
        pub acl_file: Option<PathBuf> = "", like "/etc/quorate/users.acl";

        /// The certificate chain for TLS on `resp_listen`, PEM. Empty: no TLS.
        resp_tls_cert: Option<PathBuf> = "", like "/etc/quorate/resp.crt";

        /// The private key of `resp_tls_cert`, PEM.
        resp_tls_key: Option<PathBuf> = "", like "/etc/quorate/resp.key";

        /// Whether NOQUORUM and BUSY become TRYAGAIN if the command has certainly changed nothing.
        /// Several client libraries retry that error by themselves.
        pub resp_tryagain: bool = false, like true;

        /// "emulated": for clients in cluster mode, this node is the primary of all slots of
        /// a Redis Cluster. Other nodes that clients can reach are its replicas.
        pub cluster_mode: ClusterMode = "off", like "emulated";

        /// The TCP address at which this node answers as a Sentinel, with the logins and TLS of
        /// `resp_listen`. It names the node on a client's host as its primary. Empty: none.
        pub sentinel_listen: Option<SocketAddr> = "", like "127.0.0.1:26379";

        /// The address at which clients are told to reach that Sentinel. Empty: the host of
        /// `resp_announce`, with the port of `sentinel_listen`.
        pub sentinel_announce: Option<HostPort> = "", like "cache-1.example:26379";

        /// The primaries that the Sentinel lists. It answers for any name, but redis-py looks for its
        /// name in this list.
        pub sentinel_names: Vec<String> = ["mymaster"], like ["cache", "jobs"];

        /// How many Redis clients may be connected at the same time. Further ones get an error and
        /// are disconnected.
        pub connections_max: u32 = 10000, like 50000, within 1 to 1000000;

        /// A client that sends nothing for this long is disconnected. "0s": never.
        client_timeout: Duration = "0s", like "5m", within "0s" to "30d";

        /// A client that has sent only part of a command, and then nothing for this long, is
        /// disconnected. A client that has not logged in must send the whole command within this time.
        pub unfinished_timeout: Duration = "60s", like "10s", within "100ms" to "1h";

        /// How much memory incomplete commands and queued transactions (MULTI) of all Redis clients
        /// together may use. It counts as at least 4 times `max_value_bytes`, and then as at most an
        /// eighth of `max_memory`; the longest value always fits. Clients with long values wait for
        /// room. Beyond it, those that use most are disconnected. One command at a time may use free
        /// memory instead: with its copies up to this setting, or more if it is a RESTORE.
        client_input_bytes_max: ByteSize = "256MiB", like "1GiB", within "1MiB" to "1TiB";

        /// A client that does not read its replies or messages for this long is disconnected. Until
        /// then no further commands are executed for it.
        pub unread_timeout: Duration = "60s", like "10s", within "100ms" to "1h";
    }

    "Addresses for other nodes and tools" {
        /// The UDP address for all traffic between nodes (QUIC), and for `quorate` commands that
        /// are sent from other machines.
        pub quic_listen: SocketAddr = "127.0.0.1:7479", like "10.0.0.5:7479";

        /// The UDP port for large values and background work between nodes, at the IP address of
        /// `quic_listen`. If a firewall blocks it, the port of `quic_listen` is used for everything,
        /// and small requests wait longer behind large ones. 0: any free port.
        pub quic_background_port: u32 = 0, like 7480, within 0 to 65535;

        /// The address at which other nodes reach this node, if it is not `quic_listen`: behind
        /// NAT, or if `quic_listen` is 0.0.0.0. Empty: `quic_listen`.
        quic_advertise: Option<SocketAddr> = "", like "10.0.0.5:7479";

        /// The HTTP address for /healthz, /joinedz, /readyz, /metrics and the ring page, all read-only.
        /// Other machines must log in to see the page (protected mode). Empty: no HTTP.
        pub http_listen: Option<SocketAddr> = "127.0.0.1:7579", like "0.0.0.0:7579";

        /// The Unix socket for `quorate ring` and the other administration commands. Empty: admin.sock
        /// in the directory that systemd provides (`RUNTIME_DIRECTORY`), otherwise in `data_dir`.
        admin_socket: Option<PathBuf> = "", like "/run/quorate/admin.sock";

        /// Nodes that this node contacts to join the cluster: names or addresses, with their QUIC port
        /// if it is not 7479. One that replies is enough to join, but a new ring waits for all of them,
        /// unless `birth` or `discovery` is set. Set them on every node, also on the first one: without
        /// seeds, a node with an empty `data_dir` cannot look for its ring.
        pub seeds: Vec<HostPort> = [], like ["10.0.0.6:7479", "10.0.0.7:7479"];

        /// The names of the nodes that must all have met before a new ring begins. Without effect once a
        /// node has a ring. Empty: those in `seeds`.
        pub birth: Vec<NodeId> = [], like ["cache-1", "cache-2", "cache-3"];

        /// For nodes whose names are not known in advance: a new ring also waits until so many nodes with
        /// data have met. Choose more than half of all that may run at once. 0: not used.
        pub birth_count: u32 = 0, like 3, within 0 to 1000;

        /// Whether this node only joins a ring, and never begins one.
        pub join_only: bool = false, like true;

        /// Names that resolve to every running node with data, such as a headless Service. They serve as
        /// seeds. A ring begins, or carries on without most of its voters, only when all these nodes are
        /// reached.
        pub discovery: Vec<HostPort> = [], like ["quorate.shop.svc:7479"];

        /// Like `discovery`: a file of up to 1 MiB with one name or address per line.
        /// Replace it by renaming.
        pub discovery_file: Option<PathBuf> = "", like "/run/quorate/nodes";
    }

    "Timing" {
        /// How often this node gossips. With a shorter interval, failed nodes are detected sooner,
        /// and there is more traffic.
        pub gossip_interval: Duration = "300ms", like "1s", within "10ms" to "1m";

        /// How long a request may take before its client gets an error.
        pub request_timeout: Duration = "1s", like "500ms", within "1ms" to "10m";

        /// How far another node's clock may be ahead of this node's clock. Writes with a timestamp
        /// further ahead are refused, counted and logged.
        pub max_clock_drift: Duration = "10s", like "1s", within "1ms" to "1d";

        /// How long a node that is stopped waits for running requests to finish. It may take as long again
        /// to write an image (`persist`); the write log is finished in any case.
        pub shutdown_timeout: Duration = "10s", like "30s", within "0s" to "1h";

        /// What is saved in `data_dir`, unencrypted. "log": each change of a kept key within a second,
        /// and cache keys at a clean stop. "shutdown": all keys, but only at a clean stop. "off":
        /// nothing.
        pub persist: Persist = "log", like "off";

        /// After a longer stop than this, cache keys on disk are not used: applications could not
        /// delete them meanwhile. With persist = "shutdown", that holds for all keys, unless a running
        /// node has the same.
        pub restore_max_age: Duration = "10m", like "1h", within "1s" to "365d";
    }

    "Limits" {
        /// The maximum size of a value. With "auto", that is 16MiB for a string and 512MiB for a
        /// collection or a string that grows in parts. In any case, a value has at most an eighth of
        /// what `max_memory` has beyond 32MiB.
        pub max_value_bytes: ValueLimit = "auto", like "1MiB";

        /// How much memory this node may use in total: in bytes, or as a part of what the machine or
        /// the control group has. Close to the limit, cache keys are evicted, and then writes are refused.
        /// At least 64MiB; 0: no limit.
        pub max_memory: MemorySize = "80%", like "4GiB";

        /// The databases that hold only a cache. Their keys are evicted when the memory is used up. All
        /// other keys are kept: they are never evicted, and writes that do not fit get an error.
        pub cache: CacheDatabases = [], like [1, 2];

        /// Which cache keys are evicted. "s3-fifo": those that were not requested for the longest time,
        /// first those that were never requested again. "volatile": the same, but only keys with an expiry.
        /// "none": none. Without `cache`, these apply to all databases. "auto": "s3-fifo", in a declared
        /// cache only.
        pub eviction: Option<EvictionPolicy> = "auto", like "volatile";

        /// Overrides `cache` by prefix: "never" keeps keys, "usual" makes them a cache, and "first" also
        /// evicts them before all others. The longest matching prefix applies. Members that differ keep a
        /// key.
        pub keyspace_evict: Vec<PrefixRule<EvictionTurn>> = [], like ["lock:=never", "page:=first"];

        /// How much processor time one script (EVAL) may take. A script that takes longer is stopped
        /// with an error, and none of its changes are applied. Only its own keys wait for it.
        pub script_timeout: Duration = "5s", like "10s", within "1ms" to "10s";

        /// Which keyspace events are published, in the letters of Redis's notify-keyspace-events.
        /// Empty: none.
        pub notify_keyspace_events: EventClasses = "", like "Ex";

        /// How many threads serve requests. 0: one on a proxy; on a member, one for every two
        /// processors, but at most four. A single thread needs the least processor time.
        /// `quorate doctor` says when more would help.
        pub threads: u32 = 0, like 2, within 0 to 1024;

        /// The niceness of the threads for large values, repairs and copies. With 10 they get a tenth
        /// of a busy processor, with 1 nearly half. Lower it if the machine is always busy.
        pub background_nice: u32 = 10, like 1, within 1 to 19;
    }

    "Log" {
        /// The log level: off, error, warn, info, debug or trace. Modules can have their own level,
        /// as in the example.
        pub log: LogFilter = "info", like "warn,quorate::node=debug";

        /// "text": one line per event, for people. "json": one JSON object per event, for log collectors.
        pub log_format: LogFormat = "text", like "json";

        /// Requests that take longer than this are recorded for `quorate slowlog`, as are requests
        /// that fail. The last 1000 are kept.
        pub slowlog_threshold: Duration = "100ms", like "10ms", within "0ms" to "1h";

        /// Whether `quorate slowlog` shows keys. If false, it shows only their partitions.
        pub slowlog_keys: bool = false, like true;
    }
}

/// The two files that TLS needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsFiles<'a> {
    /// The certificate chain, PEM.
    pub cert: &'a Path,
    /// The private key, PEM.
    pub key: &'a Path,
}

impl Settings {
    /// How many threads serve requests on a machine with so many processors.
    #[must_use]
    pub fn request_threads(&self, processors: usize) -> usize {
        match (self.threads, self.role) {
            (0, Role::Proxy) => 1,
            // The other processors are for the application, the kernel's network code and background work. Each further thread
            // also spends time on being woken.
            (0, _) => (processors / 2).clamp(1, THREADS_MAX_BY_DEFAULT),
            (threads, _) => threads as usize,
        }
    }

    /// The greatest `weight` that a node can have.
    #[must_use]
    pub fn weight_max() -> u32 {
        let mut keys = SECTIONS.iter().flat_map(|section| section.keys);
        let weight = keys.find(|key| key.name == "weight");
        let most = weight.and_then(|key| key.limits?.1.parse().ok());
        most.unwrap_or(u32::MAX)
    }

    /// n, r and w: the number of copies, of replies to a read, and of acknowledgements for a write.
    #[must_use]
    pub const fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Whether this node is a whole cluster: it keeps the only copy of each key, and looks for no other node.
    #[must_use]
    pub fn is_solitary(&self) -> bool {
        let seeks_others = !self.seeds.is_empty()
            || !self.discovery.is_empty()
            || self.discovery_file.is_some()
            || self.join_only
            || self.role == Role::Proxy;
        self.quorum.n() == 1 && !seeks_others
    }

    /// The address at which other nodes reach this one. Its port is 0 if the system chooses the
    /// port of `quic_listen` and `quic_advertise` is not set.
    #[must_use]
    pub fn quic_advertise(&self) -> SocketAddr {
        self.quic_advertise.unwrap_or(self.quic_listen)
    }

    /// For a machine without IPv6: listeners on all addresses take those of IPv4.
    pub fn do_without_ipv6(&mut self) {
        let singles = [&mut self.sentinel_listen, &mut self.http_listen];
        let all = (self.resp_listen.all_mut().iter_mut())
            .chain(singles.into_iter().flatten())
            .chain([&mut self.quic_listen]);
        for address in all.filter(|address| address.ip() == Ipv6Addr::UNSPECIFIED) {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
    }

    /// The Unix socket for administration commands. `runtime_dir` is the value of the environment
    /// variable `RUNTIME_DIRECTORY`.
    #[must_use]
    pub fn admin_socket(&self, runtime_dir: Option<&Path>) -> PathBuf {
        let beside = || runtime_dir.unwrap_or(&self.data_dir).join("admin.sock");
        self.admin_socket.clone().unwrap_or_else(beside)
    }

    /// The keys whose values differ, and for each whether it can change while the node runs.
    #[must_use]
    pub fn changes(&self, other: &Self) -> Vec<(&'static str, bool)> {
        let ours = self.all();
        let theirs = other.all();
        let pairs = ours.into_iter().zip(theirs);
        pairs
            .filter(|(our, their)| our != their)
            .map(|((key, _), _)| (key, is_reloadable(key)))
            .collect()
    }

    /// The keys that should be the same on all members, and can differ from those of the first ones.
    pub fn ring_wide() -> impl Iterator<Item = &'static str> {
        let others = [
            "r",
            "w",
            "hint_window",
            "max_clock_drift",
            "sloppy",
            "keyspace_sloppy",
            "resp_password",
            "resp_password_file",
            "acl_file",
        ];
        COMPARED.into_iter().chain(others)
    }

    /// The keys that nodes compare as text, with their values as TOML.
    #[must_use]
    pub fn compared(&self) -> Vec<(&'static str, String)> {
        let mut sorted = self.clone();
        sorted.keyspace_conflict.sort();
        sorted.keyspace_evict.sort();
        // Only the limit of strings must match: collections follow the member with the least.
        sorted.max_value_bytes = ValueLimit::Bytes(ByteSize(self.max_value_bytes.of_strings()));
        let mut all = sorted.all();
        all.retain(|(key, _)| COMPARED.contains(key));
        all
    }

    /// The keys that can change while the node runs, on SIGHUP, in the order of the table.
    #[must_use]
    pub fn reloadable() -> Vec<&'static str> {
        let names = SECTIONS.iter().flat_map(|section| section.keys);
        names
            .map(|key| key.name)
            .filter(|name| is_reloadable(name))
            .collect()
    }

    /// Copies the values that can change while the node runs from other settings.
    pub fn reload(&mut self, from: &Self) {
        self.take_reloadable(from);
    }

    /// The certificate and key for TLS on `resp_listen`; `None` for no TLS.
    #[must_use]
    pub fn resp_tls(&self) -> Option<TlsFiles<'_>> {
        Some(TlsFiles {
            cert: self.resp_tls_cert.as_deref()?,
            key: self.resp_tls_key.as_deref()?,
        })
    }

    /// How much memory incomplete commands of all clients may use together: at least that of one
    /// command of the maximum size.
    #[must_use]
    pub fn client_input_bytes_max(&self) -> u64 {
        let command = self
            .max_value_bytes
            .of_strings()
            .saturating_mul(rules::COMMAND_VALUES);
        self.client_input_bytes_max.0.max(command)
    }

    /// How long a node cannot be reached before it is removed from the ring; `None`: it never is.
    #[must_use]
    pub fn auto_remove_after(&self) -> Option<Duration> {
        (!self.auto_remove_after.is_zero()).then_some(self.auto_remove_after)
    }

    /// How long a client may send nothing before it is disconnected; `None`: for ever.
    #[must_use]
    pub fn client_timeout(&self) -> Option<Duration> {
        (!self.client_timeout.is_zero()).then_some(self.client_timeout)
    }
}

const THREADS_MAX_BY_DEFAULT: usize = 4;
