//! Tests that the documentation mentions only exit codes, files, options, environment variables and
//! metrics that exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};

use super::help::EXIT_CODES;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const DOCUMENTS: [&str; 7] =
    ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "deploy", "docs", "fixtures", "tests"];

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap()
}

/// All files with this extension under these paths, with their contents.
fn files(paths: &[&str], extension: &str) -> Vec<(PathBuf, String)> {
    let mut left: Vec<PathBuf> = paths.iter().map(|path| Path::new(ROOT).join(path)).collect();
    let mut found = Vec::new();
    while let Some(path) = left.pop() {
        if path.is_dir() && !path.ends_with("node_modules") {
            left.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push((path.clone(), read(path)));
        }
    }
    assert!(!found.is_empty(), "{paths:?}");
    found
}

/// All words in the operator documentation that start with `prefix`. The changelog is left out,
/// because it names what was removed.
fn named(prefix: &str) -> BTreeSet<String> {
    let mut pages = files(&["README.md", "deploy", "docs"], "md");
    pages.retain(|(path, _)| !path.ends_with("docs/development/architecture.md"));
    let is_gap = |c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-';
    let words: BTreeSet<String> = pages
        .iter()
        .flat_map(|(_, text)| text.split(is_gap))
        .filter(|word| word.starts_with(prefix) && !word.ends_with(['-', '_']))
        .map(str::to_owned)
        .collect();
    assert!(!words.is_empty(), "{prefix}");
    words
}

fn options(command: &Command) -> Vec<&Arg> {
    let inner = command.get_subcommands().flat_map(options);
    command.get_arguments().chain(inner).collect()
}

/// A test in `base::exit` verifies the manual's table against the code.
#[test]
fn the_manual_and_the_help_list_the_same_exit_codes() {
    let rows = EXIT_CODES.map(|(code, meaning)| format!("| {code} | {meaning} |\n"));
    let table = format!("| --- |\n{}\n", rows.concat());
    assert!(read("docs/reference/errors.md").contains(&table), "{table}");
}

#[test]
fn links_lead_to_files_and_headings() {
    let anchor = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|c: char| !c.is_alphanumeric() && c != '-', "")
    };
    for (page, text) in files(&DOCUMENTS, "md") {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_heading = || {
                read(&target).lines().any(|line| line.starts_with('#') && anchor(line) == heading)
            };
            assert!(target.exists() && (heading.is_empty() || has_heading()), "{page:?}: {link}");
        }
    }
}

#[test]
fn paths_in_pages_and_comments_exist() {
    let pages = files(&DOCUMENTS, "md");
    let directories = ["src/", "tests/", "deploy/", "docs/", "fixtures/", "proto/"];
    let mut missing = Vec::new();
    for (file, text) in [pages, files(&["src", "tests"], "rs")].concat() {
        // A path with a capital letter or an asterisk is a placeholder.
        let is_plain = |c| matches!(c, 'a'..='z' | '0'..='9' | '/' | '.' | '_' | '-');
        let paths = text
            .split('`')
            .filter(|span| span.chars().all(is_plain))
            .filter(|path| directories.iter().any(|directory| path.starts_with(directory)))
            .filter(|path| !Path::new(ROOT).join(path).exists());
        missing.extend(paths.map(|path| format!("{}: {path}", file.display())));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Options of etcd and other programs whose first word matches that of an etcd-syncer option.
const OTHER_OPTIONS: &str = "\
    --advertise-client-urls --all --etcd --etcd-prefix --exclude --force-new-cluster --from-key \
    --initial-advertise-peer-urls --initial-cluster-state --initial-cluster-token \
    --listen-client-urls --listen-peer-urls --max-learners --max-request-bytes --max-txn-ops \
    --peer-auto-tls --peer-client-cert-auth --peer-urls --snapshot-catchup-entries --enable-v2 \
    --listen-addr --listen-client-http-urls --snapshot-count --values --cert-file --key-file \
    --advertise-client-url --force-confold";

#[test]
fn options_and_variables_exist() {
    let program = super::command();
    let options = options(&program);
    let mut ours: Vec<&str> = options.iter().filter_map(|option| option.get_long()).collect();
    ours.extend(options.iter().filter_map(|option| option.get_all_aliases()).flatten());
    let mut unknown = named("--");
    unknown.retain(|flag| {
        let name = flag.trim_start_matches('-');
        let is_like_ours =
            ours.iter().any(|known| known.split('-').next() == name.split('-').next());
        is_like_ours
            && !ours.contains(&name)
            && !OTHER_OPTIONS.split(' ').any(|other| other == flag)
    });
    assert!(unknown.is_empty(), "{unknown:?}");
    for variable in named("ETCD_SYNCER_") {
        let mut known = options.iter().filter_map(|option| option.get_env());
        let is_password = read("src/config/login.rs").contains(&format!("\"{variable}\""));
        assert!(is_password || known.any(|name| *name == *variable), "{variable}");
    }
}

/// A test in `status::metrics` verifies the tables of the metrics page against the code.
#[test]
fn metrics_exist() {
    let listed = read("docs/reference/metrics.md");
    for metric in named("etcd_syncer_") {
        let is_listed = ["`", "{"].iter().any(|end| listed.contains(&format!("| `{metric}{end}")));
        assert!(is_listed, "{metric}");
    }
}
