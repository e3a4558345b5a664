//! The rows of the metrics table that describe the old primary after a promotion. Pure.

use super::row::Samples::{Computed, Path, Series};
use super::row::{Family, metric, sample};
use crate::page::promotion::PromotionPage;
use crate::page::state::State;
use crate::page::writability::Writability;

pub(super) const FAMILIES: &[Family] = &[
    metric(
        "split_brain",
        "1 while the old primary accepts writes after a promotion.",
        Computed(|page| f64::from(page.verdict.state == State::SplitBrain)),
    ),
    metric(
        "old_primary_unverifiable",
        "1 while a server runs at the old primary's endpoints, and cannot be checked.",
        Computed(|page| {
            let found = page.promotion.as_ref().map(|promotion| promotion.writability);
            f64::from(found == Some(Writability::UNVERIFIABLE))
        }),
    ),
    metric(
        "guard_interrupted",
        "1 while an error keeps the instance from guarding the old primary.",
        Computed(|page| f64::from(page.promotion.iter().any(PromotionPage::is_interrupted))),
    ),
    metric(
        "old_primary_freezes_total",
        "Times that the old primary accepted writes after a promotion and was frozen.",
        Path("/promotion/freezes"),
    ),
    metric(
        "leases_left_behind",
        "Leases that clients still renew on the old primary.",
        Path("/promotion/leases_left_behind"),
    ),
    metric(
        "old_primary_rejected_writes",
        "Writes of clients that the frozen old primary has rejected in the last 15 s.",
        Path("/promotion/rejected_writes"),
    ),
    metric(
        "application_endpoint_info",
        "1 for the cluster that --application-endpoint leads to: primary, wrong_cluster, nowhere \
         or unknown.",
        Series(&["leads_to", "site"], |page| {
            let found = page.application_endpoint.iter().map(|endpoint| {
                let site = endpoint.cluster.as_deref().unwrap_or_default();
                sample(vec![&*endpoint.leads_to, site], 1.0)
            });
            found.collect()
        }),
    ),
    metric(
        "site_info",
        "1 for each named site, with its role and its state.",
        Series(&["site", "role", "state"], |page| {
            page.sites
                .iter()
                .map(|site| sample(vec![&*site.name, &*site.role, &*site.state], 1.0))
                .collect()
        }),
    ),
];
