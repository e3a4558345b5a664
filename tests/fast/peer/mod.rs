//! Tests of the peer transport and the learner's task on loopback sockets, against scripted
//! members. This directory also contains their harness: a fake member and a raw HTTP client.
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
