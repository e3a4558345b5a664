//! The rows of the metrics table that describe the old primary after a promotion. Pure.

use super::row::Samples::{Computed, Path};
use super::row::{Family, metric};
use crate::status::promotion::OldPrimaryState;

pub(super) const FAMILIES: &[Family] = &[
    metric(
        "split_brain",
        "1 while the old primary accepts writes after a promotion.",
        Computed(|page| {
            let state = page.promotion.as_ref().map(|it| it.old_primary);
            f64::from(state == Some(OldPrimaryState::Writable))
        }),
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
];
