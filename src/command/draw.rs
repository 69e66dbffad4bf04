//! Random numbers for commands like `SPOP`.

use std::collections::BTreeSet;

/// Draws `count` distinct numbers below `total`, or all of them if there are fewer, in ascending order. (Floyd's algorithm:
/// Bentley, *Programming pearls: a sample of brilliance*, 1987.)
pub(super) fn distinct(count: u64, total: usize, draw: &mut Draw) -> Vec<usize> {
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(total);
    let mut choose = |insert: &mut dyn FnMut(usize) -> bool| {
        for last in total - count..total {
            if !insert(draw.below(last + 1)) {
                insert(last);
            }
        }
    };
    if count < total / MANY {
        let mut numbers = BTreeSet::new();
        choose(&mut |number| numbers.insert(number));
        return numbers.into_iter().collect();
    }
    let mut are_chosen = vec![false; total];
    choose(&mut |number| !std::mem::replace(&mut are_chosen[number], true));
    let numbers = are_chosen.into_iter().enumerate();
    numbers
        .filter_map(|(number, is)| is.then_some(number))
        .collect()
}

/// Random numbers for one command. (`SplitMix64`: Steele, Lea, Flood, *Fast splittable pseudorandom number generators*,
/// 2014.)
#[derive(Debug, Clone, Copy)]
pub(super) struct Draw(u64);

impl Draw {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number below `end`, which is not 0.
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let scaled = (u128::from(mixed ^ (mixed >> 31)) * (end as u128)) >> 64;
        scaled as usize
    }
}

/// If more than one of so many numbers is chosen, a table of all takes less time and memory than a set.
const MANY: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_drawn_about_as_often() {
        let mut draw = Draw::new(1);
        let mut drawn = [0; 10];
        for _ in 0..10_000 {
            let numbers = distinct(3, 10, &mut draw);
            assert_eq!(numbers.len(), 3);
            numbers.into_iter().for_each(|number| drawn[number] += 1);
        }
        assert!(
            drawn.iter().all(|count| (2_700..3_300).contains(count)),
            "{drawn:?}"
        );
        assert_eq!(distinct(99, 10, &mut draw).len(), 10);
    }
}
