//! The primary's complete state at one index of the archive. IO.

use std::collections::BTreeMap;
use std::io::{self, Seek, Write};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::membership::Membership;
use etcd_syncer_base::etcd::pb::storagepb;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_kubernetes::{Category, DeletionMark, may_be_object};
use etcd_syncer_model::pipeline::entry::{Entry, Op};
use etcd_syncer_model::pipeline::resolve::{
    AuthState, Change, Digest, KeyMeta, Password, Position, PrimaryState, Resolution, ResolveError,
    Value, Values,
};
use etcd_syncer_model::snapshot::{self, ValueAt};
use itertools::Itertools as _;
use prost::Message as _;

use super::key_changes::{KeyVersion, KeyVersions};
use super::selection::Selection;
use super::value_file::ValueFile;
use crate::read_error::{Obstacle, ReadError};
use crate::scratch::Scratch;
use crate::users::BCRYPT_COST;

pub struct PastState {
    pub state: PrimaryState,
    pub membership: Membership,
    /// A base of that version may have the leases of a later index.
    pub is_of_etcd_3_4: bool,
    /// The base has more revisions than entries, as only a restored cluster does.
    pub(super) began_with_snapshot: bool,
    /// `None` if only the digests in `state` are kept.
    pub(super) values: Option<ValueFile>,
    pub(super) pinned: Option<Pinned>,
    /// Whether `state` lists the keys that the last change has removed.
    pub(super) lists_removed_keys: bool,
    pub(super) scratch: Scratch,
}

/// The versions whose values stay readable after their keys have changed.
pub(super) struct Pinned {
    selection: Selection,
    last: Revision,
}

impl PastState {
    /// The inner error is for an entry whose effect is unknown. The state is then unchanged.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
    ) -> Result<Result<Change, ResolveError>, ReadError> {
        self.begin_change()?;
        let mut values = Values::default();
        let change = loop {
            match self.state.resolve_with(entry, &values) {
                Ok(Resolution::Done(resolved)) => break resolved.change,
                Ok(Resolution::NeedsValues(_)) if self.values.is_none() => {
                    return Err(ReadError::new(
                        Obstacle::NeedsValues,
                        fatal![Cause::Failed, "an entry compares values by order"],
                    ));
                }
                Ok(Resolution::NeedsValues(keys)) => {
                    for key in keys {
                        let value =
                            self.state.key(&key).map(|meta| self.value(meta)).transpose()?;
                        values.insert(key, value);
                    }
                }
                Err(error) => return Ok(Err(error)),
            }
        };
        self.keep_values(&change)?;
        self.follow_members(entry);
        Ok(Ok(change))
    }

    /// Applies the effect of a watch's events.
    pub(super) fn apply_revision(
        &mut self,
        revision: Revision,
        change: &Change,
    ) -> Result<(), Fatal> {
        self.begin_change()?;
        self.state.apply(change);
        self.index_by_revision(revision);
        self.keep_values(change)
    }

    /// Makes values readable that are at these places in the file of this state.
    pub(super) fn locate_values(&mut self, places: impl Iterator<Item = (Digest, ValueAt)>) {
        if let Some(file) = &mut self.values {
            places.for_each(|(digest, place)| file.locate(digest, place));
        }
    }

    pub(super) fn forget_values(&mut self) {
        self.values.iter_mut().for_each(ValueFile::forget_all);
    }

    /// Sets the position as the timeline of a watch counts it.
    pub(super) fn index_by_revision(&mut self, revision: Revision) {
        self.state.restore_position(Position {
            index: RaftIndex(revision.0.unsigned_abs()),
            revision,
            ..self.state.position()
        });
    }

    /// The values that the last change has replaced stay readable until this call.
    fn begin_change(&mut self) -> Result<(), Fatal> {
        if self.lists_removed_keys {
            self.state.list_removed_keys();
        }
        let live = self.state.keys().map(|(_, meta)| meta.digest);
        let discarded = self.values.as_mut().map(|file| file.discard_unused(live));
        discarded.unwrap_or(Ok(())).map_err(|error| self.scratch.failed(&error))
    }

    fn keep_values(&mut self, change: &Change) -> Result<(), Fatal> {
        let Some(file) = &mut self.values else {
            return Ok(());
        };
        for row in change.puts.values() {
            if let Some(Value::Given(value)) = &row.value {
                file.insert(row.meta.digest, value).map_err(|error| self.scratch.failed(&error))?;
            }
        }
        self.pin_new_values(change);
        Ok(())
    }

    fn pin_new_values(&mut self, change: &Change) {
        let revision = self.state.position().revision;
        let pinned = self.pinned.as_ref().filter(|pinned| revision <= pinned.last);
        let Some((file, pinned)) = self.values.as_mut().zip(pinned) else {
            return;
        };
        for (key, row) in &change.puts {
            if pinned.selection.may_contain(key) {
                file.pin(row.meta.digest);
            }
        }
    }

    /// Keeps every value readable that a selected key has from now on, up to revision `last`.
    pub(super) fn pin_values(&mut self, selection: &Selection, last: Revision) {
        if let Some(file) = &mut self.values {
            let selected = self.state.keys().filter(|(key, _)| selection.may_contain(key));
            selected.for_each(|(_, meta)| file.pin(meta.digest));
        }
        let selection = selection.clone();
        self.pinned = Some(Pinned { selection, last });
    }

    pub(super) fn keep_only_pinned_values(&mut self) -> Result<(), Fatal> {
        let kept = self.values.as_mut().map(ValueFile::keep_only_pinned);
        kept.unwrap_or(Ok(())).map_err(|error| self.scratch.failed(&error))
    }

    pub(super) fn copy_pinned_values(&mut self, later: &Self) -> Result<(), Fatal> {
        let files = self.values.as_mut().zip(later.values.as_ref());
        let copied = files.map(|(own, later)| own.copy_pinned(later));
        copied.unwrap_or(Ok(())).map_err(|error| self.scratch.failed(&error))
    }

    /// The members serve only for the printed commands, so they never stop a restore.
    fn follow_members(&mut self, entry: &Entry) {
        if let Op::ConfChange(change) = &entry.op
            && let Err(error) = self.membership.apply(entry.index, change)
        {
            tracing::warn!("the archived members may be outdated: {error}");
        }
        if let Some((id, name)) = entry.op.started_member().zip(entry.op.started_member_name()) {
            self.membership.set_name(id, name);
        }
    }

    pub fn value(&self, key: &KeyMeta) -> Result<Bytes, Fatal> {
        self.read_value(key.digest).map_err(|error| self.scratch.failed(&error))
    }

    fn read_value(&self, digest: Digest) -> io::Result<Bytes> {
        self.file()?.read(digest, self.state.digest_key())
    }

    fn file(&self) -> io::Result<&ValueFile> {
        self.values.as_ref().ok_or_else(|| io::Error::other("the values were not kept"))
    }

    /// Reads a current version, a pinned one, or one that the last change has replaced.
    pub fn value_of(&self, version: &KeyVersion) -> Result<Bytes, Fatal> {
        self.read_value(version.digest).map_err(|error| self.scratch.failed(&error))
    }

    /// Each key with its value. Many times faster than [`Self::value`] for each.
    pub fn with_values<'a>(
        &'a self,
        keys: impl Iterator<Item = (&'a [u8], &'a KeyMeta)>,
    ) -> impl Iterator<Item = Result<(&'a [u8], &'a KeyMeta, Bytes), Fatal>> {
        self.read_values(keys).map(|read| read.map_err(|error| self.scratch.failed(&error)))
    }

    fn read_values<'a>(
        &'a self,
        mut keys: impl Iterator<Item = (&'a [u8], &'a KeyMeta)>,
    ) -> impl Iterator<Item = io::Result<(&'a [u8], &'a KeyMeta, Bytes)>> {
        let parts = std::iter::from_fn(move || {
            let mut taken = Vec::new();
            let digests =
                keys.by_ref().inspect(|key| taken.push(*key)).map(|(_, meta)| meta.digest);
            let values = self.file().and_then(|it| it.read_many(digests, self.state.digest_key()));
            let has_ended = values.as_ref().is_ok_and(Vec::is_empty);
            (!has_ended).then(|| values.map(|values| taken.into_iter().zip(values)))
        });
        parts.flatten_ok().map_ok(|((key, meta), value)| (key, meta, value))
    }

    pub fn versions(&self, selection: &Selection) -> Result<KeyVersions, Fatal> {
        let mut versions = Vec::new();
        let keys = self.state.keys().filter(|(key, _)| selection.may_contain(key));
        for read in self.with_values(keys) {
            let (key, meta, value) = read?;
            if selection.contains_with(key, &value) {
                let version = version_of(key, meta, &value, selection);
                versions.push((Bytes::copy_from_slice(key), version));
            }
        }
        Ok(KeyVersions::from_iter(versions))
    }

    /// The keys of [`Self::versions`]. Reads only the values that decide the selection.
    pub fn selected(&self, selection: &Selection) -> Result<Vec<(&[u8], &KeyMeta)>, Fatal> {
        let mut selected = Vec::new();
        for (key, meta) in self.state.keys().filter(|(key, _)| selection.may_contain(key)) {
            if selection.contains(key) || selection.contains_with(key, &self.value(meta)?) {
                selected.push((key, meta));
            }
        }
        Ok(selected)
    }

    /// Writes a database without members or alarms. etcd starts from it at `revision`, and treats
    /// all earlier revisions as compacted.
    pub fn write_database<W: Write + Seek>(&self, revision: Revision, out: W) -> io::Result<W> {
        let keys = self.state.keys().sorted_by_key(|(_, meta)| meta.modified);
        let records = self.read_values(keys).map_ok(|(key, meta, value)| {
            let record = storagepb::KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision: meta.created.0,
                mod_revision: meta.modified.0,
                version: meta.version,
                value,
                lease: meta.lease.0,
            };
            (meta.modified, record.encode_to_vec())
        });
        let ttls: BTreeMap<_, _> = self.state.leases().map(|(id, it)| (id, it.ttl())).collect();
        let auth = with_hashes(self.state.auth())?;
        snapshot::write_compacted(revision, records, &ttls, Some(&auth), out)
    }
}

pub fn version_of(key: &[u8], meta: &KeyMeta, value: &[u8], selection: &Selection) -> KeyVersion {
    KeyVersion {
        created: meta.created,
        modified: meta.modified,
        lease: meta.lease,
        digest: meta.digest,
        mark: DeletionMark::of(value),
        is_kubernetes: may_be_object(value),
        category: if selection.names(key) { Category::Data } else { Category::of(key, value) },
        value_bytes: value.len(),
    }
}

/// Hashes etcd 3.4's plaintext passwords: the empty one, and those in archives of up to 0.7.0.
fn with_hashes(auth: &AuthState) -> io::Result<AuthState> {
    let mut hashed = auth.clone();
    for (name, user) in auth.users() {
        if let Password::Clear(clear) = &user.password {
            let hash = bcrypt::hash(clear.expose(), BCRYPT_COST).map_err(io::Error::other)?;
            let mut user = user.clone();
            user.password = Password::Hash(Secret::new(Bytes::from(hash)));
            hashed.insert_user(name.clone(), user);
        }
    }
    Ok(hashed)
}
