//! The value parsers for options that are numbers, sizes or durations. No error quotes the input,
//! which may be a misplaced password. Pure.

use std::fmt::Display;
use std::num::IntErrorKind;
use std::time::Duration;

use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::plural::pluralize;

const TOO_LARGE: &str = "the value is too large";
const DAY: Duration = Duration::from_hours(24);

/// A parser for an integer of at least `least`.
pub(super) fn at_least<N>(least: N) -> impl Fn(&str) -> Result<N, String> + Clone
where
    N: TryFrom<u64> + PartialOrd + Display + Copy,
{
    move |text| match text.trim().parse::<u64>() {
        Ok(value) => bounded(value, least),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Err(TOO_LARGE.to_owned()),
        Err(_) => Err("expected a whole number without commas or dots, such as 1000".to_owned()),
    }
}

/// A parser for a size in bytes, with or without a unit: `1MiB` and `1Mi` are 1,048,576, `1MB` and
/// `1M` are 1,000,000.
pub fn size<N>(least: N) -> impl Fn(&str) -> Result<N, String> + Clone
where
    N: TryFrom<u64> + PartialOrd + Display + Copy,
{
    move |text| {
        // Without a unit, the dot in 65.536 is probably a thousands separator, so reject it.
        let is_ambiguous = text.contains('.') && !text.contains(|c| "kmgtKMGT".contains(c));
        let bytes = parse_size::parse_size(text.trim()).ok().filter(|_| !is_ambiguous);
        bounded(bytes.ok_or("expected a size such as 1048576, 512KiB or 1.5GB")?, least)
    }
}

fn bounded<N: TryFrom<u64> + PartialOrd + Display>(value: u64, least: N) -> Result<N, String> {
    let value = N::try_from(value).map_err(|_| TOO_LARGE)?;
    if value < least {
        return Err(format!("must be at least {least}"));
    }
    Ok(value)
}

fn duration(text: &str, days_max: u32) -> Result<Duration, Message> {
    let parsed = etcd_syncer_base::text::parse_duration(text)?;
    if parsed > DAY * days_max {
        return Err(format!("must be at most {}", pluralize(days_max, "day")).into());
    }
    Ok(parsed)
}

/// Parses a duration from zero to one year.
pub fn period(text: &str) -> Result<Duration, Message> {
    duration(text, 366)
}

pub(super) fn timeout(text: &str) -> Result<Duration, Message> {
    match duration(text, 1)? {
        Duration::ZERO => Err("must be greater than zero".into()),
        timeout => Ok(timeout),
    }
}

/// etcd's lease TTLs are whole seconds, and with default settings the minimum is two seconds.
pub(super) fn lock_ttl(text: &str) -> Result<Duration, Message> {
    match duration(text, 1)?.as_secs() {
        0 | 1 => Err("must be at least 2s".into()),
        seconds => Ok(Duration::from_secs(seconds)),
    }
}
