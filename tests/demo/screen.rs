//! The demo's terminal output and number formatting.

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
        Self {
            is_terminal: stdout().is_terminal(),
            is_live: false,
            shown: None,
        }
    }

    /// Prints a permanent line. The live line reappears below it at its next update.
    pub(crate) fn say(&mut self, text: impl AsRef<str>) {
        if self.is_live {
            print!("\r\x1b[K");
            self.is_live = false;
        }
        println!("{}", text.as_ref());
    }

    /// Whether the live line is due for an update.
    pub(crate) fn is_due(&self) -> bool {
        let period = if self.is_terminal {
            TERMINAL_PERIOD
        } else {
            FILE_PERIOD
        };
        self.shown.is_none_or(|at| at.elapsed() >= period)
    }

    /// Updates the live line.
    pub(crate) fn live(&mut self, text: &str) {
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

/// Formats a number with thousands separators, such as `12,345`.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats seconds with one decimal place, such as `1.4 s`.
pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
