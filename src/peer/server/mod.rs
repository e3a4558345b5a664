//! The server on our peer port. IO.

mod answer;
mod body;
mod envelope;
mod routes;
mod snapshot;
mod stream;

use std::sync::Arc;

use hyper::service::service_fn;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::shared::Shared;
use crate::tls::Port;

/// Answers on `port` until `ended`.
///
/// # Cancel safety
/// Connections accepted go on in tasks of `tasks`.
pub(super) async fn run(
    shared: Arc<Shared>,
    port: Arc<Port>,
    tasks: TaskTracker,
    ended: CancellationToken,
) {
    let service = service_fn(move |request| routes::answer(Arc::clone(&shared), request));
    port.serve(service, tasks, ended).await;
}
