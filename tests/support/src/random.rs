//! Seeded pseudorandom numbers.

/// 2^64 divided by the golden ratio. Its multiples are spread evenly over all 64 bits.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A pseudorandom number generator whose sequence depends only on its seed.
///
/// The sequences must not change: simulations reach their floors, and catch their mutants, within a fixed
/// number of seeds.
#[derive(Debug)]
pub struct Random(State);

#[derive(Debug)]
enum State {
    Xorshift(u64),
    SplitMix(u64),
}

impl Random {
    /// Creates an xorshift64 generator.
    pub fn new(seed: u64) -> Self {
        // A state of 0 would never change.
        Self(State::Xorshift((seed + 1).wrapping_mul(GOLDEN_GAMMA)))
    }

    /// Creates a `SplitMix64` generator.
    ///
    /// Even the first numbers of similar seeds are unrelated, which suits a test that reseeds at each step.
    pub fn split_mix(seed: u64) -> Self {
        Self(State::SplitMix(seed))
    }

    /// Returns an independent generator, for another thread.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self::split_mix(self.draw())
    }

    /// Returns an integer in `0..bound`.
    ///
    /// # Panics
    /// Panics if `bound` is not greater than 0.
    pub fn below<T: TryFrom<u64> + TryInto<u64>>(&mut self, bound: T) -> T {
        let bound: u64 = bound.try_into().unwrap_or(0);
        assert!(bound > 0, "the bound must be greater than 0");

        T::try_from(self.draw() % bound).unwrap_or_else(|_| unreachable!("the bound has the same type"))
    }

    /// Returns `true` with a probability of 1 / `count`.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// Returns an index into `items`, or `None` if it is empty.
    pub fn index<T>(&mut self, items: &[T]) -> Option<usize> {
        (!items.is_empty()).then(|| self.below(items.len()))
    }

    /// Returns one of `items`, or `None` if there are none.
    pub fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        let index = self.index(&items)?;
        Some(items.swap_remove(index))
    }

    fn draw(&mut self) -> u64 {
        match &mut self.0 {
            State::Xorshift(state) => {
                *state ^= *state << 13;
                *state ^= *state >> 7;
                *state ^= *state << 17;
                *state
            }
            State::SplitMix(state) => {
                *state = state.wrapping_add(GOLDEN_GAMMA);
                let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
                let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
                mixed ^ (mixed >> 31)
            }
        }
    }
}
