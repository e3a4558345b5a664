//! Exports the status page as Prometheus metrics for `/metrics`. The values are set at each scrape,
//! except for the batch histograms, which the replica fills.

mod archive;
mod promotion;
pub(super) mod row;
pub(super) mod sources;
pub(super) mod table;
mod zookeeper;

use prometheus::proto::MetricFamily;
use prometheus::{CounterVec, GaugeVec, Opts, Registry};

use super::page::json_schema::Page;
use row::{Family, Sample};

#[derive(Debug)]
pub(super) struct Metrics {
    registry: Registry,
    families: Vec<Registered>,
}

#[derive(Debug)]
struct Registered {
    family: &'static Family,
    values: Values,
}

#[derive(Debug)]
enum Values {
    Gauge(GaugeVec),
    Counter(CounterVec),
}

impl Registered {
    fn new(family: &'static Family, registry: &Registry) -> prometheus::Result<Self> {
        let opts = Opts::new(full_name(family.name), family.help);
        let values = if family.is_counter() {
            let counter = CounterVec::new(opts, family.labels())?;
            registry.register(Box::new(counter.clone()))?;
            Values::Counter(counter)
        } else {
            let gauge = GaugeVec::new(opts, family.labels())?;
            registry.register(Box::new(gauge.clone()))?;
            Values::Gauge(gauge)
        };
        Ok(Self { family, values })
    }
}

impl Metrics {
    /// Metrics that are already in `registry` are served too.
    pub(super) fn register(registry: Registry) -> prometheus::Result<Self> {
        #[cfg(target_os = "linux")]
        registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
        let families = table::ALL.iter().flat_map(|(_, families)| *families);
        let families = families.map(|family| Registered::new(family, &registry));
        let families = families.collect::<prometheus::Result<_>>()?;
        Ok(Self { registry, families })
    }

    pub(super) fn gather(&self, page: &Page) -> Vec<MetricFamily> {
        self.set(page);
        self.registry.gather()
    }

    fn set(&self, page: &Page) {
        let json = serde_json::json!(page);
        for Registered { family, values } in &self.families {
            let samples = family.read(page, &json);
            // The reset drops stale labels. Counters never decrease, as the page has running
            // totals.
            match values {
                Values::Gauge(gauge) => {
                    gauge.reset();
                    for Sample { labels, value } in samples {
                        gauge.with_label_values(&labels).set(value);
                    }
                }
                Values::Counter(counter) => {
                    counter.reset();
                    for Sample { labels, value } in samples {
                        counter.with_label_values(&labels).inc_by(value);
                    }
                }
            }
        }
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

    #[test]
    fn the_guide_lists_every_metric() {
        let tables = tables(table::ALL);
        assert!(GUIDE.contains(&tables), "the manual must have these tables:\n\n{tables}");
    }

    #[test]
    fn the_guide_lists_nothing_else() {
        let registry = Registry::new();
        etcd_syncer_replica::Metrics::register(&registry).unwrap();
        let metrics = Metrics::register(registry).unwrap();
        let families = metrics.families.iter().map(|registered| full_name(registered.family.name));
        // The vectors have no samples yet, so this gathers only the replica's histograms.
        let histograms = metrics.registry.gather();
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
    fn every_path_exists_in_the_status_page() {
        let json = json!(full_page());
        for Registered { family, .. } in Metrics::register(Registry::new()).unwrap().families {
            let paths = match family.samples {
                Samples::Path(path) => vec![path],
                Samples::Paths(_, paths) => paths.iter().map(|(_, path)| *path).collect(),
                Samples::Computed(_) | Samples::Series(..) => continue,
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
        page.disagreements = vec![7, 8];
        page.revision.primary = 66;
        page.revision.standby_compact = -1;
        page.standby_users.as_mut().unwrap().enable_pending = Some("no root".into());
        let served = Metrics::register(Registry::new()).unwrap().gather(&page);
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
