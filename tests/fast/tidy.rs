//! Rules of the tree that a compiler does not know: who may import whom, what pure modules keep away
//! from, how long files, functions and lines may be.

use std::collections::BTreeSet;

use super::sources::{Source, sources};

/// Each folder with what it may import. A folder imports only what stands above it here, so nothing
/// runs in circles, and nothing but the command line knows the whole.
const IMPORTS: &[(&str, &str)] = &[
    // Every module may import it.
    ("text", ""),
    ("tls", ""),
    ("etcd", "tls"),
    ("exit", "etcd"),
    ("client", "etcd exit"),
    ("pipeline", "etcd"),
    ("ledger", "etcd exit pipeline"),
    ("snapshot", "etcd pipeline"),
    ("peer", "etcd exit tls"),
    ("learner", "etcd exit peer pipeline"),
    (
        "replica",
        "client etcd exit ledger peer pipeline snapshot tls",
    ),
    ("zookeeper", "client etcd exit ledger pipeline replica tls"),
    ("config", "client etcd exit pipeline replica tls zookeeper"),
    (
        "status",
        "client etcd exit learner ledger peer pipeline replica tls zookeeper",
    ),
    (
        "replay",
        "etcd exit learner ledger peer pipeline replica snapshot",
    ),
    (
        "watch",
        "client config etcd exit ledger pipeline replica snapshot",
    ),
    (
        "switchover",
        "client config etcd exit ledger pipeline replay replica snapshot tls watch",
    ),
    (
        "daemon",
        "client config etcd exit learner ledger peer pipeline replay replica status \
         switchover tls watch zookeeper",
    ),
    (
        "attach",
        "client config etcd exit peer pipeline replica switchover tls watch",
    ),
    (
        "cli",
        "attach client config daemon etcd exit learner pipeline replay replica snapshot status \
         switchover tls zookeeper",
    ),
    ("main", "cli"),
    ("lib", ""),
];

/// Modules in which there is no clock, no socket, no file, no task and no chance, in addition to
/// every file whose first comment says "Pure."
const PURE: &[&str] = &[
    "attach/judge",
    "attach/report",
    "cli/status/lines",
    "daemon/guard/duties",
    "daemon/guard/renewals",
    "daemon/raft/advice",
    "etcd/base64",
    "etcd/commands",
    "etcd/fingerprint",
    "etcd/ids",
    "etcd/member",
    "etcd/pager/",
    "etcd/range",
    "etcd/range_set",
    "etcd/schema",
    "etcd/secret",
    "etcd/version",
    "etcd/wal/remainder",
    "etcd/wal/decoder",
    "etcd/wal/entries",
    "etcd/wal/error",
    "etcd/wal/frame",
    "etcd/wal/log",
    "etcd/wal/name",
    "etcd/wal/reading",
    "etcd/wal/record",
    "etcd/wal/survey",
    "etcd/wal/writer",
    "etcd/wire",
    "learner/ack",
    "learner/convert",
    "learner/history",
    "learner/lag",
    "learner/log",
    "learner/membership",
    "learner/node",
    "learner/overlap",
    "learner/patience",
    "learner/receive",
    "learner/reorder",
    "learner/unheard",
    "learner/waiting",
    "ledger/",
    "peer/codec/",
    "peer/filter",
    "peer/handshake",
    "peer/kind",
    "peer/pause",
    "peer/snapshot/progress",
    "peer/voter",
    "pipeline/",
    "replay/offline/committed",
    "replay/offline/effects",
    "replay/offline/election",
    "replay/offline/recovery",
    "replay/offline/snap",
    "replay/offline/store",
    "replay/report",
    "replica/compare",
    "replica/events",
    "replica/install/diff",
    "replica/install/past",
    "replica/leased",
    "replica/lock/state",
    "replica/merging",
    "replica/pace",
    "replica/proof",
    "replica/standby/ordered/proposal",
    "replica/standby/ordered/validation",
    "replica/standby/request",
    "replica/standby/shared/rule",
    "replica/stray/suspects",
    "replica/stray/watermark",
    "snapshot/bbolt/",
    "snapshot/compose",
    "snapshot/contents",
    "snapshot/error",
    "snapshot/keys/",
    "snapshot/read",
    "snapshot/saved",
    "snapshot/seed",
    "snapshot/state",
    "snapshot/store/",
    "snapshot/values",
    "status/pace",
    "status/sync",
    "switchover/advice",
    "watch/events",
    "watch/leases",
    "watch/mirror",
    "watch/overlay",
    "watch/packed",
    "watch/progress",
    "switchover/check/difference",
    "zookeeper/client/codec",
    "zookeeper/hold",
    "zookeeper/identity",
    "zookeeper/mirror",
    "zookeeper/path",
    "zookeeper/view",
    "zookeeper/walk",
];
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

const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
const LINE_CHARS_MAX: usize = 100;

impl Source {
    fn is_pure(&self) -> bool {
        let mut head = self.text.lines().take_while(|line| line.starts_with("//!"));
        head.any(|line| line.ends_with(" Pure."))
            || PURE.iter().any(|pure| match pure.strip_suffix('/') {
                Some(_) => self.name.starts_with(pure),
                None => self.name == *pure,
            })
    }
}

fn assert_none(violations: &[String], rule: &str) {
    assert!(
        violations.is_empty(),
        "{rule}:\n  {}",
        violations.join("\n  ")
    );
}

/// The modules of this crate that a text names.
fn imports(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for root in ["crate::", "etcd_syncer::"] {
        for (at, _) in text.match_indices(root) {
            let whole = text[..at]
                .chars()
                .next_back()
                .is_none_or(|before| !before.is_alphanumeric() && before != '_' && before != '$');
            if whole {
                found.extend(heads(&text[at + root.len()..]));
            }
        }
    }
    found
}

/// The first names of a path: one, or those of a list in braces.
fn heads(path: &str) -> Vec<String> {
    let Some(list) = path.strip_prefix('{') else {
        return vec![head(path)];
    };
    let mut depth = 0;
    let mut starts = vec![0];
    for (at, byte) in list.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 0 => break,
            b'}' => depth -= 1,
            b',' if depth == 0 => starts.push(at + 1),
            _ => {}
        }
    }
    let heads = starts.iter().map(|start| head(list[*start..].trim_start()));
    heads.filter(|name| !name.is_empty()).collect()
}

fn head(path: &str) -> String {
    path.chars()
        .take_while(|c| c.is_alphanumeric() || *c == '_')
        .collect()
}

#[test]
fn modules_import_only_what_stands_below_them() {
    for (place, (module, allowed)) in IMPORTS.iter().enumerate() {
        for import in allowed.split_whitespace() {
            let below = IMPORTS[..place].iter().any(|(name, _)| *name == import);
            assert!(below, "the table: {import} does not stand above {module}");
        }
    }
    let mut violations = Vec::new();
    for source in sources("src") {
        let module = source.module();
        let row = IMPORTS.iter().find(|(name, _)| *name == module);
        let Some((_, allowed)) = row else {
            violations.push(format!(
                "{}: {module} is not in the table",
                source.path.display()
            ));
            continue;
        };
        let lines: Vec<&str> = source.program().iter().map(|(_, line)| *line).collect();
        for import in imports(&lines.join("\n")) {
            let known = IMPORTS.iter().any(|(name, _)| *name == import);
            let is_allowed = allowed.split_whitespace().any(|name| name == import);
            if known && import != module && import != "text" && !is_allowed {
                violations.push(format!("{} imports {import}", source.path.display()));
            }
        }
    }
    assert_none(&violations, "imports that the table does not allow");
}

#[test]
fn imports_are_found_in_every_form() {
    let text = "use crate::a::B;\nuse crate::{c, d::{e, f}, g::*};\nlet x: crate::h::I = 1;\n\
                $crate::no::J; mycrate::no::K; etcd_syncer::l::m();\n";
    let found: Vec<String> = imports(text).into_iter().collect();
    assert_eq!(found, ["a", "c", "d", "g", "h", "l"]);
}

#[test]
fn pure_modules_are_pure() {
    let sources = sources("src");
    for name in PURE {
        let exists = sources.iter().any(|source| match name.strip_suffix('/') {
            Some(folder) => source.module() == folder || source.name.starts_with(name),
            None => source.name == *name,
        });
        assert!(exists, "the list: there is no {name}");
    }
    let mut violations = Vec::new();
    for source in sources.iter().filter(|source| source.is_pure()) {
        for (number, line) in source.program() {
            for word in IMPURE.iter().filter(|word| line.contains(**word)) {
                violations.push(format!("{}: {word}", source.at(number)));
            }
        }
    }
    assert_none(
        &violations,
        "pure modules with a clock, IO, tasks or chance",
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

/// Where functions begin, and how many lines they have; as the formatter lays them out, a body ends
/// with a brace under the function's first letter.
fn functions(lines: &[(usize, &str)]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    for (at, (first, line)) in lines.iter().enumerate() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let starts = code.split_whitespace().take_while(|word| {
            let qualifiers = ["pub", "pub(super)", "pub(crate)", "async", "const", "fn"];
            qualifiers.contains(word)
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
fn lines_are_short_and_nothing_is_left_over() {
    // In pieces, as this file is read too.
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
            // A text that cannot be broken is left as it is by the formatter too.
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

/// True in the middle of a text that goes on in the next line, and for one that ends a line.
fn is_text(line: &str) -> bool {
    line.ends_with('\\') || line.contains('"')
}

#[test]
fn every_module_says_what_it_is() {
    let sources = sources("src");
    let silent = sources
        .iter()
        .filter(|source| !source.is_test() && !source.text.starts_with("//! "));
    let silent: Vec<String> = silent
        .map(|source| source.path.display().to_string())
        .collect();
    assert_none(&silent, "modules without a word about them at the top");
}
