//! Formats the benchmark's results as Markdown tables.

use crate::lag::Cell;
use crate::registrations::REGISTRATIONS;
use crate::results::{Conditions, Copy, Figures, Follow, Large, Recover};
use crate::tool::Kind;

pub(crate) fn tables(figures: &Figures) -> String {
    let mut parts = vec![conditions(&figures.conditions)];
    if !figures.copy.is_empty() {
        let head = "first copy | keys | seconds | keys/s | CPU, s | peak MiB";
        parts.push(table(head, figures.copy.iter().map(copy)));
    }
    if !figures.follow.is_empty() {
        let head = "load | mode | program | writes/s on the primary | arriving in the standby | \
                    lag p50 / p99 | merged | CPU per write | peak MiB | p99 and CPU, times `any`";
        let rows = figures.follow.iter();
        parts.push(table(head, rows.map(|row| follow(row, &figures.follow))));
    }
    parts.extend(figures.recover.as_ref().map(recover));
    if !figures.large.is_empty() {
        let head = "keys | slowest put alone | with etcd-syncer | `check` | pause forecast | \
                    pause | attaching";
        parts.push(table(head, figures.large.iter().map(large)));
    }
    let restores = [
        ("command | deleted keys", &figures.undo),
        ("tool | revisions", &figures.restore),
        ("a day's log at 30 ms per request | revisions", &figures.restore_day),
    ];
    for (title, restores) in restores.into_iter().filter(|(_, rows)| !rows.is_empty()) {
        let rows = restores.iter().map(|restore| {
            let what = restore.what;
            let revisions = restore.revisions;
            let seconds = restore.seconds;
            format!("{what} | {revisions} | {seconds:.1} | {}", restore.peak_rss_bytes >> 20)
        });
        parts.push(table(&format!("{title} | seconds | peak MiB"), rows));
    }
    if !figures.encryption.is_empty() {
        let head = "restore | base MiB | plain s | encrypted s | ratio | plain MiB | encrypted MiB";
        parts.push(table(head, figures.encryption.iter().map(encryption)));
    }
    if !figures.archive_costs.is_empty() {
        let rows = figures.archive_costs.iter().map(|cost| {
            format!(
                "{} | {} | {:.1} | {:.0} | {} | {}",
                cost.program,
                cost.keys,
                cost.first_base_cpu_seconds,
                cost.cpu_micros_per_write,
                cost.steady_bytes >> 20,
                cost.peak_rss_bytes >> 20
            )
        });
        let head = "instance | keys | CPU s, first base | CPU µs per write | steady MiB | peak MiB";
        parts.push(table(head, rows));
    }
    if !figures.archive_age.is_empty() {
        let rows = figures.archive_age.iter().map(|cost| {
            format!(
                "{} | {} | {:.1} | {} | {} | {} | {} | {:.2}",
                cost.days,
                cost.bases,
                cost.cpu_millis_per_upload,
                cost.active_peak_bytes >> 20,
                cost.passive_peak_bytes >> 20,
                cost.first_start_peak_bytes >> 20,
                cost.listings_before_upload,
                cost.requests_of_two as f64 / cost.requests_of_one as f64
            )
        });
        let head = "days of log | bases | CPU ms per upload | peak MiB: active | passive \
                    | without a summary | listings before the first upload \
                    | requests of two instances, against one";
        parts.push(table(head, rows));
    }
    if let Some(change) = figures.feed_change {
        let row = format!(
            "{} | {:.0} | {:.0}",
            change.keys,
            change.slowest_put_alone_seconds * 1e3,
            change.slowest_put_seconds * 1e3
        );
        let head = "keys | slowest put, ms: without etcd-syncer | during a change of feed";
        parts.push(table(head, [row].into_iter()));
    }
    parts.extend(lease_and_move_tables(figures));
    parts.extend(lag_and_reading_tables(figures));
    parts.join("\n\n")
}

fn lag_and_reading_tables(figures: &Figures) -> Vec<String> {
    let mut parts = Vec::new();
    if !figures.lag.is_empty() {
        let rows = figures.lag.iter().map(|(cell, lag)| {
            let Cell { standby, has_peer_port, traffic, program } = cell;
            format!(
                "{standby:?} | {has_peer_port} | {traffic:?} | {program} | {}{:.2} / {:.2} | {:.2?}",
                if lag.missing > 0 { "over " } else { "" },
                lag.p50_seconds,
                lag.p99_seconds,
                lag.halves_seconds
            )
        });
        let head = "standby | peer port | load | program | lag p50 / p99, s | highest in each half";
        parts.push(table(head, rows));
    }
    if !figures.reading.is_empty() {
        let rows = figures.reading.iter().map(|cost| {
            format!("{:?} | {} | {} | {:.3}", cost.shape, cost.keys, cost.what, cost.cpu_seconds)
        });
        parts.push(table("shape | keys | command | CPU, s", rows));
    }
    parts
}

fn lease_and_move_tables(figures: &Figures) -> Vec<String> {
    let mut parts = Vec::new();
    if !figures.lease_turnover.is_empty() {
        let rows = figures.lease_turnover.iter().map(|pause| {
            format!(
                "{} | {} | {:.2} | {:.2}",
                pause.leases, pause.turnover_per_second, pause.forecast_seconds, pause.seconds
            )
        });
        let head = "leases | ending and beginning per second | pause forecast, s | pause, s";
        parts.push(table(head, rows));
    }
    if !figures.registrations.is_empty() {
        let rows = figures.registrations.iter().map(|row| {
            let mode = row.tool.name();
            format!("{} | {mode} | {} | {:.1}", row.source, row.program, row.seconds)
        });
        let head = format!("{REGISTRATIONS} registrations from | mode | program | seconds");
        parts.push(table(&head, rows));
    }
    if !figures.moves.is_empty() {
        let rows = figures.moves.iter().map(|row| {
            format!("{} | {} | {} | {:.3}", row.what, row.tool.name(), row.program, row.seconds)
        });
        parts.push(table("move | mode | program | seconds", rows));
    }
    parts.extend(exact_copy(figures));
    parts
}

fn exact_copy(figures: &Figures) -> Vec<String> {
    let mut parts = Vec::new();
    if !figures.first_copies.is_empty() {
        let rows = figures.first_copies.iter().map(|row| {
            format!(
                "{} | {} | {} | {:.1} | {} | {}",
                row.tool.name(),
                row.program,
                row.round_trip_millis,
                row.seconds,
                row.inexact_keys,
                row.standby_bytes / 1_000_000
            )
        });
        let head = "first copy | program | round trip, ms | seconds | inexact keys | standby, MB";
        parts.push(table(head, rows));
    }
    if !figures.leased_pauses.is_empty() {
        let rows = figures.leased_pauses.iter();
        let rows =
            rows.map(|row| format!("{} | {} | {:.2}", row.directories, row.program, row.seconds));
        parts.push(table("directories of 50,000 leased keys | program | pause, s", rows));
    }
    parts
}

fn conditions(conditions: &Conditions) -> String {
    let mut text = format!(
        "etcd {}, primary of {} member(s), fsync {}, {} processor(s) shared by all processes.\n\
         {} writers put new keys with values of {} bytes, for {} s.",
        conditions.etcd,
        conditions.primary_members,
        if conditions.fsync { "on" } else { "OFF" },
        conditions.processors,
        conditions.writers,
        conditions.value_bytes,
        conditions.load_seconds,
    );
    if !conditions.syncer_args.is_empty() {
        text += &format!("\netcd-syncer with {}", conditions.syncer_args.join(" "));
    }
    text
}

fn table(head: &str, rows: impl Iterator<Item = String>) -> String {
    let rule = vec!["---"; head.split('|').count()].join(" | ");
    let lines = [head.to_owned(), rule].into_iter().chain(rows);
    Vec::from_iter(lines.map(|line| format!("| {line} |"))).join("\n")
}

fn copy(copy: &Copy) -> String {
    format!(
        "{} | {}{} | {:.1} | {:.0} | {:.1} | {}",
        copy.tool.name(),
        copy.keys,
        if copy.complete { "" } else { " (unfinished)" },
        copy.seconds,
        copy.keys_per_second,
        copy.usage.cpu_seconds,
        copy.usage.peak_rss_bytes >> 20
    )
}

fn follow(row: &Follow, all: &[Follow]) -> String {
    let load = match row.load.rate() {
        None => "full speed, standby of 1".to_owned(),
        Some(rate) => format!("{rate}/s, standby of 3"),
    };
    let any = all.iter().find(|other| {
        other.load == row.load && other.program == row.program && other.tool == Kind::Any
    });
    let ratios = any.map_or_else(String::new, |any| {
        let lag = row.lag.p99_seconds / any.lag.p99_seconds;
        let cpu = row.cpu_microseconds_per_write / any.cpu_microseconds_per_write;
        format!("{lag:.1}, {cpu:.2}")
    });
    format!(
        "{load} | {} | {} | {:.0} | {:.0} ({:.1} %) | {}{:.0} / {:.0} ms | {} | {:.0} µs | {} | \
         {ratios}",
        row.tool.name(),
        row.program,
        row.primary_writes_per_second,
        row.standby_writes_per_second,
        100.0 * row.standby_writes_per_second / row.primary_writes_per_second,
        if row.lag.missing > 0 { "over " } else { "" },
        row.lag.p50_seconds * 1e3,
        row.lag.p99_seconds * 1e3,
        row.is_merged.map_or("", |is| if is { "yes" } else { "no" }),
        row.cpu_microseconds_per_write,
        row.peak_rss_bytes >> 20,
    )
}

fn large(row: &Large) -> String {
    format!(
        "{} | {:.0} ms | {:.0} ms | {:.1} s | {:.2} s | {:.2} s | {:.2} s",
        row.keys,
        row.slowest_put_alone_seconds * 1e3,
        row.slowest_put_seconds * 1e3,
        row.check_seconds,
        row.forecast_seconds,
        row.pause_seconds,
        row.attach_seconds
    )
}

fn recover(figures: &Recover) -> String {
    let replayed = figures.replayed_revisions_per_second;
    let clients = figures.client_writes_per_second;
    let rows = [
        format!("exact replay of a backlog | {replayed:.0} revisions/s"),
        format!("ordinary clients of that standby | {clients:.0} writes/s"),
        format!("replay, times ordinary clients | {:.2}", replayed / clients),
        format!(
            "promotion after an outage of {} writes, until open | {:.1} s",
            figures.outage_writes, figures.promotion_after_outage_seconds
        ),
        format!(
            "promotion with 1,000 keys, whole command | {:.2} s",
            figures.small_promotion_seconds
        ),
        format!(
            "the same, querying a primary that refuses connections | {:.2} s",
            figures.refused_promotion_seconds
        ),
        format!("the same, querying a silent primary | {:.2} s", figures.silent_promotion_seconds),
    ];
    table("recovery with ordered writes | result", rows.into_iter())
}

fn encryption(row: &crate::encryption::Comparison) -> String {
    format!(
        "{} | {} | {:.2} | {:.2} | {:.2} | {} | {}",
        row.what,
        row.base_bytes >> 20,
        row.plain.seconds,
        row.encrypted.seconds,
        row.encrypted.seconds / row.plain.seconds,
        row.plain.peak_rss_bytes >> 20,
        row.encrypted.peak_rss_bytes >> 20
    )
}
