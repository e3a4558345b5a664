//! Groups the deletions of a history, to find the revision before an accident. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::archive::read::KeyChanges;
use crate::archive::{Timeline, Timestamp};
use crate::etcd::ids::Revision;

/// Deletions with shorter pauses count as one.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Kubernetes marks a namespace as terminating five seconds before it deletes the content. With
/// that mark, a restored namespace would be deleted again.
const NAMESPACES: &[u8] = b"/registry/namespaces/";
const MARKED_WITHIN: Duration = Duration::from_secs(30);
const SUGGESTIONS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub timeline: Timeline,
    /// The last revision that has all the keys.
    pub before: Revision,
    pub from: Timestamp,
    until: Timestamp,
    pub keys: usize,
    /// How many of the keys have not been created again.
    pub missing: usize,
}

#[derive(Debug, Default)]
pub struct Deletions {
    groups: Vec<Deletion>,
    /// The last update of each namespace since the last deletion.
    marks: BTreeMap<Bytes, (Timeline, Timestamp, Revision)>,
    /// The group of each key that has not been created again.
    missing: BTreeMap<Bytes, usize>,
}

impl Deletions {
    pub fn note(&mut self, changes: &KeyChanges) {
        let KeyChanges {
            timeline,
            time,
            revision,
            ..
        } = *changes;
        let marked = changes
            .updated
            .iter()
            .filter(|it| it.starts_with(NAMESPACES));
        self.marks
            .extend(marked.map(|it| (it.clone(), (timeline, time, revision))));
        for key in &changes.created {
            if let Some(group) = self.missing.remove(key) {
                self.groups[group].missing -= 1;
            }
        }
        let keys = changes.deleted.len();
        if keys == 0 || changes.is_lease_end {
            return;
        }
        let marks = std::mem::take(&mut self.marks).into_values();
        let marks = marks.filter(|it| it.0 == timeline && time.since(it.1) < MARKED_WITHIN);
        match self.groups.last_mut() {
            Some(last) if last.timeline == timeline && time.since(last.until) < PAUSE_MAX => {
                last.until = time;
                last.keys += keys;
                last.missing += keys;
            }
            _ => {
                let before = Revision(marks.map(|it| it.2).min().unwrap_or(revision).0 - 1);
                self.groups.push(Deletion {
                    timeline,
                    before,
                    from: time,
                    until: time,
                    keys,
                    missing: keys,
                });
            }
        }
        let group = self.groups.len() - 1;
        self.missing
            .extend(changes.deleted.iter().map(|it| (it.clone(), group)));
    }

    /// The last deletion and the largest earlier ones whose keys are still missing, oldest first.
    /// The last one is included in any case: an application may have created its keys again with
    /// other values.
    #[must_use]
    pub fn most_likely(mut self) -> Vec<Deletion> {
        let last = self.groups.pop();
        self.groups.retain(|it| it.missing > 0);
        self.groups
            .sort_by_key(|it| std::cmp::Reverse((it.missing, it.from)));
        self.groups.truncate(SUGGESTIONS_MAX - 1);
        self.groups.sort_by_key(|it| it.from);
        self.groups.into_iter().chain(last).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The revision before each suggested deletion, and its missing keys. Revisions are a second
    /// apart.
    fn suggested(history: &[(u64, &str, &'static str)]) -> Vec<(i64, usize)> {
        let mut deletions = Deletions::default();
        for (second, action, key) in history {
            let keys = |is_wanted: bool| Vec::from_iter(is_wanted.then(|| Bytes::from(*key)));
            deletions.note(&KeyChanges {
                timeline: Timeline::parse("1-1").unwrap(),
                revision: Revision(second.cast_signed()),
                time: Timestamp(second * 1000),
                is_late: false,
                user: String::new(),
                is_lease_end: *action == "expire",
                created: keys(*action == "create"),
                updated: keys(*action == "put"),
                deleted: keys(matches!(*action, "del" | "expire")),
            });
        }
        deletions
            .most_likely()
            .iter()
            .map(|it| (it.before.0, it.missing))
            .collect()
    }

    #[test]
    fn close_deletions_are_one_and_an_expiry_is_none() {
        let history = [
            (5, "put", "a"),
            (6, "del", "a"),
            (9, "del", "b"),
            (15, "expire", "c"),
            (20, "del", "d"),
        ];
        assert_eq!(suggested(&history), [(5, 2), (19, 1)]);
    }

    #[test]
    fn an_earlier_deletion_is_suggested_only_while_a_key_is_missing() {
        let history = [
            (5, "del", "a"),
            (6, "del", "b"),
            (20, "del", "c"),
            (21, "create", "a"),
            (22, "create", "c"),
            (40, "del", "c"),
            (41, "create", "c"),
        ];
        assert_eq!(suggested(&history), [(4, 1), (39, 0)]);
    }

    #[test]
    fn a_namespace_goes_back_to_before_its_mark() {
        let namespace = "/registry/namespaces/shop";
        let history = [
            (2, "put", namespace),
            (4, "put", namespace),
            (9, "del", "/registry/pods/shop/a"),
            (10, "put", namespace),
            (11, "del", namespace),
        ];
        assert_eq!(suggested(&history), [(3, 2)]);
        assert_eq!(
            suggested(&[(2, "put", namespace), (90, "del", "a")]),
            [(89, 1)]
        );
    }
}
