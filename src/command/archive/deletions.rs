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
}

#[derive(Debug, Default)]
pub struct Deletions {
    groups: Vec<Deletion>,
    /// The last update of each namespace since the last deletion.
    marks: BTreeMap<Bytes, (Timeline, Timestamp, Revision)>,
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
        let keys = changes.deleted.len();
        if keys == 0 || changes.is_lease_end {
            return;
        }
        let marks = std::mem::take(&mut self.marks).into_values();
        let marks = marks.filter(|it| it.0 == timeline && time.since(it.1) < MARKED_WITHIN);
        match self.groups.last_mut() {
            Some(last) if last.timeline == timeline && time.since(last.until) < PAUSE_MAX => {
                (last.until, last.keys) = (time, last.keys + keys);
            }
            _ => {
                let before = Revision(marks.map(|it| it.2).min().unwrap_or(revision).0 - 1);
                self.groups.push(Deletion {
                    timeline,
                    before,
                    from: time,
                    until: time,
                    keys,
                });
            }
        }
    }

    /// The largest earlier deletions and the last one, oldest first.
    #[must_use]
    pub fn most_likely(mut self) -> Vec<Deletion> {
        let last = self.groups.pop();
        self.groups
            .sort_by_key(|it| std::cmp::Reverse((it.keys, it.from)));
        self.groups.truncate(SUGGESTIONS_MAX - 1);
        self.groups.sort_by_key(|it| it.from);
        self.groups.into_iter().chain(last).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The revision before each suggested deletion, and its size. Revisions are a second apart.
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
                created: Vec::new(),
                updated: keys(*action == "put"),
                deleted: keys(*action != "put"),
            });
        }
        deletions
            .most_likely()
            .iter()
            .map(|it| (it.before.0, it.keys))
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
