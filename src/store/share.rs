//! The bytes of those records that fit a condition, measured a few groups at a time.

use super::Store;

/// The latest measurement of each group.
#[derive(Debug, Default)]
pub struct Share {
    bytes: Vec<u64>,
    next: u16,
}

impl Store {
    /// Measures the next groups, for a few milliseconds at most, and returns the sum of all. `counts` gets a key, and whether
    /// its record expires.
    pub fn measure_share(&self, share: &mut Share, counts: impl Fn(&[u8], bool) -> bool) -> u64 {
        share.bytes.resize(self.groups().into(), 0);
        let mut examined = 0;
        for _ in 0..self.groups() {
            let number = share.next;
            share.next = (number + 1) % self.groups();
            share.bytes[usize::from(number)] = self.groups.get(&number).map_or_default(|group| {
                examined += group.table.len();
                let counted = group
                    .slab
                    .iter()
                    .filter(|packed| counts(packed.key(), packed.expires_at().is_some()));
                counted.map(|packed| packed.bytes()).sum()
            });
            if examined >= EXAMINED_MAX {
                break;
            }
        }
        share.bytes.iter().sum::<u64>().min(self.bytes())
    }
}

const EXAMINED_MAX: usize = 20_000;
