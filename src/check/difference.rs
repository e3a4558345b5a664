//! Compares pages of keys from the standby, the primary and the ledger, and collects the
//! differences for the report of `check`. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::resolve::KeyMeta;
use etcd_syncer_replica::keys::key_diff::{self, ExpectedKey, KeyMismatch};
use etcd_syncer_replica::standby::KeyValue;
use itertools::merge_join_by;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Only the primary has the key.
    Missing,
    /// Only the standby has the key.
    Extra,
    Value,
    /// The key is attached to a lease in the standby, and would be deleted when that lease expires.
    Leased,
    /// The ledger has a different revision, version or lease for the key than the primary, so
    /// entries that were evaluated against the ledger may have had the wrong effect too.
    Ledger,
}

/// The maximum number of example keys for each kind of difference.
const EXAMPLES_MAX: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Differences(pub BTreeMap<Kind, DifferenceGroup>);

/// The differences of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct DifferenceGroup {
    pub count: u64,
    /// Keys under their names in the standby, without values.
    pub examples: Vec<String>,
}

/// A key of the primary, under its name in the standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PrimaryKey {
    pub(super) name: Bytes,
    /// Empty for a keys-only request.
    pub(super) value: Bytes,
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) version: i64,
    /// `None` for a keys-only request, because etcd 3.7 omits the lease in that response.
    pub(super) lease: Option<LeaseId>,
}

impl PrimaryKey {
    fn matches_meta(&self, meta: &KeyMeta) -> bool {
        self.lease.is_none_or(|lease| lease == meta.lease)
            && self.created == meta.created
            && self.modified == meta.modified
            && self.version == meta.version
    }
}

impl Differences {
    /// Compares keys and values. Both slices must be sorted by key.
    pub(super) fn compare(&mut self, primary: &[PrimaryKey], standby: &[KeyValue]) {
        for pair in merge_join_by(primary, standby, |row, stored| row.name.cmp(&stored.key)) {
            match pair.left_and_right() {
                (Some(row), None) => self.note(Kind::Missing, &row.name),
                (Some(row), Some(stored)) if row.value != stored.value => {
                    self.note(Kind::Value, &row.name);
                }
                (Some(row), Some(stored)) if stored.lease != LeaseId(0) => {
                    self.note(Kind::Leased, &row.name);
                }
                (None, Some(stored)) => self.note(Kind::Extra, &stored.key),
                (Some(_), Some(_)) | (None, None) => {}
            }
        }
    }

    /// Adds the differences between the standby and the ledger.
    pub(super) fn add(&mut self, differences: &[key_diff::Difference]) {
        for difference in differences {
            let kind = match (&difference.expected, &difference.found) {
                (None, _) => Kind::Extra,
                (Some(_), KeyMismatch::Nothing) => Kind::Missing,
                (Some(_), KeyMismatch::OtherValue) => Kind::Value,
                (Some(_), KeyMismatch::Leased(_)) => Kind::Leased,
            };
            self.note(kind, &difference.name);
        }
    }

    /// Compares the ledger's keys with the primary's at the same revision. Both slices must be
    /// sorted by key.
    pub(super) fn compare_ledger(&mut self, known: &[ExpectedKey], primary: &[PrimaryKey]) {
        for pair in merge_join_by(known, primary, |known, row| known.name.cmp(&row.name)) {
            match pair.left_and_right() {
                (Some(known), Some(row)) if row.matches_meta(&known.meta) => {}
                (Some(known), _) => self.note(Kind::Ledger, &known.name),
                (None, Some(row)) => self.note(Kind::Ledger, &row.name),
                (None, None) => {}
            }
        }
    }

    pub(crate) fn note(&mut self, kind: Kind, key: &Bytes) {
        let found = self.0.entry(kind).or_default();
        found.count += 1;
        if found.examples.len() < EXAMPLES_MAX {
            found.examples.push(key.escaped());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if the stream's writer can repair some of the differences.
    pub fn are_repairable(&self) -> bool {
        self.0.keys().any(|kind| *kind != Kind::Ledger)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::pipeline::resolve::{Digest, DigestKey};

    use super::*;

    fn row(name: &'static str, value: &'static str) -> PrimaryKey {
        PrimaryKey {
            name: name.into(),
            value: value.into(),
            created: Revision(2),
            modified: Revision(3),
            version: 2,
            lease: Some(LeaseId(0)),
        }
    }

    fn stored(key: &'static str, value: &'static str, lease: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            created: Revision(0),
            lease: LeaseId(lease),
        }
    }

    fn found(differences: &Differences) -> Vec<(Kind, u64, Vec<String>)> {
        let groups = differences.0.iter();
        groups.map(|(kind, group)| (*kind, group.count, group.examples.clone())).collect()
    }

    #[test]
    fn each_kind_of_difference_is_detected() {
        let primary = ["a", "b", "d", "e", "g"].map(|name| row(name, "1"));
        let same = ["a", "b", "d", "e", "g"].map(|key| stored(key, "1", 0));
        let mut differences = Differences::default();
        differences.compare(&primary, &same);
        assert!(differences.is_empty());
        let standby = [
            stored("b", "1", 0),
            stored("c", "1", 0),
            stored("d", "2", 7),
            stored("f", "1", 0),
            stored("g", "1", 7),
        ];
        differences.compare(&primary, &standby);
        let list = |keys: &[&str]| keys.iter().map(ToString::to_string).collect::<Vec<_>>();
        let expected = [
            (Kind::Missing, 2, list(&["a", "e"])),
            (Kind::Extra, 2, list(&["c", "f"])),
            (Kind::Value, 1, list(&["d"])),
            (Kind::Leased, 1, list(&["g"])),
        ];
        assert_eq!(found(&differences), expected);
        assert!(differences.are_repairable());
    }

    #[test]
    fn ledger_differences_are_reported_and_not_repairable() {
        let digest: Digest = DigestKey::new(&[0; 32]).digest(b"");
        let meta = KeyMeta {
            created: Revision(2),
            modified: Revision(3),
            version: 2,
            lease: LeaseId(0),
            digest,
        };
        let known =
            |name: &'static str, meta| ExpectedKey { name: name.into(), key: name.into(), meta };
        let older = KeyMeta { modified: Revision(2), ..meta };
        let ledger = [known("a", meta), known("b", older), known("c", meta)];
        let mut differences = Differences::default();
        differences.compare_ledger(&ledger, &[row("a", ""), row("b", ""), row("d", "")]);
        let examples = ["b", "c", "d"].map(ToOwned::to_owned).to_vec();
        assert_eq!(found(&differences), [(Kind::Ledger, 3, examples)]);
        assert!(!differences.are_repairable());
    }
}
