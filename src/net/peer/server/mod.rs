//! The HTTP server on the learner's peer port, run by the transport. This directory contains the
//! routes, the safe set of responses, body limits, served streams and the snapshot handler. IO.

mod body;
mod response;
mod routes;
mod snapshot_envelope;
mod snapshot_request;
mod stream;

pub(super) use routes::route as respond;
