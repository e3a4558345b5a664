//! Removes the token from a login's entry, because the primary accepts that token for as long as
//! its client uses it. Pure.
//!
//! The replacement has the token's length, and gives the entry the same CRC-32C. The entry thus
//! keeps its fingerprint, by which every version matches the archive with a checkpoint or with an
//! overlapping segment. The replacement reveals no more than that fingerprint does.

use bytes::Bytes;
use prost::Message as _;

/// The replacement's character. It remains printable whichever of its four low bits are set.
const FILLER: u8 = b'@';
const FREE_BITS: usize = 4;
/// The length of etcd's simple tokens, without the index that the member appends.
const TOKEN_BYTES: usize = 16;

/// The part of etcd's `InternalRaftRequest` that contains a login. Decoding this type skips all
/// other requests without a copy.
#[derive(prost::Message)]
struct Request {
    #[prost(message, optional, tag = "1012")]
    authenticate: Option<Login>,
}

#[derive(prost::Message)]
struct Login {
    #[prost(bytes = "vec", tag = "3")]
    simple_token: Vec<u8>,
}

/// A set of the replacement's free bits, and how flipping them changes the CRC.
#[derive(Clone, Copy)]
struct Flips {
    bits: u64,
    crc_change: u32,
}

impl Flips {
    /// Performs one step of Gaussian elimination, which works because the CRC is linear in the
    /// bits.
    fn reduced_by(self, other: &Self) -> Self {
        if self.crc_change ^ other.crc_change >= self.crc_change {
            return self;
        }
        Self { bits: self.bits ^ other.bits, crc_change: self.crc_change ^ other.crc_change }
    }
}

/// Returns the entry's data, with the token replaced if the entry is a login.
pub(super) fn without_token(data: &Bytes) -> Bytes {
    replace_token(data).map_or_else(|| data.clone(), Bytes::from)
}

fn replace_token(data: &[u8]) -> Option<Vec<u8>> {
    let token = Request::decode(data).ok()?.authenticate?.simple_token;
    let token = token.get(..TOKEN_BYTES)?;
    let start = data.windows(TOKEN_BYTES).rposition(|bytes| bytes == token)?;
    let with_bits = |bits: u64| {
        let mut replaced = data.to_vec();
        for (place, byte) in replaced[start..][..TOKEN_BYTES].iter_mut().enumerate() {
            *byte = FILLER | (bits >> (place * FREE_BITS)).to_le_bytes()[0] & 0x0f;
        }
        replaced
    };
    let blank_crc = crc32c::crc32c(&with_bits(0));
    let mut basis: Vec<Flips> = Vec::new();
    for bit in 0..TOKEN_BYTES * FREE_BITS {
        let bits = 1 << bit;
        let crc_change = crc32c::crc32c(&with_bits(bits)) ^ blank_crc;
        let flips = basis.iter().fold(Flips { bits, crc_change }, Flips::reduced_by);
        basis.extend((flips.crc_change != 0).then_some(flips));
    }
    let needed = Flips { bits: 0, crc_change: crc32c::crc32c(data) ^ blank_crc };
    Some(with_bits(basis.iter().fold(needed, Flips::reduced_by).bits))
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::fingerprint::Fingerprint;
    use etcd_syncer_base::etcd::pb::etcdpb::{
        AuthenticateRequest, InternalRaftRequest, PutRequest,
    };

    use super::*;

    #[test]
    fn a_login_loses_its_token_and_keeps_its_fingerprint() {
        let mut random = fastrand::Rng::with_seed(0);
        for name_length in 0..300 {
            let token = String::from_iter((0..TOKEN_BYTES).map(|_| random.lowercase()));
            let login = AuthenticateRequest {
                name: "n".repeat(name_length),
                simple_token: token,
                ..Default::default()
            };
            let request = InternalRaftRequest { authenticate: Some(login), ..Default::default() };
            let data = Bytes::from(request.encode_to_vec());
            let stored = without_token(&data);
            assert_eq!(Fingerprint::of(&stored), Fingerprint::of(&data));
            let login = InternalRaftRequest::decode(stored).unwrap().authenticate.unwrap();
            assert_eq!(login.name.len(), name_length);
            assert!(!login.simple_token.contains(char::is_lowercase));
        }
    }

    #[test]
    fn other_entries_stay_as_they_are() {
        let put = InternalRaftRequest { put: Some(PutRequest::default()), ..Default::default() };
        for data in [put.encode_to_vec(), vec![], vec![0xff; 20]].map(Bytes::from) {
            assert_eq!(without_token(&data), data);
        }
    }
}
