//! Reads `RUST_LOG`. A filter selects by module path, and up to version 0.4 every module was in the
//! crate `etcd_syncer`, so such a path also selects the module in its present crate.

use tracing_subscriber::EnvFilter;

const FORMER_CRATE: &str = "etcd_syncer::";

/// Each former module, and its present path after `etcd_syncer_`.
const MOVED: &[(&str, &str)] = &[
    ("archive", "archive"),
    ("cli::archive", "history::cli"),
    ("cli::attach", "attach::cli"),
    ("cli::check", "check::cli"),
    ("cli::run", "daemon::cli"),
    ("cli::signals_and_logging", "command::logging"),
    ("cli::signals_and_logging", "command::signals"),
    ("cli::snapshot_progress", "daemon::snapshot_progress"),
    ("cli::switchover", "moves::cli"),
    ("cli::zookeeper", "check::zookeeper"),
    ("client", "net::client"),
    ("command", "command"),
    ("command::archive", "history"),
    ("command::attach", "attach"),
    ("command::check", "check"),
    ("command::held_signals", "command::held_lease_signals"),
    ("command::switchover", "moves"),
    ("command::switchover::back", "moves::rejoin"),
    ("config", "config"),
    ("daemon", "daemon"),
    ("daemon::lock_supervisor", "daemon::acquire_and_yield_lock"),
    ("etcd", "base::etcd"),
    ("etcd::password_file", "net::client::password_file"),
    ("ledger", "model::ledger"),
    ("peer", "net::peer"),
    ("pipeline", "model::pipeline"),
    ("replica", "replica"),
    ("service_files", "net::service_files"),
    ("snapshot", "model::snapshot"),
    ("source", "source"),
    ("standby", "replica::standby"),
    ("status", "status"),
    ("tls", "net::tls"),
    ("zookeeper", "net::zookeeper"),
];

/// `None` if `RUST_LOG` is unset or invalid.
pub(crate) fn from_environment() -> Option<EnvFilter> {
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).ok()?;
    EnvFilter::builder().parse(with_present_paths(&directives)).ok()
}

/// A directive that names a former module.
struct Former<'a> {
    module: &'a str,
    /// The span and the level that follow the path.
    rest: &'a str,
}

impl<'a> Former<'a> {
    fn parse(directive: &'a str) -> Option<Self> {
        let directive = directive.strip_prefix(FORMER_CRATE)?;
        let end = directive.find(['[', '=']).unwrap_or(directive.len());
        let (module, rest) = directive.split_at(end);
        Some(Self { module, rest })
    }

    fn translations(&self) -> impl Iterator<Item = String> {
        MOVED.iter().filter_map(|(former, present)| {
            let below = if former.starts_with(self.module) {
                ""
            } else {
                self.module.strip_prefix(former)?
            };
            Some(format!("etcd_syncer_{present}{below}{}", self.rest))
        })
    }
}

fn with_present_paths(directives: &str) -> String {
    let mut former: Vec<Former<'_>> = directives.split(',').filter_map(Former::parse).collect();
    // Of two directives for one path the later applies, and that must be the more specific one.
    former.sort_by_key(|directive| directive.module.len());
    let mut all: Vec<String> = former.iter().flat_map(Former::translations).collect();
    all.push(directives.to_owned());
    all.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn logs_debug(directives: &str, module: &str) -> bool {
        let filter: Targets = with_present_paths(directives).parse().unwrap();
        filter.would_enable(module, &Level::DEBUG)
    }

    #[test]
    fn a_former_path_selects_the_same_modules() {
        let peer = "warn,etcd_syncer::peer=debug";
        assert!(logs_debug(peer, "etcd_syncer_net::peer::dial"));
        assert!(!logs_debug(peer, "etcd_syncer_net::client"));
        let learner = "etcd_syncer::source::raft=debug";
        assert!(logs_debug(learner, "etcd_syncer_source::raft::join"));
        assert!(!logs_debug(learner, "etcd_syncer_source::watch"));
        assert!(logs_debug("etcd_syncer=debug", "etcd_syncer_moves"));
    }

    #[test]
    fn the_more_specific_path_applies_in_either_order() {
        let all = "etcd_syncer::command=debug";
        let moves = "etcd_syncer::command::switchover=warn";
        for directives in [format!("{all},{moves}"), format!("{moves},{all}")] {
            assert!(logs_debug(&directives, "etcd_syncer_attach::detach"));
            assert!(!logs_debug(&directives, "etcd_syncer_moves::drill"));
        }
    }
}
