//! Starts the status server: its thread, its HTTP handlers, and the task that samples the status
//! every second. IO.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use etcd_syncer_net::tls::{HttpServer, Tls};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use prometheus::{Registry, TextEncoder};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::chart_history::{ChartHistory, HistoryPage};
use super::facts::board::Board;
use super::facts::readings::unix_now;
use super::health::sync_log::{RiskLog, SyncLog};
use super::page::json_schema::Page;
use super::{metrics, web};

/// Enough for health probes, Prometheus and a few browsers.
const CONNECTIONS_MAX: usize = 64;

/// The interval between status samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

struct ServerState {
    /// The board of the current direction.
    board: Box<dyn Fn() -> Arc<Board> + Send + Sync>,
    /// The metrics that do not come from the status page.
    registry: Registry,
    history: Mutex<ChartHistory>,
}

impl ServerState {
    fn page(&self) -> Page {
        Page::of(&(self.board)(), Instant::now())
    }
}

/// Serves the board on a dedicated thread and runtime, until the process exits.
pub fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    board: impl Fn() -> Arc<Board> + Send + Sync + 'static,
    registry: Registry,
) -> anyhow::Result<()> {
    #[cfg(target_os = "linux")]
    registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
    let server =
        Arc::new(ServerState { board: Box::new(board), registry, history: Mutex::default() });
    let sampler = sample_loop(Arc::clone(&server));
    let routes = Router::new()
        .route("/", get(web::page))
        .route("/history", get(history))
        .route("/status", get(status))
        .route("/metrics", get(metrics_text))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/insync", get(in_sync))
        .with_state(server);
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("status".to_owned()).spawn(move || {
        runtime.block_on(async {
            let listener = match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => listener,
                Err(error) => return tracing::error!(%error, "the status server failed"),
            };
            let port = HttpServer::new("--listen-status", listener, tls, CONNECTIONS_MAX);
            tokio::spawn(sampler);
            let tasks = TaskTracker::new();
            let never_cancelled = CancellationToken::new();
            let routes = TowerToHyperService::new(routes);
            Arc::new(port).serve(routes, tasks, never_cancelled).await;
        });
    })?;
    Ok(())
}

/// Samples the status for rates, the charts and the log, until the process exits.
async fn sample_loop(server: Arc<ServerState>) {
    let mut sync_log = SyncLog::default();
    let mut risk_log = RiskLog::default();
    let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let now = Instant::now();
        let board = (server.board)();
        board.sample(now);
        let page = Page::of(&board, now);
        server.history.lock().note(now, &page);
        sync_log.note(now, &page);
        risk_log.note(&page);
    }
}

async fn history(State(server): State<Arc<ServerState>>) -> Json<HistoryPage> {
    let unix_time = unix_now();
    Json(server.history.lock().page(Instant::now(), unix_time))
}

async fn status(State(server): State<Arc<ServerState>>) -> Json<Page> {
    Json(server.page())
}

async fn ready(State(server): State<Arc<ServerState>>) -> Response {
    match server.page().not_ready {
        None => "ok\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn in_sync(State(server): State<Arc<ServerState>>) -> (StatusCode, String) {
    let page = server.page();
    let code = match page.not_in_sync {
        None => StatusCode::OK,
        Some(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, page.sync_summary() + "\n")
}

async fn metrics_text(State(server): State<Arc<ServerState>>) -> Response {
    let families = metrics::gather(&server.registry, &server.page());
    match families.and_then(|families| TextEncoder::new().encode_to_string(&families)) {
        Ok(text) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the metrics: {error}\n"))
                .into_response()
        }
    }
}
