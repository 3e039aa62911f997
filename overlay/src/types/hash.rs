//! Deterministic hashes of names.
//!
//! SHA-256 over length-prefixed parts, so that two different lists of names never give the same input.

use sha2::{Digest as _, Sha256};

/// A digest of a purpose and names.
#[derive(Clone, Copy)]
pub(crate) struct Hash([u8; 32]);

impl Hash {
    /// Hashes `parts`. `purpose` provides domain separation between different uses.
    pub(crate) fn of(purpose: &str, parts: &[&str]) -> Self {
        let mut sha = Sha256::new();
        for part in std::iter::once(&purpose).chain(parts) {
            sha.update((part.len() as u64).to_be_bytes());
            sha.update(part.as_bytes());
        }
        Self(sha.finalize().into())
    }

    /// The first 64 bits, little-endian.
    pub(crate) fn to_u64(self) -> u64 {
        self.to_u128() as u64
    }

    /// The first 128 bits, little-endian.
    pub(crate) fn to_u128(self) -> u128 {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, ..] = self.0;
        u128::from_le_bytes([a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p])
    }

    /// The first six bytes.
    pub(crate) fn first_six_bytes(self) -> [u8; 6] {
        let [a, b, c, d, e, f, ..] = self.0;
        [a, b, c, d, e, f]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_boundaries_and_purpose_change_the_hash() {
        let hashes = [
            Hash::of("mac", &["a", "bc"]),
            Hash::of("mac", &["ab", "c"]),
            Hash::of("mac", &["abc"]),
            Hash::of("vni", &["a", "bc"]),
        ];
        for (index, a) in hashes.iter().enumerate() {
            assert!(hashes[index + 1..].iter().all(|b| a.0 != b.0));
        }
    }
}
