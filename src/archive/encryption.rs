//! Encrypts and decrypts with the keys of an archive, as `age-keygen` writes them. Pure.
//!
//! Anyone with a public key can write a valid age file, so the public keys are secrets too. Only
//! their IDs leave this module.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, NoCallbacks, Recipient};
use etcd_syncer_base::text::{Message, message};
use futures_util::AsyncBufRead;
use sha2::{Digest as _, Sha256};

const SECRET_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// The start of what `age-keygen -y FILE | sha256sum` prints for a file with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId([u8; 4]);

impl KeyId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(Self(u32::from_str_radix(text, 16).ok()?.to_be_bytes()))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

impl serde::Serialize for KeyId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

pub(super) struct Key {
    pub(super) id: KeyId,
    identities: Vec<Box<dyn Identity + Send + Sync>>,
    /// Yields the recipient, which age does not allow threads to share.
    file: IdentityFile<NoCallbacks>,
}

impl Key {
    fn parse(line: &str) -> Option<Self> {
        let read = || IdentityFile::from_buffer(line.as_bytes()).ok();
        let file = read()?;
        let mut public_key = Vec::new();
        file.write_recipients_file(&mut public_key).ok()?;
        Some(Self {
            id: KeyId(*Sha256::digest(public_key).first_chunk()?),
            identities: read()?.into_identities().ok()?,
            file,
        })
    }

    pub(super) fn encrypt<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let recipients = self.file.to_recipients().map_err(io::Error::other)?;
        let recipients = recipients.iter().map(|boxed| &**boxed as &dyn Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        encryptor.wrap_output(output)
    }

    /// An error of `input` is returned as it is.
    pub(super) async fn decrypt<R: AsyncBufRead + Unpin>(
        &self,
        input: R,
    ) -> io::Result<StreamReader<R>> {
        let failed = |error| {
            if let DecryptError::Io(error) = error { error } else { io::Error::other(error) }
        };
        let decryptor = Decryptor::new_async_buffered(input).await.map_err(failed)?;
        let identities = self.identities.iter();
        decryptor.decrypt_async(identities.map(|boxed| &**boxed as &dyn Identity)).map_err(failed)
    }
}

/// The keys of one file.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) encrypting: Arc<Key>,
    others: Vec<Arc<Key>>,
}

impl Keys {
    /// No error quotes the text.
    pub(super) fn parse(text: &str) -> Result<Self, Message> {
        let mut keys = Vec::new();
        for (index, line) in text.lines().map(str::trim).enumerate() {
            // `age-keygen > FILE 2>&1` adds the last kind of line.
            if line.is_empty() || line.starts_with('#') || line.starts_with("Public key: ") {
                continue;
            }
            let key = Key::parse(line).ok_or_else(|| not_a_key(line, index + 1))?;
            keys.push(Arc::new(key));
        }
        if keys.is_empty() && text.contains(SECRET_KEY_PREFIX) {
            return Err(message![
                "the file has its key only inside a comment",
                hint = "put the key on a line of its own"
            ]);
        }
        if keys.is_empty() {
            return Err(message![
                "the file contains no key",
                hint = "for a new archive, create the file with age-keygen"
            ]);
        }
        Ok(Self { encrypting: keys.remove(0), others: keys })
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Key>> {
        [&self.encrypting].into_iter().chain(&self.others)
    }

    pub(super) fn identities(&self) -> impl Iterator<Item = &dyn Identity> {
        self.all().flat_map(|key| &key.identities).map(|boxed| &**boxed as &dyn Identity)
    }

    pub(super) fn ids(&self) -> Vec<KeyId> {
        self.all().map(|key| key.id).collect()
    }

    pub(super) fn find(&self, id: KeyId) -> Option<Arc<Key>> {
        self.all().find(|key| key.id == id).cloned()
    }
}

fn not_a_key(line: &str, number: usize) -> Message {
    let finding = if line.starts_with("age1") {
        "is a public key, but etcd-syncer needs the secret key to decrypt"
    } else if line.starts_with(SECRET_KEY_PREFIX) {
        "is an incomplete or mistyped key"
    } else {
        "is not an age key"
    };
    message![
        "line {number} {finding}",
        hint = "use the file that age-keygen writes, without a passphrase"
    ]
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) const OLD: &str = include_str!("../../fixtures/encrypted-archive/old.key");
    pub(crate) const NEW: &str = include_str!("../../fixtures/encrypted-archive/new.key");

    fn ids(text: &str) -> Vec<KeyId> {
        Keys::parse(text).unwrap().ids()
    }

    #[test]
    fn keys_keep_their_order_however_the_file_was_edited() {
        let expected = [ids(NEW), ids(OLD)].concat();
        assert_ne!(expected[0], expected[1]);
        let joined = format!("{NEW}{OLD}");
        for text in [
            joined.replace('\n', "\r\n"),
            joined.replace('\n', " \n\n\t"),
            format!("Public key: age1x\n{}", joined.trim()),
        ] {
            assert_eq!(ids(&text), expected);
        }
    }

    #[test]
    fn an_error_names_the_line_and_quotes_nothing() {
        let secret = OLD.lines().last().unwrap();
        let public = OLD.split_whitespace().find(|word| word.starts_with("age1"));
        for (line, finding) in [
            (&secret[..secret.len() - 1], "line 2 is an incomplete"),
            (public.unwrap(), "line 2 is a public key"),
            ("-----BEGIN AGE ENCRYPTED FILE-----", "line 2 is not"),
            (&OLD.replace('\n', " "), "only inside a comment"),
            ("", "no key"),
        ] {
            let error = Keys::parse(&format!("# note\n{line}")).err().unwrap();
            assert!(error.contains(finding), "{error}");
            assert!(line.is_empty() || !error.contains(&line[10..]));
        }
    }
}
