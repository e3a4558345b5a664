//! Keyed digests, which replace values in the primary state: equal digests mean equal values. Pure.

use std::fmt;

use xxhash_rust::xxh3::{xxh3_128_with_secret, xxh3_128_with_seed};

/// A 128-bit digest of a value under one [`DigestKey`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Digest([u8; 16]);

impl Digest {
    /// The form that is stored in the ledger.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// A secret key, without which a client cannot construct values with colliding digests.
#[derive(Clone)]
pub struct DigestKey {
    random: [u8; 32],
    secret: [u8; SECRET_BYTES],
}

impl DigestKey {
    /// Derives a key from random bytes. Digests are only comparable under the same bytes, so the
    /// ledger stores the bytes along with the digests.
    pub fn new(random: &[u8; 32]) -> Self {
        let mut secret = [0; SECRET_BYTES];
        for (seed, part) in (0_u64..).zip(secret.chunks_mut(16)) {
            part.copy_from_slice(&xxh3_128_with_seed(random, seed).to_le_bytes());
        }
        Self { random: *random, secret }
    }

    /// The bytes from which the key was derived.
    pub fn random(&self) -> &[u8; 32] {
        &self.random
    }

    pub fn digest(&self, value: &[u8]) -> Digest {
        Digest(xxh3_128_with_secret(value, &self.secret).to_be_bytes())
    }
}

impl fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DigestKey").finish_non_exhaustive()
    }
}

const SECRET_BYTES: usize = 192;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_depend_on_value_and_secret() {
        let first = DigestKey::new(&[1; 32]);
        let two = DigestKey::new(&[2; 32]);
        assert_eq!(first.digest(b"v"), DigestKey::new(&[1; 32]).digest(b"v"));
        assert_ne!(first.digest(b"v"), two.digest(b"v"));
        assert_ne!(first.digest(b"v"), first.digest(b"w"));
        assert_ne!(first.digest(b""), first.digest(b"\0"));
        let digest = first.digest(b"v");
        assert_eq!(Digest::from_bytes(digest.to_bytes()), digest);
    }
}
