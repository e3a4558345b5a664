//! Keeps a location either encrypted or not, and compares the keys with those that its objects
//! need. IO.

use std::sync::Arc;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, message};

use super::Store;
use super::key_file::KeyFile;
use crate::catalog::Catalog;
use crate::encoding::Encoder;
use crate::encryption::{Key, KeyId};
use crate::key_use::KeyUse;
use crate::object::{Content, Object};
use crate::read_error::{Obstacle, ReadError};

/// The identifier of every error that a wrong or missing key causes.
pub const KEY_MISSING: &str = "archive-key-missing";
const NOT_ENCRYPTED: &str = "archive-not-encrypted";

#[derive(Clone)]
pub(super) enum Encryption {
    Off,
    On(KeyFile),
    /// The archive can only be listed. The message says why there are no keys.
    WithoutKeys(Message),
}

/// What the listings have shown about the location's encryption.
#[derive(Clone, Default)]
pub(super) enum Agreement {
    /// The location has not been listed, or was empty.
    #[default]
    Unknown,
    Agrees,
    /// The location is encrypted, and the store has no key file.
    NeedsKey(Message),
    /// The store has a key file, and the location is not encrypted. Only a new URL helps, so the
    /// location is not listed again.
    IsPlain,
}

impl Store {
    #[must_use]
    pub fn encrypted_by(self, file: KeyFile) -> Self {
        self.with_encryption(Encryption::On(file))
    }

    /// The same location, as an encrypted archive whose objects cannot be read.
    #[must_use]
    pub fn without_keys(self, why: Message) -> Self {
        self.with_encryption(Encryption::WithoutKeys(why))
    }

    fn with_encryption(self, encryption: Encryption) -> Self {
        Self { encryption, agreement: Arc::default(), ..self }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !matches!(self.encryption, Encryption::Off)
    }

    pub fn key_file(&self) -> Option<&KeyFile> {
        match &self.encryption {
            Encryption::On(file) => Some(file),
            Encryption::Off | Encryption::WithoutKeys(_) => None,
        }
    }

    /// The first key encrypts.
    pub fn key_ids(&self) -> Vec<KeyId> {
        self.key_file().map(|file| file.keys().ids()).unwrap_or_default()
    }

    /// Also true for an object that is not encrypted.
    pub(crate) fn has_key_of<C>(&self, object: &Object<C>) -> bool {
        object.key.is_none_or(|key| self.key_ids().contains(&key))
    }

    pub(crate) fn encoder(&self) -> Encoder {
        Encoder { key: self.key_file().map(|file| file.keys().encrypting) }
    }

    /// Fails unless the location is empty, or agrees with this store about encryption. The listing
    /// also finds a bucket's addressing, without which a write could succeed under a wrong name.
    pub(super) async fn check_may_write(&self) -> Result<(), Fatal> {
        if let Encryption::WithoutKeys(why) = &self.encryption {
            return Err(key_error(why.clone()));
        }
        if !matches!(*self.agreement.borrow(), Agreement::Agrees) {
            self.list_for_key_checks().await?;
        }
        Ok(())
    }

    /// Fails if the last evidence shows that the location disagrees with this store.
    pub(crate) fn check_agreement(&self) -> Result<(), Fatal> {
        match &*self.agreement.borrow() {
            Agreement::Unknown | Agreement::Agrees => Ok(()),
            Agreement::NeedsKey(error) => Err(key_error(error.clone())),
            Agreement::IsPlain => Err(self.not_encrypted()),
        }
    }

    /// Records what a listing shows. A partial one must have objects.
    pub(super) fn note_listing(&self, catalog: &Catalog) {
        self.agreement.send_replace(if catalog.has_objects() {
            Agreement::Agrees
        } else if catalog.plain.is_some() {
            Agreement::IsPlain
        } else {
            Agreement::Unknown
        });
    }

    /// Records that a store without a key file has found this name of an encrypted archive.
    pub(super) fn note_needs_key(&self, name: &str) -> Fatal {
        tracing::debug!(name, "found an object of an encrypted archive");
        let text = message![
            "the archive is encrypted, but --archive-key-file is not set",
            hint = "set it to the file with the archive's key. An archive without encryption \
                    needs a new URL"
        ];
        self.agreement.send_replace(Agreement::NeedsKey(text.clone()));
        key_error(text)
    }

    pub(crate) fn not_encrypted(&self) -> Fatal {
        let location = &self.location;
        fatal![
            Cause::Failed,
            "--archive-key-file is set, but the archive in {location} is not encrypted",
            hint = "an encrypted archive needs a new URL in --archive",
            hint = "to use this archive as it is, pass --archive-key-file=none"
        ]
        .with_id(NOT_ENCRYPTED)
    }

    /// Fails if any object needs a key that the store does not have.
    pub fn check_has_all_keys(&self, catalog: &Catalog) -> Result<(), Fatal> {
        if !self.is_encrypted() {
            return Ok(());
        }
        let known = self.key_ids();
        let uses = catalog.key_uses().into_iter();
        let missing = uses.filter(|used| !known.contains(&used.key));
        let Some(KeyUse { key, objects, from, until }) = missing.max_by_key(|used| used.until)
        else {
            return Ok(());
        };
        let objects = pluralize(objects, "object");
        Err(self.lacks(key, &format!("{objects} from {from} to {until}")))
    }

    /// Fails if the archive has objects, and the keys decrypt none of them.
    pub fn check_has_any_key(&self, catalog: &Catalog) -> Result<(), Fatal> {
        if !self.is_encrypted() || catalog.uses_any_of(&self.key_ids()) {
            return Ok(());
        }
        self.check_has_all_keys(catalog)
    }

    /// `None` for an object that is not encrypted.
    pub(crate) fn key_of<C: Content>(
        &self,
        object: &Object<C>,
    ) -> Result<Option<Arc<Key>>, ReadError> {
        let find = |id| {
            let key = self.key_file().and_then(|file| file.keys().find(id));
            key.ok_or_else(|| ReadError::new(Obstacle::NoKey, self.lacks(id, &object.to_string())))
        };
        object.key.map(find).transpose()
    }

    fn lacks(&self, key: KeyId, encrypted: &str) -> Fatal {
        if let Encryption::WithoutKeys(why) = &self.encryption {
            return key_error(why.clone());
        }
        key_error(message![
            "--archive-key-file does not contain key {key}, which has encrypted {encrypted}",
            hint = "add that key to the file; the newest key must come first, because it encrypts",
            hint = "if the archive belongs to another cluster, set another --archive"
        ])
    }
}

fn key_error(text: Message) -> Fatal {
    Fatal::new(Cause::Failed, text).with_id(KEY_MISSING)
}

impl Catalog {
    /// The warning about unencrypted objects in an encrypted archive.
    pub fn plain_warning(&self) -> Option<Message> {
        let name = self.plain.as_ref()?.in_quotes();
        let text = message![
            "the encrypted archive contains objects without encryption, which are not used, such \
             as {name}",
            hint = "find out who writes them, as version 0.4.0 would, and move the objects whose \
                    names end with .lz4 to another location"
        ];
        Some(text.with_id("archive-plain-objects"))
    }
}
