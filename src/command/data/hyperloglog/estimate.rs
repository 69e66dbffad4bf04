//! The improved raw estimator of Otmar Ertl, *New cardinality estimation algorithms for HyperLogLog sketches*, 2017. Redis
//! uses it too, so both give the same count.

use std::f64::consts::LN_2;
use std::iter::successors;

use super::format::{RANK_MAX, Registers};

impl Registers {
    pub(crate) fn estimate(&self) -> u64 {
        let mut counts = [0_u32; 64];
        self.ranks
            .iter()
            .for_each(|rank| counts[usize::from(*rank)] += 1);
        let all = f64::from(counts.iter().sum::<u32>());
        let share = |rank: u8| f64::from(counts[usize::from(rank)]) / all;
        let used = (1..RANK_MAX)
            .rev()
            .fold(tau(1.0 - share(RANK_MAX)), |sum, rank| {
                sum.midpoint(share(rank))
            });
        (all / (2.0 * LN_2 * (used + sigma(share(0))))).round() as u64
    }
}

/// Corrects for the share of registers that are empty.
fn sigma(share: f64) -> f64 {
    let powers = successors(Some(share * share), |power| Some(power * power));
    share
        + (0..TERMS)
            .zip(powers)
            .map(|(term, power)| power * 2_f64.powi(term))
            .sum::<f64>()
}

/// Corrects for the registers that are full. `share` is that of the others.
fn tau(share: f64) -> f64 {
    let roots = successors(Some(share.sqrt()), |root| Some(root.sqrt()));
    (1.0 - share
        - (1..TERMS)
            .zip(roots)
            .map(|(term, root)| (1.0 - root).powi(2) / 2_f64.powi(term))
            .sum::<f64>())
        / 3.0
}

/// The number of terms of a series that are summed. Further terms are below the precision of a float.
const TERMS: i32 = 64;
