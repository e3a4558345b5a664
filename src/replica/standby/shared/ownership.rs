//! The ownership rule for shared keys: a stream changes a key only if it is absent, or if the
//! stream wrote it last. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::{Put, Write};
use etcd_syncer_model::pipeline::reserved::{self, is_reserved};
use etcd_syncer_model::pipeline::resolve::Value;

use crate::standby::request::Conditional;

/// The key prefix of one stream's private copies.
#[derive(Clone, Debug)]
pub struct Copies(Bytes);

impl Copies {
    pub fn of(stream: &str) -> Self {
        Self(reserved::copies(stream).start().clone())
    }

    pub(super) fn key(&self, key: &[u8]) -> Bytes {
        [&self.0, key].concat().into()
    }

    /// The range that contains the copies of `range`. A reserved range maps to itself.
    pub fn range(&self, range: &KeyRange) -> KeyRange {
        if is_reserved(range.start()) {
            return range.clone();
        }
        let start = self.key(range.start());
        let end = match range.end() {
            Some(end) => self.key(end),
            None => KeyRange::prefix(&self.0).request_end(),
        };
        KeyRange::between(start.clone(), end).unwrap_or_else(|| KeyRange::single(&start))
    }

    /// The public name of a key that was read from [`Self::range`] of `range`.
    pub fn original(&self, range: &KeyRange, key: Bytes) -> Bytes {
        match key.strip_prefix(self.0.as_ref()) {
            Some(rest) if !is_reserved(range.start()) => key.slice_ref(rest),
            Some(_) | None => key,
        }
    }

    /// Redirects a write to the copies, which need no condition.
    pub(super) fn write(&self, write: &Write) -> Conditional {
        let write = match write {
            Write::Put(put) if is_reserved(&put.key) => write.clone(),
            Write::Put(put) => Write::Put(Put { key: self.key(&put.key), ..put.clone() }),
            Write::Delete(range) => Write::Delete(self.range(range)),
        };
        Conditional { write, modified: None }
    }
}

/// The state of a key. `value` and `lease` are valid only if values were read.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyState {
    pub modified: i64,
    pub value: Bytes,
    pub lease: LeaseId,
}

/// A public key and a stream's copy of it, read at the same revision.
#[derive(Clone, Default)]
pub struct KeyAndCopy {
    pub public: Option<KeyState>,
    pub copy: Option<KeyState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    Absent,
    /// The stream wrote the key last.
    Owned,
    /// Another writer deleted the key, and the stream must restore it.
    Deleted,
    /// The stream has a copy, but another writer wrote the public key.
    Shadowed,
    /// The key belongs to another writer, and the stream has no copy.
    Foreign,
}

/// Who is responsible for eventually deleting a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Unknown,
    Lease,
    RunningStream,
    /// A stream that has no instance, or no longer has the key in its scope.
    StoppedStream(String),
}

impl Owner {
    pub fn is_stream(&self) -> bool {
        matches!(self, Self::RunningStream | Self::StoppedStream(_))
    }
}

/// Exceptions to the ownership rule: which keys of other writers a put takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    Never,
    /// For the initial copy: keys without an owner that have the right value and were last written
    /// before this revision.
    SameValue {
        before: i64,
    },
    /// After a move or a decision: keys without an owner that were last written at this revision
    /// or earlier.
    Unchanged {
        until: i64,
    },
    /// At an operator's request: keys without an owner, and keys of stopped streams.
    Orphans,
    /// At an operator's request: only keys of stopped streams.
    FromStoppedStreams,
    /// For a promotion: keys of other streams, which could otherwise delete keys that clients of
    /// the promoted stream use.
    FromStreams,
}

impl Adoption {
    pub(super) fn allows(self, put: &Put, pair: &KeyAndCopy, owner: &Owner) -> bool {
        match self {
            Self::Never => false,
            Self::SameValue { before } => {
                *owner == Owner::Unknown
                    && pair.public.as_ref().is_some_and(|key| {
                        key.modified < before && put.value == Value::Given(key.value.clone())
                    })
            }
            Self::Unchanged { until } => {
                *owner == Owner::Unknown
                    && pair.public.as_ref().is_some_and(|key| key.modified <= until)
            }
            Self::Orphans => matches!(owner, Owner::Unknown | Owner::StoppedStream(_)),
            Self::FromStoppedStreams => matches!(owner, Owner::StoppedStream(_)),
            Self::FromStreams => owner.is_stream(),
        }
    }
}

impl KeyAndCopy {
    pub fn ownership(&self) -> Ownership {
        match (&self.public, &self.copy) {
            (None, None) => Ownership::Absent,
            (Some(public), Some(copy)) if public.modified == copy.modified => Ownership::Owned,
            (None, Some(_)) => Ownership::Deleted,
            (Some(_), Some(_)) => Ownership::Shadowed,
            (Some(_), None) => Ownership::Foreign,
        }
    }

    /// The put of the public key, if the ownership rule or an adoption allows it.
    pub(super) fn put(&self, put: &Put, is_adopted: bool) -> Option<Conditional> {
        let value = match (self.ownership(), &put.value) {
            (Ownership::Shadowed | Ownership::Foreign, _) if !is_adopted => return None,
            (Ownership::Owned, _) | (_, Value::Given(_)) => put.value.clone(),
            (_, Value::Kept) => Value::Given(self.copy.as_ref()?.value.clone()),
        };
        let modified = self.public.as_ref().map_or(0, |public| public.modified);
        let put = Put { value, ..put.clone() };
        Some(Conditional { write: Write::Put(put), modified: Some(modified) })
    }

    pub(super) fn delete(&self, key: &Bytes) -> Option<Conditional> {
        let ours = self.public.as_ref().filter(|_| self.ownership() == Ownership::Owned)?;
        Some(Conditional {
            write: Write::Delete(KeyRange::single(key)),
            modified: Some(ours.modified),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absent_or_owned_keys_are_written_and_only_if_unchanged() {
        let version = |modified| {
            (modified > 0).then_some(KeyState { modified, value: Bytes::new(), lease: LeaseId(0) })
        };
        let put = Put { key: "k".into(), value: Value::Given("v".into()), lease: LeaseId(0) };
        for (public, copy) in (0..3).flat_map(|public| (0..3).map(move |copy| (public, copy))) {
            let pair = KeyAndCopy { public: version(public), copy: version(copy) };
            let condition = |op: Option<Conditional>| op.map(|op| op.modified.unwrap());
            let is_ours = public > 0 && public == copy;
            assert_eq!(
                condition(pair.put(&put, false)),
                (is_ours || public == 0).then_some(public)
            );
            assert_eq!(condition(pair.put(&put, true)), Some(public));
            assert_eq!(condition(pair.delete(&put.key)), is_ours.then_some(public));
        }
    }

    #[test]
    fn initial_copy_adopts_no_key_written_after_it_started() {
        let value = Bytes::from("v");
        let lease = LeaseId(0);
        let put = Put { key: "k".into(), value: Value::Given(value.clone()), lease };
        let pair = KeyAndCopy { public: Some(KeyState { modified: 5, value, lease }), copy: None };
        let takes = |before| Adoption::SameValue { before }.allows(&put, &pair, &Owner::Unknown);
        assert_eq!([4, 6].map(takes), [false, true]);
    }

    #[test]
    fn unbounded_range_maps_to_the_copies_only() {
        let copies = Copies::of("a");
        let open = KeyRange::from(Bytes::from("k"));
        let range = copies.range(&open);
        assert!(range.contains(&copies.key(b"\xff")) && !range.contains(&copies.key(b"j")));
        assert!(!range.overlaps(&reserved::ledger("a")));
        assert_eq!(copies.original(&open, copies.key(b"z")), "z");
        assert_eq!(copies.range(&reserved::ledger("a")), reserved::ledger("a"));
    }
}
