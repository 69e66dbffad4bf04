//! Ranks with the frequencies of Zipf's law.

use rand::Rng;
use rand_distr::Distribution;

/// Draws ranks 1 to n, rank k in proportion to 1 / k^alpha, in constant time and memory.
#[derive(Debug, Clone)]
pub(super) struct Zipf {
    ranks: u64,
    distribution: rand_distr::Zipf<f64>,
}

impl Zipf {
    /// `ranks` is at least 1, `alpha` above 0.
    pub(super) fn new(ranks: u64, alpha: f64) -> Self {
        let distribution =
            rand_distr::Zipf::new(ranks as f64, alpha).expect("the arguments were checked");
        Self {
            ranks,
            distribution,
        }
    }

    /// Draws a rank.
    pub(super) fn sample(&self, rng: &mut impl Rng) -> u64 {
        (self.distribution.sample(rng) as u64).clamp(1, self.ranks)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::*;

    /// A chi-squared test against the exact frequencies, at common alphas and next to the pole at 1.
    #[test]
    fn frequencies_are_exact() {
        const RANKS: u32 = 50;
        const DRAWS: u32 = 400_000;
        for alpha in [0.2, 0.99, 1.0, 1.0 + 1e-10, 1.5, 3.0] {
            let zipf = Zipf::new(u64::from(RANKS), alpha);
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
            let mut seen = [0_u32; RANKS as usize];
            for _ in 0..DRAWS {
                seen[usize::try_from(zipf.sample(&mut rng)).unwrap() - 1] += 1;
            }
            let weights: Vec<f64> = (1..=RANKS).map(|k| f64::from(k).powf(-alpha)).collect();
            let total: f64 = weights.iter().sum();
            let chi_squared: f64 = weights
                .iter()
                .zip(seen)
                .map(|(weight, seen)| {
                    let expected = f64::from(DRAWS) * weight / total;
                    (f64::from(seen) - expected).powi(2) / expected
                })
                .sum();
            // 49 degrees of freedom: 85.4 is exceeded by chance once in a thousand.
            assert!(chi_squared < 85.4, "alpha {alpha}: {chi_squared}");
        }
    }

    #[test]
    fn a_single_rank_and_very_many_stay_in_range() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let one = Zipf::new(1, 0.99);
        let many = Zipf::new(1 << 40, 0.99);
        for _ in 0..1000 {
            assert_eq!(one.sample(&mut rng), 1);
            assert!((1..=1 << 40).contains(&many.sample(&mut rng)));
        }
    }
}
