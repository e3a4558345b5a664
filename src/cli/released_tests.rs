//! Tests that command lines, environment variables and configuration files written for earlier
//! versions of etcd-syncer still work.

use std::path::{Path, PathBuf};

use clap::{Arg, Command, FromArgMatches as _};
use etcd_syncer_config::{Config, File, Retired, RunArgs};
use etcd_syncer_harness::released_fixtures;

use super::command;

/// Finds the option `flag` of the subcommand at `path`.
fn find<'a>(mut command: &'a Command, path: &[&str], flag: &str) -> Option<&'a Arg> {
    let name = flag.strip_prefix("--").unwrap();
    let has_name = |option: &&Arg| {
        let aliases = option.get_all_aliases().unwrap_or_default();
        option.get_long() == Some(name) || aliases.contains(&name)
    };
    let mut found = command.get_arguments().find(has_name);
    for name in path {
        command = command.find_subcommand(name)?;
        let own = command.get_arguments().find(has_name);
        // Global options are accepted by subcommands too.
        found = own.or(found.filter(|option| option.is_global_set()));
    }
    found
}

#[test]
fn every_released_option_and_variable_is_still_accepted() {
    let mut command = command();
    command.build();
    for directory in released_fixtures() {
        let options = std::fs::read_to_string(directory.join("options.txt")).unwrap();
        assert!(options.lines().count() > 50, "{}", directory.display());
        for line in options.lines() {
            let (path, option) = line.split_at(line.find("--").unwrap());
            let path: Vec<&str> = path.split_whitespace().collect();
            let (flag, variable) = option.split_once(' ').unwrap_or((option, ""));
            let found = find(&command, &path, flag)
                .unwrap_or_else(|| panic!("{line:?} of {directory:?} is gone"));
            let now = found.get_env().unwrap_or_default();
            assert!(variable.is_empty() || now == variable, "{line:?}: {now:?}");
        }
    }
}

/// The configuration that `run` reads from a file, and the retired options in it.
fn read(path: &Path) -> (Config, Vec<&'static str>) {
    let command = command();
    let run = command.find_subcommand("run").unwrap();
    let file = File::read(path, run).unwrap_or_else(|error| panic!("{error}"));
    let command = command.mut_subcommand("run", |run| file.applied_to(run));
    let matches = command
        .try_get_matches_from(["etcd-syncer", "run"])
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let retired = Retired::given(&matches).map(|retired| retired.name);
    let options = RunArgs::from_arg_matches(matches.subcommand().unwrap().1).unwrap();
    let config = options.check().unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    (config, retired.collect())
}

#[test]
fn every_configuration_file_is_still_understood() {
    for directory in released_fixtures() {
        read(&directory.join("etcd-syncer.yaml"));
        for file in std::fs::read_dir(directory.join("typed")).unwrap() {
            read(&file.unwrap().path());
        }
    }
}

#[test]
fn released_configuration_values_keep_their_meaning() {
    let of = |name: &str| read(&released_file(name));
    let (lists, retired) = of("61993ad/typed/lists.yaml");
    let standby = ["http://127.0.0.1:18610", "http://127.0.0.1:18611"];
    assert_eq!(lists.standby.as_ref().unwrap().endpoints, standby);
    let primary = ["http://127.0.0.1:18600", "http://127.0.0.1:18602"];
    assert_eq!(lists.primary.unwrap().endpoints, primary);
    assert_eq!(
        lists.replica.scope.prefixes().to_string(),
        "--include-prefix=a/ --include-prefix=b/ --exclude-prefix=a/x/ \
         --exclude-prefix='a/y\\x2cz/' --rewrite-prefix=a/=c/ --rewrite-prefix=b/=d/"
    );
    assert!(retired.is_empty());

    let (nothing, retired) = of("61993ad/typed/nothing.yaml");
    assert!(nothing.primary.is_none() && nothing.capture.is_none());
    assert_eq!(nothing.replica.stream, "default");
    assert_eq!(nothing.data_dir, Path::new("default.etcd-syncer"));
    assert_eq!(nothing.replica.batch_ops_max, 1_000);
    assert!(retired.is_empty());

    let (numbers, retired) = of("61993ad/typed/numbers.yaml");
    let batch = (numbers.replica.batch_ops_max, numbers.replica.batch_bytes_max);
    assert_eq!(batch, (1_000, 1 << 20));
    let limits = (numbers.receive_bytes_max, numbers.snapshot_bytes_max);
    assert_eq!(limits, (256 << 20, 64 << 30));
    assert_eq!(numbers.standby.as_ref().unwrap().timeout.as_secs(), 90);
    assert_eq!(retired, ["standby-lease-ttl"]);
}

#[test]
fn retired_option_is_accepted_on_the_command_line() {
    for verb in ["run", "replay"] {
        let data_dir = ["--data-dir", "x"];
        let arguments = ["etcd-syncer", verb, "--standby-lease-ttl=24h"].into_iter();
        let matches = command().get_matches_from(arguments.chain(data_dir));
        let given: Vec<_> = Retired::given(&matches).map(|retired| retired.name).collect();
        assert_eq!(given, ["standby-lease-ttl"]);
    }
}

fn released_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/released").join(name)
}
