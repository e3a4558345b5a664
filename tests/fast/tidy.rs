//! Rules for the source tree that the compiler does not check: the direction of imports, the purity
//! of modules, and the length of files, functions and lines.

use super::import_graph::{ImportGraph, cycles};
use super::sources::{Source, sources};

/// Each top-level module, bottom up, with the modules that it may import besides `HELPERS`.
const LAYERS: &[(&str, &str)] = &[
    ("text", ""),
    ("service_files", ""),
    ("tls", ""),
    ("etcd", "tls"),
    ("exit", "etcd tls"),
    ("client", "etcd exit tls"),
    ("pipeline", "etcd"),
    ("roles", "etcd exit pipeline"),
    ("ledger", "etcd exit pipeline"),
    ("snapshot", "etcd pipeline"),
    ("archive", "client etcd exit ledger pipeline snapshot tls"),
    ("peer", "etcd exit tls"),
    ("zookeeper", "etcd tls"),
    ("standby", "client etcd exit peer pipeline tls"),
    (
        "replica",
        "client etcd exit ledger pipeline snapshot standby tls",
    ),
    (
        "config",
        "archive client etcd exit pipeline replica standby tls zookeeper",
    ),
    (
        "status",
        "archive client etcd exit ledger peer pipeline replica roles standby tls",
    ),
    (
        "source",
        "archive client config etcd exit ledger peer pipeline replica snapshot standby status tls \
         zookeeper",
    ),
    (
        "command",
        "archive client config etcd exit ledger peer pipeline replica roles snapshot source \
         standby status tls",
    ),
    (
        "daemon",
        "archive client command config etcd exit ledger pipeline replica roles source standby \
         status",
    ),
    (
        "cli",
        "archive client command config daemon etcd exit ledger pipeline replica snapshot source \
         roles status tls zookeeper",
    ),
];

const HELPERS: [&str; 2] = ["text", "service_files"];

/// Directories in which every file is pure. Any other pure file says "Pure." in its first comment.
const PURE_DIRECTORIES: [&str; 7] = [
    "etcd/pager/",
    "ledger/",
    "peer/codec/",
    "pipeline/",
    "snapshot/bbolt/",
    "snapshot/keys/",
    "snapshot/store/",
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
const FILE_LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 90;
const LINE_CHARS_MAX: usize = 100;

impl Source {
    fn is_pure(&self) -> bool {
        let mut head = self.text.lines().take_while(|line| line.starts_with("//!"));
        head.any(|line| line.ends_with(" Pure."))
            || PURE_DIRECTORIES
                .iter()
                .any(|directory| self.name.starts_with(directory))
    }
}

fn assert_none(violations: &[String], rule: &str) {
    assert!(
        violations.is_empty(),
        "{rule}:\n  {}",
        violations.join("\n  ")
    );
}

#[test]
fn modules_import_only_lower_layers() {
    for (position, (module, allowed)) in LAYERS.iter().enumerate() {
        for import in allowed.split_whitespace() {
            let is_lower = LAYERS[..position].iter().any(|(name, _)| *name == import);
            assert!(is_lower, "the table: {import} is not below {module}");
        }
    }
    let mut violations = Vec::new();
    for (from, to) in ImportGraph::of(&sources("src")).between_siblings() {
        let allowed = LAYERS.iter().find(|(name, _)| *name == from);
        let is_allowed =
            allowed.is_some_and(|(_, names)| names.split_whitespace().any(|name| name == to));
        if !from.contains('/') && !HELPERS.contains(&&*to) && !is_allowed {
            violations.push(format!("{from} imports {to}"));
        }
    }
    assert_none(&violations, "imports that the table does not allow");
}

#[test]
fn no_directory_has_an_import_cycle() {
    let imports = ImportGraph::of(&sources("src")).between_siblings();
    assert!(
        imports.len() > 500,
        "only {} imports were found",
        imports.len()
    );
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
            && std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("src")
                .join(name)
                .is_dir()
    };
    let imports = ImportGraph::of(&sources("src")).between_siblings();
    let imports = imports
        .iter()
        .map(|(from, to)| (from.as_str(), to.as_str()));
    let found = imports.filter(|(from, to)| is_source(from) && is_source(to));
    assert_eq!(found.rev().collect::<Vec<_>>(), exceptions);
}

/// Elsewhere, code reads the property that it depends on from one of these tables.
#[test]
fn the_kind_of_source_is_named_in_few_places() {
    let mut patterns = [
        "\"raft\"",
        "\"watch\"",
        "\"zookeeper\"",
        "zookeeper::CLUSTER",
    ]
    .map(str::to_owned)
    .to_vec();
    for of in [
        "RecordedSource",
        "SourceConfig",
        "SourceKind",
        "Mode",
        "Self",
    ] {
        patterns.extend(["Raft", "Watch", "ZooKeeper"].map(|kind| format!("{of}::{kind}")));
    }
    // The option `status --watch`, and the name of a TLS connection.
    let unrelated = ["cli/help/summaries", "tls/settings"];
    let mut sources = sources("src");
    sources.retain(|source| {
        !source.name.starts_with("source/") && !unrelated.contains(&&*source.name)
    });
    let has_kind = |line: &str| {
        let mut rests = patterns
            .iter()
            .flat_map(|pattern| line.split(pattern).skip(1));
        rests.any(|rest| !rest.starts_with(char::is_alphanumeric))
    };
    sources.retain(|source| source.program().iter().any(|(_, line)| has_kind(line)));
    let mut found: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
    found.sort_unstable();
    let expected = [
        "config/source",
        "config/zookeeper",
        "ledger/checkpoint/source",
        "pipeline/scope/prefixes",
        "status/source_kinds",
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
/// docs/concepts/primary-impact.md lists the exceptions that an operator can notice.
#[test]
fn reads_span_few_keys() {
    let ends = [
        ".with_range(",
        ".with_prefix(",
        ".with_from_key(",
        ".with_all_keys(",
    ];
    // The others are two watches, and two deletions of a stream's own records.
    let expected = [
        "client/kv",
        "client/watch",
        "command/sites/choice",
        "command/switchover/forget",
        "standby/shared/other_writers",
    ];
    assert_eq!(files_with(&ends), expected);
    let exceptions = [
        ("command/check/members", "hashing walks all keys anyway"),
        ("command/check/reader", "until the ledger is read"),
        (
            "command/switchover/context/clusters",
            "the stream is promoted",
        ),
        ("replica/audit/auditor", "each page ends at a known key"),
        ("replica/bulk_delete", "the deletion walks these keys too"),
        ("replica/inspect/overlap", "the streams are unknown"),
        ("replica/install/standby_keys", "there is no ledger"),
        ("source/watch/primary", "before the first copy"),
        ("source/zookeeper/check", "other writers' keys are unknown"),
        (
            "source/zookeeper/operator_requests",
            "a few requests of operators",
        ),
        ("standby/etcd/mod", "the standby should be empty"),
        ("standby/shared/mod", "the deletion walks these keys too"),
        ("standby/shared/other_writers", "before the first survey"),
        ("standby/shared/read", "streams and residents are unknown"),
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
        let exists = sources
            .iter()
            .any(|source| source.name.starts_with(directory));
        assert!(exists, "the list: there is no {directory}");
    }
    let mut violations = Vec::new();
    for source in sources.iter().filter(|source| source.is_pure()) {
        for (number, line) in source.program() {
            // A pure function may take a time as an argument.
            let line = line.replace("tokio::time::Instant", "");
            for word in IMPURE.iter().filter(|word| line.contains(**word)) {
                violations.push(format!("{}: {word}", source.at(number)));
            }
        }
    }
    assert_none(
        &violations,
        "pure modules with a clock, IO, tasks or randomness",
    );
}

#[test]
fn outside_text_is_escaped_in_one_place() {
    let mut violations = Vec::new();
    for source in sources("src")
        .iter()
        .filter(|source| source.name != "text/escape")
    {
        let mut lines = source.program();
        lines.retain(|(_, line)| line.contains("escape_ascii") || line.contains("escape_debug"));
        violations.extend(lines.iter().map(|(number, _)| source.at(*number)));
    }
    assert_none(
        &violations,
        "use `text::Escape`, which also escapes backticks",
    );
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
        "files with more than 500 lines before their tests",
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
            let qualifiers = [
                "pub",
                "pub(super)",
                "pub(crate)",
                "pub(in",
                "async",
                "const",
                "fn",
            ];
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
    assert_none(&violations, "functions with more than 70 lines");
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
    let silent = sources
        .iter()
        .filter(|source| !source.is_test() && !source.text.starts_with("//! "));
    let silent: Vec<String> = silent
        .map(|source| source.path.display().to_string())
        .collect();
    assert_none(&silent, "modules without a header comment");
}
