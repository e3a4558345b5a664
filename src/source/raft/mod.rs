//! The raft source: etcd-syncer as a learner of the primary.
//!
//! `source` and `session` implement the daemon's traits. `join` finds this member in the primary,
//! [`learner`] turns the messages of [`etcd_syncer_net::peer`] into committed entries and
//! snapshots, and `replicate` and `install` write those to the standby. The `voter_*` files handle
//! a learner that was promoted by mistake, and the `archive_*` files feed the archive.

mod archive_only;
mod archive_position;
mod archive_tap;
pub mod capture;
mod capture_tap;
mod discover_urls;
mod diverged_members;
pub mod fetch_snapshot;
mod install;
mod install_fetched;
mod join;
mod join_advice;
pub mod learner;
mod member_versions;
mod peer_listener;
mod primary_auth;
mod replicate;
mod restore_check;
mod revision_check;
mod session;
mod shared_state;
mod source;
mod unfinished_snapshot;
mod voter_quorum;
mod voter_removal;
mod voter_shutdown;

pub use archive_position::archive_only_learner;
pub use join::look_up as find_own_learner;
pub(super) use source::RaftSource;
pub use voter_shutdown::until_not_needed_for_quorum;
