//! Maps topics to bundles, and bundles to brokers. All brokers must compute the same results.

use super::record::Member;

pub(super) const BUNDLES: u16 = 4_096;

/// A group of topics that move between brokers together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bundle(pub(super) u16);

/// The finalizer of `SplitMix64`. A CRC alone is linear, so similar names would get related results.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

fn checksum(text: &str) -> u64 {
    crc32c::crc32c(text.as_bytes()).into()
}

impl Bundle {
    pub(super) fn of(topic: &str) -> Self {
        Self(u16::try_from(mix(checksum(topic)) % u64::from(BUNDLES)).unwrap_or_default())
    }

    /// Returns the broker that should own the bundle, by rendezvous hashing.
    ///
    /// The choice depends only on the addresses, so a restarted broker gets its previous bundles back.
    pub(super) fn preferred(self, members: &[Member]) -> Option<&Member> {
        members.iter().max_by_key(|member| mix(checksum(&member.record.address) << 16 | u64::from(self.0)))
    }
}
