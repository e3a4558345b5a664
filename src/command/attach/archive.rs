//! The checks of `attach` that the archive can be written, and belongs to this primary. IO.

use super::checklist::Checklist;
use crate::archive::{Catalog, Head};
use crate::client::Cluster;
use crate::config::Config;
use crate::etcd::plural::pluralize;

pub(super) async fn check(config: &Config, primary: Option<&Cluster>, report: &mut Checklist<'_>) {
    let Some(archive) = &config.archive else {
        return;
    };
    let catalog = match archive.store.check_access().await {
        Ok(catalog) => catalog,
        Err(error) => return report.error("archive", error, None),
    };
    let url = &archive.store.location;
    let bases = pluralize(catalog.bases.len(), "base");
    report.ok("archive", format!("{url} is writable, and has {bases}"));
    if let Some(primary) = primary {
        check_history(&catalog, primary, report).await;
    }
}

/// Warns of a timeline that the primary may not continue. This check uses only the archive's
/// listing; the instance later compares the keys.
async fn check_history(catalog: &Catalog, primary: &Cluster, report: &mut Checklist<'_>) {
    let ranges = catalog.ranges();
    for end in catalog.ends(&ranges) {
        let head = match Head::read(primary).await {
            Ok(head) => head,
            Err(error) => return report.warning("archive", error, None),
        };
        let timeline = end.timeline();
        // A restore raises the revision above the archive's, and above the number of entries.
        let is_restored = head.revision.0 > end.revision_bound().0.max(head.index.0.cast_signed());
        let is_as_far = if timeline.is_watch() {
            head.revision >= end.revision_bound()
        } else {
            head.index >= end.last
        };
        let continues = is_restored || head.cluster == timeline.cluster && is_as_far;
        if !continues {
            let found = format!(
                "the archive has timeline {timeline} until {}, which this primary may not continue",
                end.until
            );
            let remedy = "if the primary has lost its data, restore it or fail over first; if the \
                          timeline is another cluster's, specify another --archive or --stream";
            report.warning("archive", found, Some(remedy.into()));
        }
    }
}
