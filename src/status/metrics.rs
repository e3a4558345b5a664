//! The page's figures for Prometheus, set when somebody asks; the histograms of batches are filled
//! where batches are written.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{CounterVec, GaugeVec, Opts, Registry};

use super::families;
use super::family::{Family, Samples};
use super::older;
use super::page::Page;

/// What [`families::ALL`] and [`older::ALL`] list, registered.
#[derive(Debug)]
pub(super) struct Metrics {
    registry: Registry,
    /// Apart, as an older name may be in use with other labels.
    older: Registry,
    families: Vec<(&'static Family, Values)>,
}

#[derive(Debug)]
enum Values {
    Gauge(GaugeVec),
    Counter(CounterVec),
}

impl Metrics {
    /// Serves what is in the registry, too.
    pub(super) fn register(registry: Registry) -> prometheus::Result<Self> {
        #[cfg(target_os = "linux")]
        registry.register(Box::new(
            prometheus::process_collector::ProcessCollector::for_self(),
        ))?;
        let older = Registry::new();
        let newer = families::ALL.iter().flat_map(|(_, families)| *families);
        let newer = newer.map(|family| (family, &registry));
        let all = newer.chain(older::ALL.iter().map(|family| (family, &older)));
        let all = all.map(|(family, registry)| {
            let opts = Opts::new(full(family.name), family.help);
            let values = if family.is_counter() {
                Values::Counter(registered(registry, CounterVec::new(opts, family.labels)?)?)
            } else {
                Values::Gauge(registered(registry, GaugeVec::new(opts, family.labels)?)?)
            };
            Ok((family, values))
        });
        let families = all.collect::<prometheus::Result<_>>()?;
        Ok(Self {
            registry,
            older,
            families,
        })
    }

    /// Everything there is to serve of this page.
    pub(super) fn gather(&self, page: &Page) -> Vec<MetricFamily> {
        self.set(page);
        let mut served = self.registry.gather();
        let copies = older::HISTOGRAMS.iter().filter_map(|(name, successor)| {
            let mut copy = served
                .iter()
                .find(|it| it.name() == full(successor))?
                .clone();
            copy.set_name(full(name));
            copy.set_help(format!("Older name of {successor}."));
            Some(copy)
        });
        let copies: Vec<MetricFamily> = copies.collect();
        for mut family in self.older.gather().into_iter().chain(copies) {
            match served.iter_mut().find(|it| it.name() == family.name()) {
                Some(same) => same.mut_metric().append(family.mut_metric()),
                None => served.push(family),
            }
        }
        served
    }

    fn set(&self, page: &Page) {
        for (family, values) in &self.families {
            let samples = match family.samples {
                Samples::One(value) => vec![(Vec::new(), value(page))],
                Samples::Many(values) => values(page),
            };
            // Labels that are not true any longer go. The tasks count; a counter only shows their
            // sum, which never falls.
            match values {
                Values::Gauge(gauge) => {
                    gauge.reset();
                    for (labels, value) in samples {
                        gauge.with_label_values(&labels).set(value);
                    }
                }
                Values::Counter(counter) => {
                    counter.reset();
                    for (labels, sum) in samples {
                        counter.with_label_values(&labels).inc_by(sum);
                    }
                }
            }
        }
    }
}

fn full(name: &str) -> String {
    format!("etcd_syncer_{name}")
}

fn registered<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: C,
) -> prometheus::Result<C> {
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write;

    use super::*;

    const GUIDE: &str = include_str!("../../deploy/guide/metrics.md");

    /// The tables of the guide, as they follow from the code.
    fn tables(all: &[(&str, &[Family])]) -> String {
        let mut text = String::new();
        for (title, families) in all {
            writeln!(text, "## {title}\n").unwrap();
            writeln!(text, "| metric | labels | meaning |\n| --- | --- | --- |").unwrap();
            for family in *families {
                let labels = family.labels.iter().map(|label| format!("`{label}`"));
                let labels = labels.collect::<Vec<_>>().join(", ");
                let (name, help) = (family.name, family.help);
                writeln!(text, "| `etcd_syncer_{name}` | {labels} | {help} |").unwrap();
            }
            text.push('\n');
        }
        text
    }

    #[test]
    fn the_guide_lists_what_is_served() {
        for all in [families::ALL, &[("Older names", older::ALL)]] {
            let tables = tables(all);
            assert!(
                GUIDE.contains(&tables),
                "deploy/guide/metrics.md must have these tables:\n\n{tables}"
            );
        }
    }

    #[test]
    fn the_guide_lists_nothing_else() {
        let registry = Registry::new();
        crate::replica::Metrics::register(&registry).unwrap();
        let metrics = Metrics::register(registry).unwrap();
        let families = metrics.families.iter().map(|(family, _)| full(family.name));
        // The others have no values yet.
        let histograms = metrics.registry.gather();
        let histograms = histograms.iter().map(|it| it.name().to_owned());
        let histograms = histograms.filter(|name| name.starts_with("etcd_syncer"));
        let older = older::HISTOGRAMS.iter().map(|(name, _)| full(name));
        let served: BTreeSet<String> = families.chain(histograms).chain(older).collect();
        let listed = GUIDE.lines().filter_map(|line| line.strip_prefix("| `"));
        let listed = listed.filter_map(|row| row.split('`').next());
        let listed: BTreeSet<String> = listed.map(str::to_owned).collect();
        assert_eq!(served, listed);
    }

    #[test]
    fn names_follow_the_conventions() {
        for (_, families) in families::ALL {
            for Family {
                name, help, labels, ..
            } in *families
            {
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
