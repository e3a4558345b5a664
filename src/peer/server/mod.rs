//! The server on our peer port. IO.

mod answer;
mod body;
mod envelope;
mod routes;
mod snapshot;
mod stream;

pub(super) use routes::answer as respond;
