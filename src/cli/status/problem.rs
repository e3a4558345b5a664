//! Decides whether a standby that is in sync still makes `status` fail. Pure.

use etcd_syncer_base::text::Message;
use etcd_syncer_status::Page;

use super::instance_text::{stray_writes, warnings};

/// The reason to fail although the stream is in sync: clients use the wrong cluster, or the primary
/// lacks the data that the archive has. With `is_strict`, any warning that needs action counts.
pub(super) fn of(page: &Page, is_strict: bool) -> Option<Message> {
    wrong_route(page)
        .or_else(|| stray_writes(page))
        .or_else(|| page.archive.as_ref()?.warning.clone())
        .or_else(|| warnings(page).into_iter().next().filter(|_| is_strict))
}

/// The warning that applications reach another cluster than the primary.
pub(super) fn wrong_route(page: &Page) -> Option<Message> {
    let route = page.application_endpoint.as_ref();
    route.filter(|route| route.leads_to == "wrong_cluster")?.warning.clone()
}
