//! The 32-bit `MurmurHash3` that routes keys, compatible with Pulsar's clients.

/// Returns the `MurmurHash3_x86_32` of `key`, with seed 0.
#[inline]
pub(crate) fn murmur3_32(key: &[u8]) -> u32 {
    murmur3::murmur3_32_of_slice(key, 0)
}

#[cfg(test)]
mod tests {
    use super::murmur3_32;

    /// Pulsar's clients use the same hash.
    #[test]
    fn hash_matches_the_published_murmur3_vectors() {
        for (key, hash) in [
            (&b""[..], 0),
            (&[0xff, 0xff, 0xff, 0xff][..], 0x7629_3b50),
            (&[0x21, 0x43, 0x65, 0x87][..], 0xf55b_516b),
            (&[0x21, 0x43, 0x65][..], 0x7e4a_8634),
            (&[0x21, 0x43][..], 0xa0f7_b07a),
            (&[0x21][..], 0x7266_1cf4),
            (&[0, 0, 0, 0][..], 0x2362_f9de),
            (b"Hello, world!", 0xc036_3e43),
            (b"The quick brown fox jumps over the lazy dog", 0x2e4f_f723),
        ] {
            assert_eq!(murmur3_32(key), hash, "{key:?}");
        }
    }
}
