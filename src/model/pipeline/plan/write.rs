//! Converts a change into operations on the standby and estimates their size. This is where the
//! scope filters and renames keys. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::range::KeyRange;

use crate::pipeline::resolve::{Change, Row, Value};
use crate::pipeline::scope::Scope;

/// One operation of a transaction. Keys have their standby names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Put(Put),
    Delete(KeyRange),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: Bytes,
    pub value: Value,
    pub lease: LeaseId,
}

impl Write {
    /// The key of a put, or the first key of a deleted range.
    pub fn first_key(&self) -> &Bytes {
        match self {
            Self::Put(put) => &put.key,
            Self::Delete(range) => range.start(),
        }
    }

    /// A put without a lease.
    pub fn put(key: Bytes, value: Bytes) -> Self {
        let value = Value::Given(value);
        let lease = LeaseId(0);
        Self::Put(Put { key, value, lease })
    }

    /// Attaches a key to `lease`, or detaches it for lease 0, and keeps its value.
    pub fn attach(key: Bytes, lease: LeaseId) -> Self {
        let value = Value::Kept;
        Self::Put(Put { key, value, lease })
    }
}

/// An upper bound for the size of a change in a request: its operations and its ledger record,
/// excluding users and alarms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub ops: usize,
    pub bytes: usize,
}

/// The allowance for the tags, lengths and numbers of one operation or ledger item.
const OVERHEAD_BYTES: usize = 40;

impl Size {
    pub(super) fn of_row(key: &Bytes, row: &Row, scope: &Scope) -> Self {
        let op = match (&row.value, scope.to_standby(key)) {
            (Some(Value::Given(value)), Some(name)) => Some(name.len() + value.len()),
            (Some(Value::Kept), Some(name)) => Some(name.len()),
            (None, _) | (_, None) => None,
        };
        Self::of_item(key.len(), op).scaled_for(scope)
    }

    pub(super) fn of_range(range: &KeyRange, scope: &Scope) -> Self {
        let bytes = |range: &KeyRange| range.start().len() + range.end().map_or(1, Bytes::len);
        Self::of_item(bytes(range), scope.ranges_to_standby(range).iter().map(bytes))
            .scaled_for(scope)
    }

    /// In a shared scope, each key is written together with a private copy and a compare.
    fn scaled_for(mut self, scope: &Scope) -> Self {
        if scope.is_shared() {
            self.bytes *= 3;
        }
        self
    }

    fn of_item(bytes: usize, ops: impl IntoIterator<Item = usize>) -> Self {
        let size = |ops, bytes| Self { ops, bytes: OVERHEAD_BYTES + bytes };
        let ops = ops.into_iter().map(|bytes| size(1, bytes));
        ops.fold(size(0, bytes), Self::and)
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self { ops: self.ops + other.ops, bytes: self.bytes + other.bytes }
    }
}

impl Change {
    /// The operations for the keys in scope, which may run in any order. Keys are written without
    /// their leases; the ledger records those.
    pub fn writes(&self, scope: &Scope) -> impl Iterator<Item = Write> {
        let deletes = self.deletes.iter().flat_map(|range| scope.ranges_to_standby(range));
        let puts = self.puts.iter().filter_map(|(key, row)| {
            Some(Write::Put(Put {
                key: scope.to_standby(key)?,
                value: row.value.clone()?,
                lease: LeaseId(0),
            }))
        });
        deletes.map(Write::Delete).chain(puts)
    }

    pub fn has_writes(&self, scope: &Scope) -> bool {
        self.writes(scope).next().is_some()
    }

    pub fn has_puts(&self, scope: &Scope) -> bool {
        self.puts.keys().any(|key| scope.contains(key))
    }

    pub fn size(&self, scope: &Scope) -> Size {
        let puts = self.puts.iter();
        let deletes = self.deletes.iter();
        let puts = puts.map(|(key, row)| Size::of_row(key, row, scope));
        let deletes = deletes.map(|range| Size::of_range(range, scope));
        let reputs = self.reputs.iter().map(|(_, key)| key.len());
        let others =
            reputs.chain(self.leases.keys().map(|_| 0)).map(|bytes| Size::of_item(bytes, None));
        puts.chain(deletes).chain(others).fold(Size::default(), Size::and)
    }
}
