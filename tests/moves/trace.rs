//! Collects the log of all processes of a run, with the simulated time.

use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use tracing::Level;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

#[derive(Clone, Default)]
pub(crate) struct Trace(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Trace {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Since(Instant);

impl FormatTime for Since {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:8.3}", self.0.elapsed().as_secs_f64())
    }
}

impl Trace {
    /// Must be called on the paused clock.
    pub(crate) fn start(&self) -> DefaultGuard {
        let level = match std::env::var_os("ETCD_SYNCER_TEST_LOG_CALLS") {
            Some(_) => Level::DEBUG,
            None => Level::INFO,
        };
        let writer = self.clone();
        let log = tracing_subscriber::fmt()
            .with_target(false)
            .with_ansi(false)
            .with_timer(Since(Instant::now()));
        tracing::subscriber::set_default(
            log.with_max_level(level).with_writer(move || writer.clone()).finish(),
        )
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}
