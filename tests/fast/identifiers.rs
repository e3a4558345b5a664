//! Checks that the log events that tests look for exist. A test that an event is absent would pass
//! forever if its identifier were misspelled or renamed.

use std::collections::BTreeSet;

use etcd_syncer_harness::sources::sources;

/// The methods of `Syncer` that take the identifier of an event.
const METHODS: [&str; 3] = ["has_logged", "wait_logged", "events"];

fn literals(code: &str) -> impl Iterator<Item = &str> {
    code.split('"').skip(1).step_by(2)
}

/// The literals that `code` passes to one of `METHODS`, directly or in a `for id in [..]` loop.
fn events_in(code: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for method in METHODS {
        let call = format!(".{method}(");
        for (at, _) in code.match_indices(&call) {
            let argument = code[at + call.len()..].split(')').next().unwrap();
            found.extend(literals(argument));
            let function = code[..at].rsplit("fn ").next().unwrap();
            if argument == "id"
                && let Some((_, list)) = function.rsplit_once("for id in [")
            {
                found.extend(literals(list.split(']').next().unwrap()));
            }
        }
    }
    found
}

#[test]
fn events_are_found_in_calls_and_loops() {
    let code = r#"fn test() {
        ensure!(syncer.has_logged("a")?, "text");
        for id in ["b", "c"] { syncer.wait_logged(id).await?; }
        response.events().len();
    }"#;
    assert_eq!(events_in(code), ["a", "b", "c"]);
}

#[test]
fn every_event_that_a_test_looks_for_exists() {
    let program = sources("src");
    let tests = sources("tests");
    let lines = program.iter().flat_map(|source| source.program());
    let known: BTreeSet<&str> = lines.flat_map(|(_, line)| literals(line)).collect();
    let mut count = 0;
    let mut unknown = Vec::new();
    for test in tests.iter().filter(|test| test.name != "fast/identifiers") {
        for id in events_in(&test.text) {
            count += 1;
            if !known.contains(id) {
                unknown.push(format!("{}: {id}", test.path.display()));
            }
        }
    }
    assert!(count > 20, "only {count} events were found");
    assert!(unknown.is_empty(), "not in src: {unknown:#?}");
}
