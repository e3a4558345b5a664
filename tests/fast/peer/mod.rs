//! The peer transport on real sockets, against scripted members.
pub(crate) mod client;
pub(crate) mod dials;
pub(crate) mod harness;
pub(crate) mod hostile;
pub(crate) mod learner_snapshots;
pub(crate) mod member;
pub(crate) mod routes;
pub(crate) mod rules;
pub(crate) mod running;
pub(crate) mod snapshot_failures;
pub(crate) mod snapshots;
pub(crate) mod voter;
