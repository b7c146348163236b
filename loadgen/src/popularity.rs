//! How often each of the queues, locks or keys of a run is used.

use rand::RngExt;
use rand_distr::{Distribution, Zipf};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::failure::Failure;

/// Most names of a run. Each costs the generator a few hundred bytes, and the cluster more.
pub(crate) const NAMES_MAX: usize = 1_000_000;

/// A random choice among names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Popularity {
    /// Each of so many names is equally likely.
    Uniform(usize),
    /// The `k`th name is chosen in proportion to 1 / k^s, so the first is the most popular.
    Zipf(Zipf<f64>),
}

impl Popularity {
    /// A choice among `names` names, by Zipf's law with this exponent if there is one.
    ///
    /// # Errors
    /// If the exponent is negative or not a number, or there are more than [`NAMES_MAX`] names.
    pub(crate) fn new(names: usize, zipf: Option<f64>) -> Result<Self, Failure> {
        let names = names.max(1);
        let invalid = |text: String| Failure { name: "arguments", unknown: false, text };
        if names > NAMES_MAX {
            return Err(invalid(format!("{names} names: the most is {NAMES_MAX}")));
        }
        let Some(exponent) = zipf else { return Ok(Self::Uniform(names)) };
        #[expect(clippy::cast_precision_loss, reason = "below NAMES_MAX")]
        let law = Zipf::new(names as f64, exponent).map_err(|error| invalid(format!("--zipf {exponent}: {error}")))?;
        Ok(Self::Zipf(law))
    }

    /// Picks a name by its index.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a sample is 1 to the number of names")]
    pub(crate) fn pick(&self, random: &mut Xoshiro256PlusPlus) -> usize {
        match self {
            Self::Uniform(names) => random.random_range(0..*names),
            Self::Zipf(law) => law.sample(random) as usize - 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn shares(popularity: Popularity) -> [usize; 4] {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut shares = [0; 4];
        for _ in 0..100_000 {
            shares[popularity.pick(&mut random)] += 1;
        }
        shares
    }

    #[test]
    fn names_are_picked_as_often_as_the_law_says() {
        for share in shares(Popularity::new(4, None).unwrap()) {
            assert!((24_000..26_000).contains(&share), "{share}");
        }
        // 1 + 1/2 + 1/3 + 1/4 = 25/12, so the first has 48 % and the last 12 %.
        let [first, second, third, fourth] = shares(Popularity::new(4, Some(1.0)).unwrap());
        assert!((47_000..49_000).contains(&first) && (23_000..25_000).contains(&second), "{first} {second}");
        assert!((15_000..17_000).contains(&third) && (11_000..13_000).contains(&fourth), "{third} {fourth}");
    }

    #[test]
    fn invalid_exponents_and_too_many_names_are_rejected() {
        assert!(Popularity::new(4, Some(-1.0)).is_err());
        assert!(Popularity::new(4, Some(f64::NAN)).is_err());
        assert!(Popularity::new(NAMES_MAX + 1, None).is_err());
    }
}
