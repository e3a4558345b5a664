//! The HTTP server on the learner's peer port, run by the transport. This directory contains the
//! routes, the safe set of responses, body limits, served streams and the snapshot handler. IO.

mod answer;
mod body;
mod envelope;
mod routes;
mod snapshot;
mod stream;

pub(super) use routes::answer as respond;
