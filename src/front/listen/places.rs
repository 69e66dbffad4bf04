//! Limits the number of unauthenticated connections, in total and for each source address.
//!
//! When all places are taken, the connection that was idle for longest is closed, and the new one is
//! accepted: a flood of idle connections cannot lock out active clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::watch;

use quorate_core::model::lock;

/// The source of a connection. For IPv6 it is the /64 network, because a client can choose any address in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Source {
    /// A Unix socket.
    Local,
    Address(IpAddr),
}

impl Source {
    pub(crate) fn of(from: Option<IpAddr>) -> Self {
        match from.map(|address| address.to_canonical()) {
            None => Self::Local,
            Some(IpAddr::V6(address)) => {
                let network = address.to_bits() & !u128::from(u64::MAX);
                Self::Address(IpAddr::V6(network.into()))
            }
            Some(address) => Self::Address(address),
        }
    }

    /// Whether the source of the connection is on this machine.
    pub(crate) fn is_local(self) -> bool {
        match self {
            Self::Local => true,
            Self::Address(IpAddr::V4(address)) => address.is_loopback(),
            // The network of `::1`.
            Self::Address(IpAddr::V6(network)) => network.is_unspecified(),
        }
    }
}

/// The places of one server.
#[derive(Debug)]
pub(crate) struct Places {
    all_max: usize,
    /// Limit for one source.
    source_max: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    last: u64,
    /// All taken places, in the order of their last use.
    all: BTreeMap<u64, (Source, watch::Sender<bool>)>,
    of_source: BTreeMap<Source, BTreeSet<u64>>,
}

/// A place that is taken until this is dropped, or until another connection needs it.
#[derive(Debug)]
pub(crate) struct Place {
    places: Arc<Places>,
    number: u64,
}

impl Places {
    pub(crate) fn new(all_max: usize, source_max: usize) -> Arc<Self> {
        Arc::new(Self {
            all_max,
            source_max,
            taken: Mutex::default(),
        })
    }

    /// Takes a place. `lost` becomes true when another connection needs it.
    pub(crate) fn take(self: &Arc<Self>, source: Source, lost: watch::Sender<bool>) -> Place {
        let mut taken = self.taken();
        let own = taken.of_source.get(&source).map_or_default(BTreeSet::len);
        if own >= self.source_max {
            taken.evict_from(source);
        } else if taken.all.len() >= self.all_max {
            let largest = taken.of_source.iter().max_by_key(|(_, own)| own.len());
            if let Some(largest) = largest.map(|(source, _)| *source) {
                taken.evict_from(largest);
            }
        }
        let number = taken.add(source, lost);
        drop(taken);
        Place {
            places: Arc::clone(self),
            number,
        }
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        // std Mutex: never held across an await.
        lock(&self.taken)
    }
}

impl Place {
    /// Marks the connection as active: places of idle connections are lost first.
    pub(crate) fn touch(&mut self) {
        let mut taken = self.places.taken();
        if let Some((source, lost)) = taken.remove(self.number) {
            self.number = taken.add(source, lost);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _own = self.places.taken().remove(self.number);
    }
}

impl Taken {
    fn add(&mut self, source: Source, lost: watch::Sender<bool>) -> u64 {
        self.last += 1;
        self.all.insert(self.last, (source, lost));
        self.of_source.entry(source).or_default().insert(self.last);
        self.last
    }

    fn remove(&mut self, number: u64) -> Option<(Source, watch::Sender<bool>)> {
        let (source, lost) = self.all.remove(&number)?;
        if let Some(own) = self.of_source.get_mut(&source) {
            own.remove(&number);
            if own.is_empty() {
                self.of_source.remove(&source);
            }
        }
        Some((source, lost))
    }

    fn evict_from(&mut self, source: Source) {
        let oldest = self.of_source.get(&source).and_then(BTreeSet::first);
        if let Some((_, lost)) = oldest.copied().and_then(|oldest| self.remove(oldest)) {
            lost.send_replace(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(last: u8) -> Source {
        Source::of(Some([10, 0, 0, last].into()))
    }

    #[test]
    fn the_longest_idle_connection_loses_its_place_to_a_new_one() {
        let places = Places::new(4, 3);
        let lost: [_; 6] = std::array::from_fn(|_| watch::Sender::new(false));
        let mut first = places.take(source(1), lost[0].clone());
        let second = places.take(source(1), lost[1].clone());
        let third = places.take(source(1), lost[2].clone());
        first.touch();
        // The limit of one source is reached, and the second connection was idle for longest.
        let fourth = places.take(source(1), lost[3].clone());
        let are_lost = || lost.each_ref().map(|lost| *lost.borrow());
        assert_eq!(are_lost(), [false, true, false, false, false, false]);
        let fifth = places.take(source(2), lost[4].clone());
        assert_eq!(are_lost(), [false, true, false, false, false, false]);
        // All places are taken: the source with the most places loses one.
        let sixth = places.take(source(3), lost[5].clone());
        assert_eq!(are_lost(), [false, true, true, false, false, false]);
        drop((first, second, third, fourth, fifth, sixth));
        assert!(places.taken().all.is_empty() && places.taken().of_source.is_empty());
    }

    #[test]
    fn an_ipv6_source_is_its_network() {
        let of = |text: &str| Source::of(Some(text.parse().unwrap()));
        assert_eq!(of("2001:db8:1:2:3:4:5:6"), of("2001:db8:1:2::1"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), source(1));
        assert_ne!(of("10.0.0.2"), source(1));
    }
}
