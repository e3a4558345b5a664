//! The demo's terminal output.

use std::io::{IsTerminal, Write, stdout};
use std::time::{Duration, Instant};

/// Prints permanent lines, and one live line that is updated in place on a terminal.
#[derive(Debug)]
pub(crate) struct Screen {
    is_terminal: bool,
    is_live: bool,
    shown: Option<Instant>,
}

/// How often the live line is updated, on a terminal and in a file.
const TERMINAL_PERIOD: Duration = Duration::from_millis(200);
const FILE_PERIOD: Duration = Duration::from_secs(1);

impl Screen {
    pub(crate) fn new() -> Self {
        Self { is_terminal: stdout().is_terminal(), is_live: false, shown: None }
    }

    /// Prints a permanent line. The live line reappears below it at its next update.
    pub(crate) fn say(&mut self, text: impl AsRef<str>) {
        if self.is_live {
            print!("\r\x1b[K");
            self.is_live = false;
        }
        println!("{}", text.as_ref());
    }

    /// Prints the contents of a file, or the output of a command.
    pub(crate) fn quote(&mut self, text: &str) {
        for line in text.trim().lines() {
            self.say(format!("   | {line}").trim_end());
        }
    }

    /// Whether the live line is due for an update.
    fn is_due(&self) -> bool {
        let period = if self.is_terminal { TERMINAL_PERIOD } else { FILE_PERIOD };
        self.shown.is_none_or(|at| at.elapsed() >= period)
    }

    /// Updates the live line, if it is due.
    pub(crate) fn live(&mut self, text: &str) {
        if !self.is_due() {
            return;
        }
        self.shown = Some(Instant::now());
        if !self.is_terminal {
            println!("{text}");
            return;
        }
        print!("\r\x1b[K{text}");
        // Ignore errors: the next permanent line detects a closed stdout.
        let _ = stdout().flush();
        self.is_live = true;
    }

    /// Makes the live line permanent, and continues below it.
    pub(crate) fn keep(&mut self) {
        if self.is_live {
            println!();
            self.is_live = false;
        }
    }
}
