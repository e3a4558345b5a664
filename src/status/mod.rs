//! Serves the status of the process: routes for people, scrapers and probes, on a thread of their
//! own, so that they answer when everything else is stuck.
//!
//! | path | answer |
//! | --- | --- |
//! | `/` | a page for people, which asks for the next two |
//! | `/status` | everything, as JSON ([`Page`]) |
//! | `/history` | lag and pace of the last hour, as JSON |
//! | `/metrics` | the same figures for Prometheus |
//! | `/healthz` | 200 while the process runs |
//! | `/readyz` | 200 while it follows the primary, could take over, or is promoted; else 503 |
//! | `/insync` | 200 while it is proven that the standby follows the primary, else 503 and why |

mod announced;
mod board;
mod certificates;
mod events;
mod families;
mod family;
mod history;
mod keys;
mod leases;
mod log_kept;
mod look;
mod members;
mod metrics;
mod older;
mod pace;
mod page;
mod promotion;
#[cfg(test)]
mod released_tests;
mod risk;
mod routes;
mod snapshot;
mod source;
mod source_families;
mod stored;
mod sync;
mod users;
mod web;
mod zookeeper;

pub use board::{Board, Joined, Phase};
pub use events::{EventPage, Events};
pub use keys::{KeysPage, count_keys};
pub use log_kept::watch_log_kept;
pub use members::MemberPage;
pub use page::{CheckPage, HeadroomPage, LossPage, Page, RevisionPage};
pub use promotion::{LeaseLeftBehind, OldPrimaryState, PromotionPage};
pub use routes::serve;
pub use snapshot::SnapshotPage;
pub use source::{SourcePage, SourceRow, SourceView};
pub use stored::{StoredState, StoredStream, stored_streams, waiting_lease};
pub use sync::TOLD_AFTER;

#[cfg(test)]
pub(crate) use released_tests::released;
