//! Rules for the source tree that the compiler does not check: import cycles within a crate, the
//! purity of modules, and the length of files, functions and lines.

use etcd_syncer_harness::repository;
use etcd_syncer_harness::sources::{Source, sources};

use super::import_graph::{ImportGraph, cycles};

/// Directories in which every file is pure. Any other pure file says "Pure." in its first comment.
const PURE_DIRECTORIES: [&str; 7] = [
    "base/etcd/pager/",
    "model/ledger/",
    "model/pipeline/",
    "model/snapshot/bbolt/",
    "model/snapshot/keys/",
    "model/snapshot/store/",
    "net/peer/codec/",
];
/// A pure file has no clock, socket, file, task or randomness.
const IMPURE: [&str; 11] = [
    "tokio",
    "Instant::now",
    "SystemTime::now",
    ".elapsed()",
    "std::fs",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "to_socket_addrs",
    "std::thread",
    "fastrand",
];

/// These limits find a file or a function with several jobs. Meet them by splitting it, never by
/// packing its statements.
const FILE_LINES_MAX: usize = 530;
const FUNCTION_LINES_MAX: usize = 80;
const LINE_CHARS_MAX: usize = 100;

fn is_pure(source: &Source) -> bool {
    let mut head = source.text.lines().take_while(|line| line.starts_with("//!"));
    head.any(|line| line.ends_with(" Pure."))
        || PURE_DIRECTORIES.iter().any(|directory| source.name.starts_with(directory))
}

fn assert_none(violations: &[String], rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}

#[test]
fn no_directory_has_an_import_cycle() {
    let imports = ImportGraph::of(&sources("src")).between_siblings();
    assert!(imports.len() > 500, "only {} imports were found", imports.len());
    assert_none(&cycles(&imports), "imports that are part of a cycle");
}

#[test]
fn sources_do_not_import_each_other() {
    let exceptions = [
        // A learner takes over a standby that the watch source wrote.
        ("source/raft", "source/watch"),
        // Replayed logs contain membership changes.
        ("source/files", "source/raft"),
    ];
    let is_source = |name: &str| {
        name.starts_with("source/")
            && name.matches('/').count() == 1
            && repository().join("src").join(name).is_dir()
    };
    let imports = ImportGraph::of(&sources("src")).between_siblings();
    let imports = imports.iter().map(|(from, to)| (from.as_str(), to.as_str()));
    let found = imports.filter(|(from, to)| is_source(from) && is_source(to));
    assert_eq!(found.rev().collect::<Vec<_>>(), exceptions);
}

/// Elsewhere, code reads the property that it depends on from one of these tables.
#[test]
fn the_kind_of_source_is_named_in_few_places() {
    let mut patterns = ["\"raft\"", "\"watch\"", "\"zookeeper\"", "zookeeper::CLUSTER"]
        .map(str::to_owned)
        .to_vec();
    for of in ["RecordedSource", "SourceConfig", "SourceKind", "Mode", "Self"] {
        patterns.extend(["Raft", "Watch", "ZooKeeper"].map(|kind| format!("{of}::{kind}")));
    }
    // The option `status --watch`, and the name of a TLS connection.
    let unrelated = ["cli/help/summaries", "net/tls/settings"];
    let mut sources = sources("src");
    sources.retain(|source| {
        !source.name.starts_with("source/") && !unrelated.contains(&&*source.name)
    });
    let has_kind = |line: &str| {
        let mut rests = patterns.iter().flat_map(|pattern| line.split(pattern).skip(1));
        rests.any(|rest| !rest.starts_with(char::is_alphanumeric))
    };
    sources.retain(|source| source.program().iter().any(|(_, line)| has_kind(line)));
    let mut found: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
    found.sort_unstable();
    let expected = [
        "command/safety/table",
        "config/source",
        "config/zookeeper",
        "model/ledger/checkpoint/source",
        "model/pipeline/scope/prefixes",
        "status/page/source_kinds",
    ];
    assert_eq!(found, expected);
}

/// The files outside the tests that have one of `patterns` in their code.
fn files_with(patterns: &[&str]) -> Vec<String> {
    let has_pattern =
        |(_, line): &(usize, &str)| patterns.iter().any(|pattern| line.contains(pattern));
    let mut sources = sources("src");
    sources.retain(|source| source.program().iter().any(has_pattern));
    let mut names: Vec<String> = sources.into_iter().map(|source| source.name).collect();
    names.sort_unstable();
    names
}

/// etcd applies no write while it walks the range of a read, so the client takes only bounded ones.
/// docs/reference/guarantees.md lists the exceptions that an operator can notice.
#[test]
fn reads_span_few_keys() {
    let ends = [".with_range(", ".with_prefix(", ".with_from_key(", ".with_all_keys("];
    // The others are two watches, and two deletions of a stream's own records.
    let expected = [
        "command/sites/choice",
        "moves/remove/mod",
        "net/client/kv",
        "net/client/watch",
        "replica/standby/shared/other_writers",
    ];
    assert_eq!(files_with(&ends), expected);
    let exceptions = [
        ("check/members", "hashing walks all keys anyway"),
        ("check/reader", "until the ledger is read"),
        ("moves/context/clusters", "the stream is promoted"),
        ("moves/steps/raise_chosen_site", "a site in a split brain has no current ledger"),
        ("replica/audit/auditor", "each page ends at a known key"),
        ("replica/inherit/marks", "one key for each shared stream"),
        ("replica/inherit/unclaimed", "the keys' owners are unknown"),
        ("replica/inspect/overlap", "the streams are unknown"),
        ("replica/install/standby_keys", "there is no ledger"),
        ("replica/promotion/restore_lock_order", "one transaction's keys"),
        ("replica/standby/etcd/mod", "the standby should be empty"),
        ("replica/standby/shared/mod", "the deletion walks these keys too"),
        ("replica/standby/shared/other_writers", "before the first survey"),
        ("replica/standby/shared/read", "streams and residents are unknown"),
        ("replica/writer/bulk_delete", "the deletion walks these keys too"),
        ("source/watch/primary", "before the first copy"),
        ("source/zookeeper/operator_requests", "a few requests of operators"),
        ("source/zookeeper/session", "other writers' keys are unknown"),
    ];
    let unbounded = ["Landmarks::unavailable", "BoundedRange::unchecked"];
    assert_eq!(files_with(&unbounded), exceptions.map(|(name, _)| name));
}

/// The simulation pauses tokio's clock, which does not affect that of the standard library.
#[test]
fn time_is_measured_by_one_clock() {
    let mut violations = Vec::new();
    for source in &sources("src") {
        for (number, line) in source.program() {
            if line.contains("std::time::") && line.contains("Instant") {
                violations.push(source.at(number));
            }
        }
    }
    assert_none(&violations, "uses of std::time::Instant");
}

#[test]
fn pure_modules_are_pure() {
    let sources = sources("src");
    for directory in PURE_DIRECTORIES {
        let exists = sources.iter().any(|source| source.name.starts_with(directory));
        assert!(exists, "the list: there is no {directory}");
    }
    let mut violations = Vec::new();
    for source in sources.iter().filter(|source| is_pure(source)) {
        for (number, line) in source.program() {
            // A pure function may take a time as an argument.
            let line = line.replace("tokio::time::Instant", "");
            for word in IMPURE.iter().filter(|word| line.contains(**word)) {
                violations.push(format!("{}: {word}", source.at(number)));
            }
        }
    }
    assert_none(&violations, "pure modules with a clock, IO, tasks or randomness");
}

#[test]
fn outside_text_is_escaped_in_one_place() {
    let mut violations = Vec::new();
    for source in sources("src").iter().filter(|source| source.name != "base/text/escape") {
        let mut lines = source.program();
        lines.retain(|(_, line)| line.contains("escape_ascii") || line.contains("escape_debug"));
        violations.extend(lines.iter().map(|(number, _)| source.at(*number)));
    }
    assert_none(&violations, "use `text::Escape`, which also escapes backticks");
}

/// A command in a format string gets no quoting and no connection options.
#[test]
fn no_value_is_formatted_into_a_command() {
    let mut violations = Vec::new();
    for source in sources("src") {
        for (number, line) in source.program() {
            let mut spans = line.split('`').skip(1).step_by(2);
            let is_command = |span: &str| span.starts_with("etcd") || span.starts_with("{etcd");
            let is_code = !line.trim_start().starts_with("//");
            if is_code && spans.any(|span| is_command(span) && span.contains('{')) {
                violations.push(source.at(number));
            }
        }
    }
    assert_none(&violations, "use `text::Command`");
}

#[test]
fn files_are_short() {
    let mut violations = Vec::new();
    for source in sources("src").iter().filter(|source| !source.is_test()) {
        let lines = source.lines().map(|(_, line)| line);
        let count = lines.take_while(|line| *line != "#[cfg(test)]").count();
        if count > FILE_LINES_MAX {
            violations.push(format!("{}: {count} lines", source.path.display()));
        }
    }
    assert_none(
        &violations,
        &format!("files with more than {FILE_LINES_MAX} lines before their tests"),
    );
}

/// The first line and the length of each function. rustfmt puts the closing brace at the
/// indentation of the signature.
fn functions(lines: &[(usize, &str)]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    for (at, (first, line)) in lines.iter().enumerate() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let starts = code.split_whitespace().take_while(|word| {
            let qualifiers = ["pub", "pub(super)", "pub(crate)", "pub(in", "async", "const", "fn"];
            qualifiers.contains(word) || word.starts_with("crate::")
        });
        if starts.last() != Some("fn") || code.ends_with('}') {
            continue;
        }
        let end = format!("{}}}", " ".repeat(indent));
        for (number, line) in &lines[at..] {
            let is_end = *line == end;
            let no_body = line.ends_with(';') && line.len() - line.trim_start().len() == indent;
            if is_end || no_body {
                found.push((*first, number - first + 1));
                break;
            }
        }
    }
    found
}

#[test]
fn functions_are_short() {
    let mut violations = Vec::new();
    let mut count = 0;
    for source in sources("src") {
        for (line, length) in functions(&source.program()) {
            count += 1;
            if length > FUNCTION_LINES_MAX {
                violations.push(format!("{}: {length} lines", source.at(line)));
            }
        }
    }
    assert!(count > 500, "only {count} functions were found");
    assert_none(&violations, &format!("functions with more than {FUNCTION_LINES_MAX} lines"));
}

#[test]
fn lines_are_short_and_have_no_leftover_markers() {
    // Split, because this file is checked too.
    let markers = [
        ["TO", "DO"],
        ["FIX", "ME"],
        ["XX", "X"],
        ["todo", "!("],
        ["unimplemented", "!("],
        ["dbg", "!("],
    ]
    .map(|pieces| pieces.concat());
    let mut violations = Vec::new();
    for source in ["src", "tests", "proto"].into_iter().flat_map(sources) {
        for (number, line) in source.lines() {
            let chars = line.chars().count();
            // rustfmt does not break string literals either.
            if chars > LINE_CHARS_MAX && source.path.starts_with("src") && !is_text(line) {
                violations.push(format!("{}: {chars} characters", source.at(number)));
            }
            for marker in markers.iter().filter(|marker| line.contains(*marker)) {
                violations.push(format!("{}: {marker}", source.at(number)));
            }
        }
    }
    assert_none(&violations, "long lines and leftovers");
}

/// True if the line contains or continues a string literal.
fn is_text(line: &str) -> bool {
    line.ends_with('\\') || line.contains('"')
}

#[test]
fn every_module_has_a_header_comment() {
    let sources = sources("src");
    let silent =
        sources.iter().filter(|source| !source.is_test() && !source.text.starts_with("//! "));
    let silent: Vec<String> = silent.map(|source| source.path.display().to_string()).collect();
    assert_none(&silent, "modules without a header comment");
}

/// `bound` applies its limit only in the soak's part `bounds`, which selects tests by module.
#[test]
fn the_soak_runs_every_module_that_has_a_bound() {
    let script = std::fs::read_to_string(repository().join("tests/soak/run.sh")).unwrap();
    let (_, rest) = script.split_once("\nbounded=(").unwrap();
    let (list, _) = rest.split_once(')').unwrap();
    let mut with_bound = Vec::new();
    for source in ["tests/program", "tests/real"].into_iter().flat_map(sources) {
        let mut words = source.text.split(|c: char| !c.is_alphanumeric() && !"._(".contains(c));
        if words.any(|word| word.starts_with("bound(") || word.contains("(bound(")) {
            with_bound.push(source.name.replace('/', "::"));
        }
    }
    assert_eq!(Vec::from_iter(list.split_whitespace()), with_bound);
}
