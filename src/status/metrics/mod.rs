//! Exports the status page as Prometheus metrics for `/metrics`. They are built at each scrape,
//! except for the batch histograms, which the replica fills.

mod archive;
mod promotion;
pub(super) mod row;
pub(super) mod sources;
pub(super) mod table;
mod zookeeper;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{CounterVec, GaugeVec, Opts, Registry};

use super::page::json_schema::Page;
use row::{Family, Sample};

/// The metrics of `page`, and those that are already in `registry`, sorted by name.
pub(super) fn gather(registry: &Registry, page: &Page) -> prometheus::Result<Vec<MetricFamily>> {
    let json = serde_json::json!(page);
    let of_page = Registry::new();
    for family in table::ALL.iter().flat_map(|(_, families)| *families) {
        of_page.register(collector(family, family.read(page, &json))?)?;
    }
    let mut families = [registry.gather(), of_page.gather()].concat();
    families.sort_by(|left, right| left.name().cmp(right.name()));
    Ok(families)
}

/// Counters never decrease between scrapes, as the page has running totals.
fn collector(family: &Family, samples: Vec<Sample<'_>>) -> prometheus::Result<Box<dyn Collector>> {
    let opts = Opts::new(full_name(family.name), family.help);
    if family.is_counter() {
        let counter = CounterVec::new(opts, family.labels())?;
        for Sample { labels, value } in samples {
            counter.with_label_values(&labels).inc_by(value);
        }
        Ok(Box::new(counter))
    } else {
        let gauge = GaugeVec::new(opts, family.labels())?;
        for Sample { labels, value } in samples {
            gauge.with_label_values(&labels).set(value);
        }
        Ok(Box::new(gauge))
    }
}

fn full_name(name: &str) -> String {
    format!("etcd_syncer_{name}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write;

    use serde_json::json;

    use super::*;
    use crate::metrics::row::Samples;

    const GUIDE: &str = include_str!("../../../docs/reference/metrics.md");

    /// Generates the guide's tables from the metric definitions.
    fn tables(all: &[(&str, &[Family])]) -> String {
        let mut text = String::new();
        for (title, families) in all {
            writeln!(text, "## {title}\n").unwrap();
            writeln!(text, "| metric | labels | meaning |\n| --- | --- | --- |").unwrap();
            for family in *families {
                let labels = family.labels().iter().map(|label| format!("`{label}`"));
                let labels = labels.collect::<Vec<_>>().join(", ");
                let name = family.name;
                let help = family.help;
                writeln!(text, "| `etcd_syncer_{name}` | {labels} | {help} |").unwrap();
            }
            text.push('\n');
        }
        text
    }

    fn all_families() -> impl Iterator<Item = &'static Family> {
        table::ALL.iter().flat_map(|(_, families)| *families)
    }

    #[test]
    fn the_guide_lists_every_metric() {
        let tables = tables(table::ALL);
        assert!(GUIDE.contains(&tables), "the manual must have these tables:\n\n{tables}");
    }

    #[test]
    fn the_guide_lists_nothing_else() {
        let registry = Registry::new();
        etcd_syncer_replica::Metrics::register(&registry).unwrap();
        let families = all_families().map(|family| full_name(family.name));
        let histograms = registry.gather();
        let histograms = histograms
            .iter()
            .map(|family| family.name().to_owned())
            .filter(|name| name.starts_with("etcd_syncer"));
        let served: BTreeSet<String> = families.chain(histograms).collect();
        let listed: BTreeSet<String> = GUIDE
            .lines()
            .filter_map(|line| line.strip_prefix("| `"))
            .filter_map(|row| row.split('`').next())
            .map(str::to_owned)
            .collect();
        assert_eq!(served, listed);
    }

    /// A page with every optional section that a metric's path refers to.
    fn full_page() -> Page {
        let recorded = include_str!("../../../fixtures/previous-status.json");
        let mut json: serde_json::Value = serde_json::from_str(recorded).unwrap();
        json["check"] = json!({"keys": 9, "differed": 2, "left": 1, "seconds_ago": 1.0});
        json["revision"]["merged"] = json!([3, 5]);
        json["ordered_writes"] = json!({"fallback": "refused", "fallbacks": 2, "proposed": 7});
        json["snapshot"] = json!({
            "index": 9, "stage": "received", "received_bytes": 1, "received_bytes_per_second": 1,
            "keys": 1, "keys_compared": 1, "puts": 1, "deletes": 0, "same_value": 0,
            "value_bytes": 1, "seconds": 1.0,
        });
        json["promotion"] = json!(crate::PromotionPage::default());
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn each_metric_is_served_once_and_in_order() {
        let registry = Registry::new();
        etcd_syncer_replica::Metrics::register(&registry).unwrap();
        let served = gather(&registry, &full_page()).unwrap();
        assert!(served.is_sorted_by(|left, right| left.name() < right.name()));
    }

    #[test]
    fn every_path_exists_in_the_status_page() {
        let json = json!(full_page());
        for family in all_families() {
            let paths = match family.samples {
                Samples::Path(path) => vec![path],
                Samples::Paths(_, paths) => paths.iter().map(|(_, path)| *path).collect(),
                Samples::Figure(_) | Samples::Computed(_) | Samples::Series(..) => continue,
            };
            for path in paths {
                assert!(json.pointer(path).is_some(), "{}: {path}", family.name);
            }
        }
    }

    #[test]
    fn every_kind_of_field_reads_as_a_number() {
        let mut page = full_page();
        page.snapshot = None;
        page.is_frozen = true;
        page.source.figures = [("gaps".to_owned(), 3)].into();
        page.disagreements = vec![7, 8];
        page.revision.primary = 66;
        page.revision.standby_compact = -1;
        page.standby_users.as_mut().unwrap().enable_pending = Some("no root".into());
        let served = gather(&Registry::new(), &page).unwrap();
        let text = prometheus::TextEncoder::new().encode_to_string(&served).unwrap();
        for line in [
            "snapshot_keys 0",
            "primary_frozen 1",
            "promoted_to_voter 0",
            "disagreements_total 2",
            "standby_compact_revision 0",
            "standby_auth_pending 1",
            "standby_merged_revision 5",
            "ordered_writes_enabled 1",
            "ordered_writes_fallback 1",
            "ordered_writes_fallbacks_total 2",
            "primary_revision 66",
            "watch_gaps_total 3",
            "zookeeper_nodes 0",
        ] {
            assert!(text.lines().any(|served| served == full_name(line)), "{line}:\n{text}");
        }
    }

    #[test]
    fn an_archive_that_is_only_starting_is_not_failing() {
        let mut families = archive::FAMILIES.iter();
        let failing = families.find(|family| family.name == "archive_failing");
        for (is_starting, expected) in [(true, 0.0), (false, 1.0)] {
            let mut page = full_page();
            let archive = page.archive.as_mut().unwrap();
            archive.problem = Some("the latest writes cannot be restored".into());
            archive.is_starting = is_starting;
            let samples = failing.unwrap().read(&page, &json!(page));
            assert_eq!(samples[0].value, expected);
        }
    }

    #[test]
    fn names_follow_the_conventions() {
        for (_, families) in table::ALL {
            for family in *families {
                let name = family.name;
                let help = family.help;
                let labels = family.labels();
                assert!(help.ends_with('.'), "{name}: {help}");
                let name = name.strip_suffix("_total").unwrap_or(name);
                for unit in ["seconds", "bytes"] {
                    assert!(!labels.contains(&unit), "{name} has a unit in a label");
                    let stands_last = !name.contains(unit) || name.ends_with(unit);
                    assert!(stands_last, "{name}: the unit stands at the end");
                }
            }
        }
    }
}
