//! The check of `attach` that the archive can be written. IO.

use super::checklist::Checklist;
use crate::config::Config;
use crate::etcd::plural::pluralize;

pub(super) async fn check(config: &Config, report: &mut Checklist<'_>) {
    let Some(archive) = &config.archive else {
        return;
    };
    match archive.store.check_access().await {
        Ok(catalog) => {
            let (url, bases) = (
                &archive.store.location,
                pluralize(catalog.bases.len(), "base"),
            );
            report.ok("archive", format!("{url} is writable, and has {bases}"));
        }
        Err(error) => report.error("archive", error, None),
    }
}
