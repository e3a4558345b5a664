//! Parses a duration as an operator writes it. Pure.

use std::time::Duration;

use super::message::{Message, message};

pub fn parse_duration(text: &str) -> Result<Duration, Message> {
    let mut units = text.split(|c: char| !c.is_alphabetic());
    if units.any(|unit| unit == "M") {
        return Err(message!["M would mean months", hint = "write minutes as 5m, and days as 30d"]);
    }
    let parsed = humantime::parse_duration(&text.trim().to_ascii_lowercase());
    parsed.map_err(|_| "expected a number and a unit, such as 500ms, 5s, 5m or 1h".into())
}
