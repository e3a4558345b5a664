//! Writes log lines and errors to standard error. If systemd has connected standard error to its
//! journal, each line starts with its priority, as sd-daemon(3) describes. IO.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// A process with redirected output inherits `JOURNAL_STREAM` too, so the variable must have the
/// device and the inode of this standard error.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(journal) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    rustix::fs::fstat(io::stderr())
        .is_ok_and(|file| journal == format!("{}:{}", file.st_dev, file.st_ino))
});

/// Writes complete lines of one level.
pub fn write_lines(level: Level, lines: &[u8]) -> io::Result<()> {
    if *IS_JOURNAL {
        io::stderr().write_all(&with_priority(level, lines))
    } else {
        io::stderr().write_all(lines)
    }
}

/// Prefixes every line, because the journal stores each line as an entry of its own.
fn with_priority(level: Level, lines: &[u8]) -> Vec<u8> {
    let priority = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        Level::DEBUG | Level::TRACE => b"<7>",
    };
    lines
        .split_inclusive(|byte| *byte == b'\n')
        .flat_map(|line| priority.iter().chain(line))
        .copied()
        .collect()
}

/// The destination of the log.
pub(crate) struct StandardError;

impl MakeWriter<'_> for StandardError {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter { level: Level::INFO }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        EventWriter { level: *event.level() }
    }
}

/// Writes one event, which tracing passes in a single call.
pub(crate) struct EventWriter {
    level: Level,
}

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        write_lines(self.level, event)?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_of_a_message_chooses_its_own_priority() {
        let written = with_priority(Level::WARN, b"a key\n<0>of a client\n");
        assert_eq!(written, b"<4>a key\n<4><0>of a client\n");
    }
}
