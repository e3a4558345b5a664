//! Tests mistakes and common spellings in a file with `sites`, and in the arguments beside it.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::assert_wording_and_numbers;
use etcd_syncer_harness::program::{assert_contains_all, run};

use super::config_values::{accepted, config, values};

const FILE: &str = "\
advertise-peer-url: http://127.0.0.1:3
sites:
  paris:
    endpoints: http://127.0.0.1:1
    on-open: open-paris
  berlin:
    endpoints: http://127.0.0.1:2
    on-open: open-berlin
lock-ttl: 7s
";

/// A line of [`FILE`], its replacement, the line that the error must name, and a word of the error.
/// `config` fails the test if it prints the password hunter2.
const MISTAKES: &[(usize, &str, usize, &str)] = &[
    (2, "site:", 2, "sites?"),
    (6, "  paris:", 6, "twice"),
    (6, "  new york:", 6, "letters"),
    (6, "  -berlin:", 6, "letters"),
    (6, "  köln:", 6, "ASCII"),
    (6, "  root:hunter2@berlin:", 6, "letters"),
    (6, "berlin:", 6, "indent"),
    (6, "    berlin:", 6, "indent"),
    (3, "  - paris:", 3, "indent"),
    (9, "  rome:\n    endpoints: 127.0.0.1:4", 2, "two"),
    (9, "  lock-ttl: 7s", 9, "indent"),
    (9, "    lock-ttl: 7s", 9, "indent"),
    (4, "", 3, "endpoints"),
    (7, "    endpoints:", 6, "endpoints"),
    (7, "    endpoint: 127.0.0.1:2", 7, "endpoints?"),
    (7, "    standby-endpoints: 127.0.0.1:2", 7, "endpoints?"),
    (7, "\tendpoints: 127.0.0.1:2", 7, "tab"),
    (7, "    endpoints: “127.0.0.1:2”", 7, "quotes"),
    (7, "    endpoints: 127.0.0.1", 7, ":2379"),
    (4, "    endpoints: root:hunter2@127.0.0.1:1", 4, "paris"),
    (8, "    endpoints: 127.0.0.1:4", 8, "twice"),
    (8, "  cacert: ca.crt", 8, "indent"),
    (8, "cacert: ca.crt", 8, "indent"),
    (8, "    password: hunter2", 8, "password-file"),
    (8, "    hunter2: root", 8, "password-file"),
    (8, "    password-file: hunter2", 8, "berlin"),
    (5, "    password-file: hunter2", 5, "paris"),
    (8, "    user:hunter2", 8, "colon"),
    (9, "primary-endpoints: 127.0.0.1:1", 9, "endpoints"),
    (9, "standby-password-file: hunter2", 9, "password-file"),
    (9, "peer-cert-file: a.crt", 9, "site"),
    (9, "on-open: echo hunter2", 9, "site"),
    (9, "include-prefix: /a", 9, "primary-*"),
    (9, "rewrite-prefix: /a=/b", 9, "primary-*"),
    (9, "shared: true", 9, "primary-*"),
    (9, "on-new-history: copy", 9, "sites"),
];

#[tokio::test]
async fn each_mistake_gets_its_line_and_a_remedy() -> Result<()> {
    let mut errors = String::new();
    let mut unhelpful = String::new();
    for &(number, text, named, word) in MISTAKES {
        let mut lines = Vec::from_iter(FILE.lines());
        lines[number - 1] = text;
        let outcome = config(lines.join("\n"), &[], &[]).await?;
        let error = outcome.err().context(text)?;
        let case = format!("{text:?} in line {number}\n{error}\n");
        if assert_contains_all(&error, &[&format!("s.yaml: line {named}:"), word]).is_err() {
            unhelpful += &case;
        }
        errors += &case;
    }
    ensure!(unhelpful.is_empty(), "{unhelpful}");
    assert_wording_and_numbers("config-sites-mistakes", &errors);
    Ok(())
}

#[tokio::test]
async fn arguments_name_a_site_and_never_a_role() -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("s.yaml"), FILE)?;
    let mut errors = String::new();
    for (words, fact) in [
        ("switch", "--to=berlin"),
        ("promote", "--to=paris"),
        ("seed seed.db", "--to=berlin"),
        ("switch --to Berlin", "paris or berlin"),
        ("rejoin rome", "paris or berlin"),
        ("promote --to berlin --all-streams", "--all-streams"),
        ("config --standby-endpoints=127.0.0.1:2", "site"),
    ] {
        let args = Vec::from_iter(words.split(' ').chain(["--config=s.yaml"]));
        let output = run(directory.path(), &args, &[]).await?;
        output.assert_code(64)?;
        let error = output.stderr;
        assert_contains_all(&error, &[fact, "hint:"])?;
        errors += &error;
    }
    for name in ["PRIMARY_PASSWORD", "STANDBY_PASSWORD", "ON_OPEN"] {
        let variable = format!("ETCD_SYNCER_{name}");
        let outcome = config(FILE, &[], &[(&variable, "hunter2")]).await?;
        let error = outcome.err().context(name)?;
        assert_contains_all(&error, &[&variable, "hint:"])?;
        errors += &error;
    }
    assert_wording_and_numbers("config-sites-arguments", &errors);
    Ok(())
}

#[tokio::test]
async fn other_spellings_and_the_output_of_config_mean_the_same() -> Result<()> {
    let printed = accepted(config(FILE, &[], &[]).await?)?;
    let facts = ["sites:", "  paris:", "open-paris", "open-berlin", "fence-primary: true"];
    assert_contains_all(&printed, &facts)?;
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let inline = FILE
        .replace("\n    endpoints", " {endpoints")
        .replace("\n    on-open: open-paris", ", on-open: open-paris}")
        .replace("\n    on-open: open-berlin", ", on-open: open-berlin}");
    let files: [Vec<u8>; 8] = [
        printed.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into(),
        inline.into(),
        FILE.replace("  ", "    ").into(),
        FILE.replace('\n', "  # a note\n\n").into(),
        FILE.replace("endpoints: ", "endpoints:\n    - ").into(),
        format!("---\n{}", FILE.replace("paris:", "\"paris\":")).into(),
    ];
    for file in files {
        let text = String::from_utf8_lossy(&file).into_owned();
        let again = accepted(config(file, &[], &[]).await?).context(text.clone())?;
        assert_eq!(values(&again), values(&printed), "{text}");
    }
    Ok(())
}
