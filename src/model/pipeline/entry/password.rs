//! Keeps the plaintext passwords of entries out of everything that is stored. Pure.
//!
//! etcd 3.4 logs each new password, and its early patches also that of each login. Later versions
//! log a password that they do not use, as for a user with `no_password`.
//!
//! The entry is edited field by field, because its outcome also depends on parts that the
//! generated types would drop or reject.

use std::ops::Range;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::wire::{Wire, WireFields};
use prost::encoding::bytes::encode;

/// Fields of `InternalRaftRequest`.
const AUTHENTICATE: u32 = 1012;
const USER_ADD: u32 = 1100;
const USER_CHANGE_PASSWORD: u32 = 1103;
const PASSWORD_HASH: u32 = 1_000_000;
/// The same field in each of those three requests.
const PASSWORD: u32 = 2;

/// One byte more than bcrypt hashes.
const TOO_LONG: &[u8] = &[b'*'; 73];

struct Field<'a> {
    number: u32,
    content: &'a [u8],
    /// The field's place in its message, with its tag and length.
    place: Range<usize>,
}

impl<'a> Field<'a> {
    fn find(message: &'a [u8], numbers: &[u32]) -> Option<Self> {
        let mut fields = WireFields::of(message);
        loop {
            let start = message.len() - fields.rest_bytes();
            let (number, wire) = fields.next_field().ok()??;
            let number = u32::try_from(number).ok()?;
            if let Wire::Delimited(content) = wire
                && numbers.contains(&number)
            {
                let place = start..message.len() - fields.rest_bytes();
                return Some(Self { number, content, place });
            }
        }
    }

    fn replace_in(&self, message: &[u8], content: &Vec<u8>) -> Vec<u8> {
        let mut replaced = message[..self.place.start].to_vec();
        encode(self.number, content, &mut replaced);
        replaced.extend(&message[self.place.end..]);
        replaced
    }
}

struct Plaintext<'a> {
    request: Field<'a>,
    password: Field<'a>,
}

impl<'a> Plaintext<'a> {
    /// Also finds a placeholder.
    fn find(data: &'a [u8]) -> Option<Self> {
        let request = Field::find(data, &[AUTHENTICATE, USER_ADD, USER_CHANGE_PASSWORD])?;
        let password = Field::find(request.content, &[PASSWORD])?;
        (!password.content.is_empty()).then_some(Self { request, password })
    }
}

/// The entry's fingerprint, which is withheld if the entry has a password: guesses can be tested
/// against a CRC far faster than against a bcrypt hash.
pub fn storable_fingerprint(data: &[u8]) -> Fingerprint {
    match Plaintext::find(data) {
        Some(_) => Fingerprint::WITHHELD,
        None => Fingerprint::of(data),
    }
}

/// Returns the entry with a placeholder for its password, or `None` if it has no password. etcd
/// would accept or reject the placeholder as it does the password. An entry that sets the password
/// also gets its `hash`, which the resolver then gives to the user.
pub fn without_password<E>(
    data: &[u8],
    hash: impl FnOnce(&[u8]) -> Result<String, E>,
) -> Result<Option<Vec<u8>>, E> {
    let Some(Plaintext { request, password }) = Plaintext::find(data) else {
        return Ok(None);
    };
    let placeholder: &[u8] = match std::str::from_utf8(password.content) {
        Err(_) => b"\xff",
        Ok(text) if text.len() >= TOO_LONG.len() => TOO_LONG,
        Ok(_) => b"*",
    };
    let hash = if request.number == AUTHENTICATE { String::new() } else { hash(password.content)? };
    let redacted = password.replace_in(request.content, &placeholder.to_vec());
    let mut entry = request.replace_in(data, &redacted);
    encode(PASSWORD_HASH, &hash.into_bytes(), &mut entry);
    Ok(Some(entry))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
    use etcd_syncer_base::etcd::secret::Secret;

    use super::*;
    use crate::pipeline::entry::{Committed, Entry, Op, decode};

    /// A request of user `u` with the id 7. `rest` follows the password.
    fn entry(request: u32, password: &[u8], rest: &[u8]) -> Vec<u8> {
        let mut content = b"\x0a\x01u".to_vec();
        if !password.is_empty() {
            encode(PASSWORD, &password.to_vec(), &mut content);
        }
        content.extend(rest);
        let mut data = b"\x08\x07".to_vec();
        encode(request, &content, &mut data);
        data
    }

    fn stored(data: &[u8]) -> Option<Vec<u8>> {
        without_password(data, |_| Ok::<_, Infallible>("hash".to_owned())).unwrap()
    }

    fn decoded(data: Vec<u8>) -> Entry {
        decode(&Committed { index: RaftIndex(1), term: Term(1), kind: 0, data: data.into() })
            .unwrap()
    }

    #[test]
    fn only_the_password_is_replaced() {
        let unknown_field = b"\x78\x01";
        for request in [AUTHENTICATE, USER_ADD, USER_CHANGE_PASSWORD] {
            for (password, placeholder) in [
                (&b"hunter2"[..], &b"*"[..]),
                (&[b'p'; 72], b"*"),
                (&[b'p'; 200], TOO_LONG),
                (b"hunter\xc3", b"\xff"),
            ] {
                for rest in [&b""[..], unknown_field] {
                    let data = entry(request, password, rest);
                    let stored = stored(&data).unwrap();
                    assert_eq!(storable_fingerprint(&data), Fingerprint::WITHHELD);
                    assert_eq!(storable_fingerprint(&stored), Fingerprint::WITHHELD);
                    let expected = entry(request, placeholder, rest);
                    assert!(stored.starts_with(&expected));
                    let expected = decoded(expected);
                    let hash = if matches!(expected.op, Op::Authenticate(_)) { "" } else { "hash" };
                    let password_hash = Some(Secret::new(hash));
                    assert_eq!(decoded(stored), Entry { password_hash, ..expected });
                }
            }
        }
    }

    #[test]
    fn other_entries_stay_as_they_are() {
        let put = entry(4, b"value", b"");
        for data in [put, entry(USER_ADD, b"", b"\x22\x01h"), vec![], vec![0xff; 20]] {
            assert_eq!(stored(&data), None);
            assert_eq!(storable_fingerprint(&data), Fingerprint::of(&data));
        }
    }
}
