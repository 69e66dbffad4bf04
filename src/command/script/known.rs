//! The sources of scripts, by their names.

use bytes::Bytes;
use hashlink::{LinkedHashMap, LruCache};

use super::script_name;

/// Sources and their names. The least recently used ones are forgotten first.
#[derive(Debug)]
pub struct KnownScripts {
    sources: LruCache<Bytes, Bytes>,
    /// To look a source up takes far less time than to compute its name.
    names: LinkedHashMap<Bytes, Bytes>,
    bytes: usize,
    bytes_max: usize,
}

impl KnownScripts {
    /// No scripts, with room for sources of this total size.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            sources: LruCache::new_unbounded(),
            names: LinkedHashMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// The source of the script with this name, in upper or lower case.
    pub fn source(&mut self, name: &[u8]) -> Option<Bytes> {
        let mut name = <[u8; NAME_BYTES]>::try_from(name).ok()?;
        name.make_ascii_lowercase();
        self.sources.get(&name[..]).cloned()
    }

    /// The name of a script that is known.
    pub fn name(&mut self, source: &[u8]) -> Option<Bytes> {
        let name = self.names.get(source)?;
        self.sources.get(name);
        Some(name.clone())
    }

    /// Makes a script known, and returns its name.
    pub fn add(&mut self, source: &[u8]) -> Bytes {
        if let Some(name) = self.name(source) {
            return name;
        }
        self.bytes += source.len();
        while (self.bytes > self.bytes_max || self.sources.len() >= SCRIPTS_MAX)
            && let Some((_, oldest)) = self.sources.remove_lru()
        {
            self.bytes -= oldest.len();
            self.names.remove(&oldest);
        }
        let name = Bytes::from(script_name(source));
        // A slice would keep the input of its client in memory.
        let source = Bytes::copy_from_slice(source);
        if let Some(colliding) = self.sources.insert(name.clone(), source.clone()) {
            self.bytes -= colliding.len();
            self.names.remove(&colliding);
        }
        self.names.insert(source, name.clone());
        name
    }

    /// How many scripts are known, and the bytes of their sources.
    #[must_use]
    pub fn totals(&self) -> (usize, usize) {
        (self.sources.len(), self.bytes)
    }

    /// All sources, the least recently used one first.
    pub fn sources(&self) -> impl Iterator<Item = &Bytes> {
        self.sources.iter().map(|(_, source)| source)
    }
}

const NAME_BYTES: usize = 40;
const SCRIPTS_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_script_makes_room() {
        let mut known = KnownScripts::new(20);
        let [first, second] = [b"return 1", b"return 2"].map(|source| known.add(source));
        assert_eq!(
            known.source(&first.to_ascii_uppercase()).unwrap(),
            "return 1"
        );
        known.add(b"return 3");
        assert_eq!(
            (known.source(&second), known.name(b"return 2")),
            (None, None)
        );
        assert_eq!(known.name(b"return 1"), Some(first));
    }
}
