//! Deterministic pseudorandom numbers.

/// An xorshift64* generator.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    /// Creates a generator from `seed`. `user` selects the stream.
    pub(crate) fn new(seed: u64, user: u64) -> Self {
        Self(seed ^ (user + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// Returns a number in `0..end`. `end` must be greater than 0.
    #[inline]
    pub(crate) fn below(&mut self, end: u32) -> u32 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let random = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32;
        // Multiply and shift to reduce the range without a division.
        u32::try_from((random * u64::from(end)) >> 32).unwrap_or(0)
    }
}
