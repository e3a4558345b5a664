//! The rule for every opening, in both simulations: the cluster opens above the revisions that
//! clients have seen, and no key has a mod revision that could mislead them.

use etcd_client::proto::PbKeyValue;
use etcd_syncer_fakes::fake_etcd::store::Store;

/// The cluster that the clients leave.
pub(crate) struct Outgoing<'a> {
    pub(crate) store: &'a Store,
    /// The highest revision that clients have seen.
    pub(crate) seen: i64,
    /// The last revision that the opened cluster has replicated. `None` if it is no copy.
    pub(crate) replicated: Option<i64>,
}

impl Outgoing<'_> {
    /// How a cluster that opens at `revision` with these keys breaks the rule.
    pub(crate) fn breaches<'k>(
        &self,
        revision: i64,
        keys: impl IntoIterator<Item = &'k PbKeyValue>,
    ) -> Vec<String> {
        let seen = self.seen;
        let is_below = revision <= seen;
        let below = is_below.then(|| format!("opened at {revision}, but clients have seen {seen}"));
        below.into_iter().chain(keys.into_iter().filter_map(|key| self.breach_by(key))).collect()
    }

    fn breach_by(&self, key: &PbKeyValue) -> Option<String> {
        let modified = key.mod_revision;
        let changes = self.store.changes.iter();
        let mut puts = changes
            .filter(|put| put.key == key.key && put.version > 0 && put.mod_revision <= self.seen);
        let is_other_value =
            |put: &PbKeyValue| put.mod_revision == modified && put.value != key.value;
        let is_ambiguous = puts.clone().any(is_other_value);
        let breach = match self.replicated {
            _ if is_ambiguous => "the mod revision of another value",
            Some(last) if last < modified && modified <= self.seen => {
                "the mod revision of a lost write"
            }
            // The value identifies the write, also if the copy was made from an earlier history.
            Some(last) => {
                let original = puts.rfind(|put| put.mod_revision <= last && put.value == key.value);
                (modified < original?.mod_revision).then_some("a lower mod revision")?
            }
            None => return None,
        };
        Some(format!("a key has {breach}: {} at {modified}", String::from_utf8_lossy(&key.key)))
    }
}
