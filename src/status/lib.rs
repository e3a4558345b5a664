//! The HTTP status server, for operators, Prometheus and health probes. It runs on its own thread,
//! so that it responds even when replication is stuck. `facts` has what tasks publish, `health`
//! what follows from that, and `page` the sections of the status.
//!
//! ```text
//! tasks --> InstanceFacts --> Readings --> Health --> Page --> JSON, metrics, probes, web page
//!   +-----> Board ------------------------------------^
//! ```
//!
//! | path | response |
//! | --- | --- |
//! | `/` | a web page, which fetches the next two |
//! | `/status` | the full status, as JSON ([`Page`]) |
//! | `/history` | lag and write rate of the last hour, as JSON |
//! | `/metrics` | the figures of `/status` for Prometheus |
//! | `/healthz` | 200 while the process runs |
//! | `/readyz` | 200 while the instance replicates, could take over, or is promoted; else 503 |
//! | `/insync` | 200 while the standby is verified to be in sync; else 503 with the reason |

mod build_page;
mod chart_history;
mod facts;
mod health;
mod metrics;
mod page;
mod server;
mod web;

pub use facts::board::Board;
pub use facts::checks::{Checks, ClusterChecks, FormerPrimary, Others, Reach, Risk};
pub use facts::instance_facts::{InstanceFacts, Joined, Unwritten};
pub use facts::learner::{DiscardCounts, LearnerStatus};
pub use facts::poll_primary_flags::poll_log_retention;
pub use facts::poll_standby_space::poll_standby_space;
pub use facts::stored_streams::{StoredState, StoredStream, stored_streams, waiting_lease};
pub use facts::upstream::{FirstHop, Upstream};
pub use health::role_verdict::ReplacedSite;
pub use health::verdict::LEARNER_NOT_ADDED;
pub use health::{COMMIT_INDEX_KNOWN_AFTER, Health};
pub use page::application_endpoint::{Destination, Route};
pub use page::archive::{ArchivePage, ArchiveSetup};
pub use page::events::{EventPage, Events};
pub use page::json_schema::{CheckPage, HeadroomPage, LossPage, Page, RevisionPage, RiskPage};
pub use page::members::MemberPage;
pub use page::phase::{Phase, PhaseName};
pub use page::promotion::{LeaseLeftBehind, OldPrimaryState, PromotionPage};
pub use page::scope_keys::KeysPage;
pub use page::sites::SitePage;
pub use page::snapshot::SnapshotPage;
pub use page::source::{SourcePage, SourceRow, SourceView};
pub use page::source_kinds::StatusTraits;
pub use page::state::{Severity, State, Verdict};
pub use page::writability::{Doubt, Proof, Writability};
pub use server::serve;
