//! The connections of the RESP server, as `CLIENT LIST` shows them.

pub(crate) mod calls;
pub(crate) mod invalidations;
mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot, watch};

use self::invalidations::InvalidationQueue;
use self::progress::ClientProgress;
use quorate_command::{
    CallName, ClientFilter, ClientType, DEFAULT_USER, KillFilter, TrackingMode, TrackingOptions,
};
use quorate_core::model::{Database, Millis, lock};
use quorate_core::resp::{Protocol, integer};
use quorate_core::wire::NamedClient;
use quorate_node::state::pubsub::Subscriptions;

/// All connections that are open.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// Allows one `CLIENT LIST` at a time: each needs megabytes.
    listing: Listing,
}

#[derive(Debug)]
struct Listing(Semaphore);

impl Default for Listing {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    peer: String,
    local: String,
    since: Millis,
    /// Set when the connection must close.
    killed: watch::Sender<bool>,
    /// The memory of the connection's incomplete commands.
    input_bytes: AtomicUsize,
    /// Whether the connection is being closed because its incomplete commands take too much memory.
    is_over_input: AtomicBool,
    details: Mutex<Details>,
    /// Ends the connection's blocking pop. Sending `true` ends it with an error.
    unblock: Mutex<Option<oneshot::Sender<bool>>>,
    pub(crate) invalidations: InvalidationQueue,
    pub(crate) progress: ClientProgress,
}

/// What identifies a connection, also in another process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) id: u64,
    pub(crate) peer: String,
    pub(crate) local: String,
    since: Millis,
    name: String,
    library: String,
    library_version: String,
}

#[derive(Debug, Clone)]
struct Details {
    name: String,
    library: String,
    library_version: String,
    /// The name of the user. `None`: the client is not logged in.
    user: Option<String>,
    protocol: Protocol,
    database: Database,
    subscriptions: Subscriptions,
    is_monitor: bool,
    tracking: Option<TrackingOptions>,
    is_redirect_broken: bool,
}

impl Clients {
    pub(crate) fn register(&self, peer: String, local: String, now: Millis) -> Arc<Client> {
        let identity = Identity {
            id: self.next_id.fetch_add(1, Ordering::Relaxed) + 1,
            peer,
            local,
            since: now,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
        };
        self.add(identity, now)
    }

    /// Makes new connections get higher IDs than `id`. Call it before the first new connection, because subscriptions
    /// are found by ID.
    pub(crate) fn reserve(&self, id: u64) {
        self.next_id.fetch_max(id, Ordering::Relaxed);
    }

    /// Registers a connection, also one that another process had.
    pub(crate) fn add(&self, identity: Identity, now: Millis) -> Arc<Client> {
        let Identity {
            id,
            peer,
            local,
            since,
            name,
            library,
            library_version,
        } = identity;
        let details = Details {
            name,
            library,
            library_version,
            user: None,
            protocol: Protocol::Resp2,
            database: Database::default(),
            subscriptions: Subscriptions::default(),
            is_monitor: false,
            tracking: None,
            is_redirect_broken: false,
        };
        let client = Arc::new(Client {
            id,
            peer,
            local,
            since,
            killed: watch::Sender::new(false),
            input_bytes: AtomicUsize::new(0),
            is_over_input: AtomicBool::new(false),
            details: Mutex::new(details),
            unblock: Mutex::default(),
            invalidations: InvalidationQueue::default(),
            progress: ClientProgress::default(),
        });
        client.progress.on_input(now);
        let mut open = lock(&self.open);
        open.insert(id, Arc::clone(&client));
        client
    }

    pub(crate) fn forget(&self, client: &Client) {
        lock(&self.open).remove(&client.id);
    }

    pub(crate) fn find(&self, id: i64) -> Option<Arc<Client>> {
        lock(&self.open).get(&u64::try_from(id).ok()?).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        lock(&self.open).values().cloned().collect()
    }

    /// The connections with `CLIENT TRACKING` on.
    pub(crate) fn tracking(&self) -> Vec<Arc<Client>> {
        let open = lock(&self.open);
        open.values()
            .filter(|client| client.tracking().is_some())
            .cloned()
            .collect()
    }

    /// Makes all tracking clients empty their caches.
    pub(crate) fn invalidate_all(&self, cause: u64) {
        for client in self.tracking() {
            self.find(client.redirect())
                .unwrap_or(client)
                .invalidations
                .push_all_once(cause);
        }
    }

    /// Closes the connections that match, except the caller's own, which closes after its reply. Returns how many
    /// match, and whether the caller's is one of them.
    pub(crate) fn kill(&self, filter: &KillFilter<'_>, own: u64, now: Millis) -> (usize, bool) {
        let open = lock(&self.open);
        let is_meant = |client: &&Arc<Client>| {
            filter
                .address
                .is_none_or(|address| address == client.peer.as_bytes())
                && filter
                    .local_address
                    .is_none_or(|address| address == client.local.as_bytes())
                && filter
                    .user
                    .is_none_or(|user| user == client.details().user().as_bytes())
                && filter
                    .age_s
                    .is_none_or(|age_s| now.0.saturating_sub(client.since.0) / 1_000 >= age_s)
                && !(filter.skips_own && client.id == own)
                && filter
                    .client_type
                    .is_none_or(|wanted| wanted == client.client_type())
        };
        let mut killed = 0;
        let mut is_own = false;
        let mut kill = |client: &Arc<Client>| {
            killed += 1;
            match client.id == own {
                true => is_own = true,
                false => client.kill(),
            }
        };
        match filter.id {
            // No need to look at all of them.
            Some(id) => open
                .get(&id)
                .filter(is_meant)
                .into_iter()
                .for_each(&mut kill),
            None => open.values().filter(is_meant).for_each(&mut kill),
        }
        (killed, is_own)
    }

    /// Closes the connections with the largest incomplete commands, until the others together need no more memory
    /// than this.
    pub(crate) fn close_largest(&self, all_max: usize) {
        let open = lock(&self.open);
        // Those that are being closed already will free their memory.
        let held = open.values().filter(|client| !*client.killed.borrow());
        let mut held: Vec<_> = held
            .map(|client| (client.input_bytes.load(Ordering::Relaxed), client))
            .collect();
        held.sort_unstable_by_key(|(bytes, client)| (*bytes, client.id));
        let mut all: usize = held.iter().map(|(bytes, _)| bytes).sum();
        while all > all_max
            && let Some((bytes, client)) = held.pop()
        {
            client.is_over_input.store(true, Ordering::Relaxed);
            client.kill();
            all -= bytes;
        }
    }

    /// The oldest connections that have a name, for other nodes. `node` is the name of this one.
    pub(crate) fn named(&self, node: &str, now: Millis) -> Vec<NamedClient> {
        let mut bytes = 0;
        let named = self
            .all()
            .into_iter()
            .filter(|client| !client.details().name.is_empty());
        let described = named.filter_map(|client| {
            let line = client.line(now);
            let (_id, fields) = line.trim_end().split_once(' ')?;
            Some(NamedClient {
                id: client.id,
                is_subscriber: client.client_type() == ClientType::PubSub,
                fields: format!("{fields} node={node}"),
            })
        });
        described
            .take_while(|client| {
                bytes += client.fields.len();
                bytes <= NAMED_BYTES_MAX
            })
            .collect()
    }

    /// One line for each connection that matches `filter`, and then `of_others`. Yields to other tasks in between:
    /// there may be ten thousand connections.
    pub(crate) async fn list(
        &self,
        filter: ClientFilter<'_>,
        now: Millis,
        of_others: impl Future<Output = String>,
    ) -> String {
        // The semaphore is never closed.
        let _turn = self.listing.0.acquire().await;
        let open: Vec<_> = {
            let open = lock(&self.open);
            match filter {
                ClientFilter::All => open.values().cloned().collect(),
                ClientFilter::Type(wanted) => {
                    let of_type = open.values();
                    let of_type = of_type.filter(|client| client.client_type() == wanted);
                    of_type.cloned().collect()
                }
                ClientFilter::Ids(ids) => {
                    let ids = ids.iter().filter_map(|id| u64::try_from(integer(id)?).ok());
                    // Each only once: a line is a hundred times as long as its number.
                    let mut listed = BTreeSet::new();
                    let ids = ids.filter(|id| open.contains_key(id) && listed.insert(*id));
                    ids.filter_map(|id| open.get(&id).cloned()).collect()
                }
            }
        };
        let mut text = String::new();
        for some in open.chunks(LINES_A_TURN) {
            some.iter().for_each(|client| text += &client.line(now));
            tokio::task::yield_now().await;
        }
        text + &of_others.await
    }
}

impl Client {
    /// Makes the connection close.
    pub(crate) fn kill(&self) {
        self.killed.send_replace(true);
    }

    /// Marks the client as blocked for as long as the returned receiver exists. [`Self::unblock`] sends to that
    /// receiver.
    pub(crate) fn block(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        *lock(&self.unblock) = Some(sender);
        receiver
    }

    /// Ends the client's blocking pop. Returns whether the client was blocked.
    pub(crate) fn unblock(&self, is_error: bool) -> bool {
        lock(&self.unblock)
            .take()
            .is_some_and(|sender| sender.send(is_error).is_ok())
    }

    /// The address of this node that the client is connected to. `None` for a Unix socket.
    pub(crate) fn local_address(&self) -> Option<std::net::SocketAddr> {
        self.local.parse().ok()
    }

    /// What another process needs to identify the connection.
    pub(crate) fn identity(&self) -> Identity {
        let details = self.details().clone();
        Identity {
            id: self.id,
            peer: self.peer.clone(),
            local: self.local.clone(),
            since: self.since,
            name: details.name,
            library: details.library,
            library_version: details.library_version,
        }
    }

    /// A sender that closes the connection when it is set to true.
    pub(crate) fn close_switch(&self) -> watch::Sender<bool> {
        self.killed.clone()
    }

    pub(crate) fn set_input_bytes(&self, bytes: usize) {
        self.input_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the connection is being closed because its incomplete commands take too much memory.
    pub(crate) fn is_over_input(&self) -> bool {
        self.is_over_input.load(Ordering::Relaxed)
    }

    /// A receiver that becomes true when the connection must close.
    pub(crate) fn killed(&self) -> watch::Receiver<bool> {
        self.killed.subscribe()
    }

    /// The address of the client.
    pub(crate) fn address(&self) -> &str {
        &self.peer
    }

    /// The name of the user. `None`: the client is not logged in.
    pub(crate) fn user(&self) -> Option<String> {
        self.details().user.clone()
    }

    pub(crate) fn set_user(&self, user: Option<&str>) {
        self.details().user = user.map(str::to_owned);
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.details().is_monitor
    }

    pub(crate) fn name(&self) -> String {
        self.details().name.clone()
    }

    /// Whether the client uses RESP2, and has set neither its name nor that of its library.
    pub(crate) fn is_anonymous(&self) -> bool {
        let details = self.details();
        details.name.is_empty() && details.library.is_empty() && details.protocol == Protocol::Resp2
    }

    pub(crate) fn set_name(&self, name: &[u8]) {
        self.details().name = String::from_utf8_lossy(name).into_owned();
    }

    pub(crate) fn set_library(&self, name: &[u8]) {
        self.details().library = String::from_utf8_lossy(name).into_owned();
    }

    pub(crate) fn set_library_version(&self, version: &[u8]) {
        self.details().library_version = String::from_utf8_lossy(version).into_owned();
    }

    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        self.details().protocol = protocol;
    }

    pub(crate) fn set_database(&self, database: Database) {
        self.details().database = database;
    }

    pub(crate) fn set_listening(&self, subscriptions: Subscriptions, is_monitor: bool) {
        let mut details = self.details();
        details.subscriptions = subscriptions;
        details.is_monitor = is_monitor;
    }

    pub(crate) fn set_tracking(&self, options: Option<TrackingOptions>) {
        let mut details = self.details();
        details.tracking = options;
        details.is_redirect_broken = false;
    }

    pub(crate) fn tracking(&self) -> Option<TrackingOptions> {
        self.details().tracking
    }

    /// The ID of the connection that gets this client's invalidations: 0 if it gets them itself, -1 without tracking.
    pub(crate) fn redirect(&self) -> i64 {
        self.tracking()
            .map_or(-1, |options| options.redirect.unwrap_or(0))
    }

    /// Records that the target of the client's `REDIRECT` is closed, and returns the target's ID.
    pub(crate) fn break_redirect(&self) -> Option<i64> {
        let mut details = self.details();
        let id = details.tracking?.redirect?;
        details.is_redirect_broken = true;
        Some(id)
    }

    pub(crate) fn is_redirect_broken(&self) -> bool {
        self.details().is_redirect_broken
    }

    fn client_type(&self) -> ClientType {
        match self.details().subscriptions.any() {
            true => ClientType::PubSub,
            false => ClientType::Normal,
        }
    }

    /// Whether the client waits in a blocking command.
    pub(crate) fn is_blocked(&self) -> bool {
        lock(&self.unblock)
            .as_ref()
            .is_some_and(|sender| !sender.is_closed())
    }

    /// The line of `CLIENT INFO`, in the order of Redis 7.
    pub(crate) fn line(&self, now: Millis) -> String {
        let details = self.details().clone();
        let mut line = String::new();
        let seconds = |since: Millis| now.0.saturating_sub(since.0) / 1_000;
        let queued = self.progress.queued();
        let multi = queued.map_or(-1, |n| n as i64);
        let command = self.progress.command().map(CallName::text);
        let protocol = match details.protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
        // Writing to a String cannot fail.
        let _written = writeln!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} \
             ssub={} multi={multi} qbuf={} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 \
             tot-mem=0 events=r cmd={} user={} redir={} resp={protocol} lib-name={} lib-ver={}",
            self.id,
            self.peer,
            self.local,
            details.name,
            seconds(self.since),
            seconds(self.progress.active_at()),
            details.flags(queued.is_some(), self.is_blocked()),
            details.database.number(),
            details.subscriptions.channels,
            details.subscriptions.patterns,
            details.subscriptions.shards,
            self.input_bytes.load(Ordering::Relaxed),
            command.as_deref().unwrap_or("NULL"),
            details.user(),
            self.redirect(),
            details.library,
            details.library_version,
        );
        line
    }

    fn details(&self) -> std::sync::MutexGuard<'_, Details> {
        // std Mutex: held for a field or two, never across an await.
        lock(&self.details)
    }
}

impl Details {
    fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }

    /// The flags of Redis: it monitors, has subscriptions, is in a transaction, is blocked, tracks keys, redirects to a closed
    /// connection, tracks prefixes; or none of these.
    fn flags(&self, is_in_transaction: bool, is_blocked: bool) -> String {
        let flags = [
            ('O', self.is_monitor),
            ('P', self.subscriptions.any()),
            ('x', is_in_transaction),
            ('b', is_blocked),
            ('t', self.tracking.is_some()),
            ('R', self.is_redirect_broken),
            (
                'B',
                self.tracking
                    .is_some_and(|options| options.mode == TrackingMode::Broadcast),
            ),
        ];
        let set = flags.into_iter().filter(|(_, is_set)| *is_set);
        match set.map(|(flag, _)| flag).collect::<String>() {
            none if none.is_empty() => "N".to_owned(),
            flags => flags,
        }
    }
}

/// How many lines of `CLIENT LIST` are formatted before the task yields. They take some tenths of a millisecond.
const LINES_A_TURN: usize = 128;
/// The size limit for the list of named clients that other nodes get: about 200 connections.
const NAMED_BYTES_MAX: usize = 64 * 1024;
