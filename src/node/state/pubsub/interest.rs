//! Which nodes need a message. Knows nothing of time or the network.
//!
//! A node that publishes requests a [`ChannelFilter`] from each peer, and then skips the peers whose filter excludes the
//! channel. Without a filter it sends the message. Three rules keep a filter from hiding a subscriber:
//!
//! - A node remembers who holds its filter, and recalls it before it confirms a subscription that the filter excludes.
//! - A recall also voids a request in progress, whose reply it may have overtaken.
//! - A filter is valid only for the connection on which it was requested. A restart or a lost recall ends that connection.

use std::collections::BTreeMap;

use hashlink::LruCache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use quorate_command::Pattern;
use quorate_core::model::{ChannelKind, NodeTag};

/// A Bloom filter of the subscriptions of a node: one bit for each channel, and one for the literal prefix of each pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelFilter([u8; FILTER_BYTES]);

/// The place of a subscription in a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FilterBit(usize);

/// The bits of all subscriptions that could match one channel.
#[derive(Debug)]
pub(crate) struct ChannelBits(Vec<FilterBit>);

/// The filter of this node, and the peers that it was issued to.
#[derive(Debug, Default)]
pub(crate) struct OwnInterest {
    filter: ChannelFilter,
    /// How many channels and patterns have each bit that is set.
    counts: BTreeMap<FilterBit, usize>,
    holders: BTreeMap<NodeTag, IssuedFilter>,
    /// The filters of the proxies for which this node is a relay. They are part of its own.
    relayed: BTreeMap<NodeTag, ChannelFilter>,
    issued: u64,
}

#[derive(Debug)]
struct IssuedFilter {
    /// The bits that are set in every issued filter that the peer may hold.
    filter: ChannelFilter,
    number: u64,
}

/// One request for a filter, or one filter that was issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FilterTicket {
    pub(crate) peer: NodeTag,
    number: u64,
}

/// The filters of the peers.
#[derive(Debug)]
pub struct PeerInterests {
    peers: LruCache<NodeTag, RequestedFilter>,
    requested: u64,
}

#[derive(Debug)]
struct RequestedFilter {
    connection: u64,
    number: u64,
    /// `None` until the reply arrives.
    filter: Option<ChannelFilter>,
}

/// Whether a peer gets a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interest {
    /// The peer has no subscriber.
    None,
    /// The peer may have a subscriber.
    Possible,
    /// The peer may have a subscriber, and its filter must be requested.
    Unknown(FilterTicket),
}

impl OwnInterest {
    /// A channel or pattern has got its first subscriber.
    pub(super) fn add(&mut self, bit: FilterBit) {
        *self.counts.entry(bit).or_default() += 1;
        self.filter.0[bit.byte()] |= bit.mask();
    }

    /// A channel or pattern has lost its last subscriber.
    pub(super) fn remove(&mut self, bit: FilterBit) {
        match self.counts.get_mut(&bit) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => {
                self.counts.remove(&bit);
                self.filter.0[bit.byte()] &= !bit.mask();
            }
        }
    }

    pub(super) const fn filter(&self) -> &ChannelFilter {
        &self.filter
    }

    /// Sets which messages are passed on to a proxy.
    pub(super) fn set_relayed(&mut self, proxy: NodeTag, filter: Option<ChannelFilter>) {
        if self.relayed.get(&proxy) == filter.as_ref() {
            return;
        }
        if let Some(before) = self.relayed.remove(&proxy) {
            before.bits().for_each(|bit| self.remove(bit));
        }
        if let Some(filter) = filter {
            filter.bits().for_each(|bit| self.add(bit));
            self.relayed.insert(proxy, filter);
        }
    }

    pub(super) fn forget(&mut self, proxy: NodeTag) {
        self.set_relayed(proxy, None);
        self.holders.remove(&proxy);
    }

    /// The proxies that may have subscribers of a channel.
    pub(super) fn relayed_to(&self, kind: ChannelKind, channel: &[u8]) -> Vec<NodeTag> {
        if self.relayed.is_empty() {
            return Vec::new();
        }
        let ChannelBits(mut bits) = ChannelBits::of(kind, channel);
        bits.retain(|bit| self.filter.has(*bit));
        self.relayed
            .iter()
            .filter(|(_, filter)| bits.iter().any(|bit| filter.has(*bit)))
            .map(|(proxy, _)| *proxy)
            .collect()
    }

    /// Whether no peer holds an issued filter that excludes a subscription of this proxy.
    pub(super) fn is_announced(&self, proxy: NodeTag) -> bool {
        self.relayed.get(&proxy).is_none_or(|wanted| {
            self.holders
                .values()
                .all(|issued| issued.filter.covers(wanted))
        })
    }

    /// Issues the filter to a peer. If there is no room to remember the peer, the issued filter excludes nothing.
    pub(super) fn issue(&mut self, peer: NodeTag) -> ChannelFilter {
        let mut filter = self.filter.clone();
        if let Some(earlier) = self.holders.get(&peer) {
            filter.intersect(&earlier.filter);
        } else if self.holders.len() >= PEERS_MAX {
            return ChannelFilter([u8::MAX; FILTER_BYTES]);
        }
        self.issued += 1;
        let number = self.issued;
        self.holders.insert(peer, IssuedFilter { filter, number });
        self.filter.clone()
    }

    /// The issued filters that exclude a subscription, and must be recalled.
    pub(super) fn outdated(&self) -> Vec<FilterTicket> {
        let holders = self.holders.iter();
        holders
            .filter(|(_, issued)| !issued.filter.covers(&self.filter))
            .map(|(&peer, &IssuedFilter { number, .. })| FilterTicket { peer, number })
            .collect()
    }

    /// Notes that a peer has dropped the filter issued to it. It may have received another one since.
    pub(super) fn on_recalled(&mut self, ticket: FilterTicket) {
        if self.holders.get(&ticket.peer).map(|issued| issued.number) == Some(ticket.number) {
            self.holders.remove(&ticket.peer);
        }
    }
}

impl Default for PeerInterests {
    fn default() -> Self {
        Self {
            peers: LruCache::new(PEERS_MAX),
            requested: 0,
        }
    }
}

impl PeerInterests {
    /// Whether the peer on this connection gets a message.
    pub(crate) fn check(&mut self, peer: NodeTag, connection: u64, bits: &ChannelBits) -> Interest {
        if let Some(known) = self.peers.get(&peer)
            && known.connection == connection
        {
            return match &known.filter {
                Some(filter) if !bits.0.iter().any(|bit| filter.has(*bit)) => Interest::None,
                Some(_) | None => Interest::Possible,
            };
        }
        self.requested += 1;
        let number = self.requested;
        let requested = RequestedFilter {
            connection,
            number,
            filter: None,
        };
        self.peers.insert(peer, requested);
        Interest::Unknown(FilterTicket { peer, number })
    }

    /// The result of a request; `None` if it has failed.
    pub(crate) fn on_reply(&mut self, ticket: FilterTicket, filter: Option<ChannelFilter>) {
        let requested = self.peers.get_mut(&ticket.peer);
        match requested.filter(|requested| requested.number == ticket.number) {
            Some(requested) if filter.is_some() => requested.filter = filter,
            Some(_) => self.on_recall(ticket.peer),
            None => {}
        }
    }

    /// A peer has recalled its filter.
    pub fn on_recall(&mut self, peer: NodeTag) {
        self.peers.remove(&peer);
    }

    /// A peer had no subscriber for a message. If its filter admits the channel, subscribers may have left.
    pub(crate) fn on_unwanted(&mut self, peer: NodeTag, bits: &ChannelBits) {
        let filter = self
            .peers
            .peek(&peer)
            .and_then(|requested| requested.filter.as_ref());
        if filter.is_some_and(|filter| bits.0.iter().any(|bit| filter.has(*bit))) {
            self.on_recall(peer);
        }
    }
}

impl Default for ChannelFilter {
    fn default() -> Self {
        Self([0; FILTER_BYTES])
    }
}

impl ChannelFilter {
    /// `None` if the length is wrong.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The filter's bits, as they are sent.
    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    const fn has(&self, bit: FilterBit) -> bool {
        self.0[bit.byte()] & bit.mask() != 0
    }

    fn bits(&self) -> impl Iterator<Item = FilterBit> {
        (0..FILTER_BYTES)
            .filter(|byte| self.0[*byte] != 0)
            .flat_map(|byte| 8 * byte..8 * byte + 8)
            .map(FilterBit)
            .filter(|bit| self.has(*bit))
    }

    pub(crate) fn intersect(&mut self, other: &Self) {
        for (byte, other) in self.0.iter_mut().zip(other.0) {
            *byte &= other;
        }
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        self.0
            .iter()
            .zip(&other.0)
            .fold(0, |lacking, (own, other)| lacking | (other & !own))
            == 0
    }
}

impl FilterBit {
    /// The bit of a subscription. `compiled`: its pattern, if it is one.
    pub(super) fn of(kind: ChannelKind, name: &[u8], compiled: Option<&Pattern>) -> Self {
        let prefix = compiled.map(Pattern::prefix);
        let text = prefix.map_or(name, |prefix| &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]);
        let seed = match kind {
            ChannelKind::Channel => 0,
            ChannelKind::Pattern => 1,
            ChannelKind::Shard => 2,
        };
        let [low, high, ..] = xxh3_64_with_seed(text, seed).to_le_bytes();
        // Patterns have a half of their own, because a message is checked against many of their bits.
        let half = usize::from(kind == ChannelKind::Pattern) * HALF_BITS;
        Self(half + usize::from(u16::from_le_bytes([low, high])) % HALF_BITS)
    }

    const fn byte(self) -> usize {
        self.0 / 8
    }

    const fn mask(self) -> u8 {
        1 << (self.0 % 8)
    }
}

impl ChannelBits {
    /// Takes time linear in the length of the channel.
    pub(crate) fn of(kind: ChannelKind, channel: &[u8]) -> Self {
        if kind == ChannelKind::Shard {
            return Self(vec![FilterBit::of(kind, channel, None)]);
        }
        let prefixes = (0..=channel.len().min(PREFIX_BYTES_MAX))
            .map(|length| FilterBit::of(ChannelKind::Pattern, &channel[..length], None));
        let exact = FilterBit::of(ChannelKind::Channel, channel, None);
        Self(prefixes.chain([exact]).collect())
    }
}

/// The size of a filter, which fits into one packet. A node with 100 channels gets one in 40 of the messages of other
/// channels.
const FILTER_BYTES: usize = 1_024;
const HALF_BITS: usize = FILTER_BYTES * 8 / 2;
/// Patterns that begin with the same bytes share a bit.
const PREFIX_BYTES_MAX: usize = 16;
/// Twice the largest ring.
const PEERS_MAX: usize = 2_048;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PEER: NodeTag = NodeTag(1);

    fn bit(name: &str) -> FilterBit {
        FilterBit::of(ChannelKind::Channel, name.as_bytes(), None)
    }

    fn check(peers: &mut PeerInterests, connection: u64, name: &str) -> Interest {
        let bits = ChannelBits::of(ChannelKind::Channel, name.as_bytes());
        peers.check(PEER, connection, &bits)
    }

    fn request(peers: &mut PeerInterests, connection: u64) -> FilterTicket {
        match check(peers, connection, "news") {
            Interest::Unknown(ticket) => ticket,
            known => panic!("{known:?}"),
        }
    }

    #[test]
    fn a_filter_is_valid_for_one_connection() {
        let mut own = OwnInterest::default();
        let mut peers = PeerInterests::default();
        own.add(bit("sport"));
        let ticket = request(&mut peers, 1);
        peers.on_reply(ticket, Some(own.issue(PEER)));
        assert_eq!(check(&mut peers, 1, "news"), Interest::None);
        assert_eq!(check(&mut peers, 1, "sport"), Interest::Possible);
        assert_ne!(request(&mut peers, 2), ticket);
    }

    #[test]
    fn a_recall_voids_the_reply_that_it_has_overtaken() {
        let mut peers = PeerInterests::default();
        let overtaken = request(&mut peers, 1);
        peers.on_recall(PEER);
        request(&mut peers, 1);
        peers.on_reply(overtaken, Some(ChannelFilter::default()));
        assert_eq!(check(&mut peers, 1, "news"), Interest::Possible);
    }

    #[test]
    fn a_copy_that_is_issued_during_a_recall_is_remembered() {
        let mut own = OwnInterest::default();
        own.issue(PEER);
        assert_eq!(own.outdated(), []);
        own.add(bit("news"));
        let recalled = own.outdated()[0];
        own.issue(PEER);
        own.on_recalled(recalled);
        own.add(bit("sport"));
        own.on_recalled(own.outdated()[0]);
        assert_eq!(own.outdated(), []);
    }

    #[test]
    fn a_bit_stays_until_its_last_subscription_ends() {
        let mut own = OwnInterest::default();
        own.add(bit("news"));
        own.add(bit("news"));
        own.remove(bit("news"));
        assert!(own.filter.has(bit("news")));
        own.remove(bit("news"));
        assert_eq!(own.filter, ChannelFilter::default());
    }

    proptest! {
        #[test]
        fn a_channel_has_the_bit_of_each_pattern_that_matches(
            prefix in "a{0,20}", pattern in r"[ab*?\\\[\]]{0,3}\*?", channel in "[ab*]{0,3}",
        ) {
            let pattern = format!("{prefix}{pattern}");
            let channel = format!("{prefix}{channel}");
            let compiled = Pattern::new(pattern.as_bytes()).unwrap();
            let bit = FilterBit::of(ChannelKind::Pattern, pattern.as_bytes(), Some(&compiled));
            let bits = ChannelBits::of(ChannelKind::Channel, channel.as_bytes());
            prop_assert!(!compiled.matches(channel.as_bytes()) || bits.0.contains(&bit));
        }
    }
}
