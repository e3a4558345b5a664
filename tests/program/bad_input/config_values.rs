//! Tests how option values are parsed from flags, variables and the configuration file. Uses
//! `etcd-syncer config`, which opens no connection.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::assert_wording_and_numbers;
use etcd_syncer_harness::program::{assert_contains_all, last_error, run};

const SAMPLE: &str = include_str!("../../../deploy/etcd-syncer.yaml");

/// Runs `config`. Returns the printed settings, or the error message if they are refused.
pub(super) async fn config(
    file: impl AsRef<[u8]>,
    flags: &[&str],
    envs: &[(&str, &str)],
) -> Result<Result<String, String>> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("s.yaml"), file)?;
    let args = [&["config", "--config=s.yaml"], flags].concat();
    let envs = [&[("HOME", "/home/me")], envs].concat();
    let output = run(directory.path(), &args, &envs).await?;
    ensure!(!output.printed().contains("hunter2"), "{output:?}");
    ensure!(matches!(output.code, Some(0 | 64)), "{output:?}");
    Ok(if output.is_success() { Ok(output.stdout) } else { Err(last_error(&output.stderr)) })
}

pub(super) fn accepted(outcome: Result<String, String>) -> Result<String> {
    outcome.map_err(anyhow::Error::msg)
}

/// Returns the printed settings without the comments that state their sources.
pub(super) fn values(printed: &str) -> Vec<&str> {
    let lines = printed.lines().filter_map(|line| line.rsplit_once(" # "));
    lines.map(|(setting, _)| setting.trim_end()).collect()
}

/// Passes one value as a flag, as a variable, and in line 1 of the file, and returns each outcome.
async fn everywhere(name: &str, value: &str) -> Result<[Result<String, String>; 3]> {
    let required =
        ["primary-peer-urls", "listen-peer-url", "advertise-peer-url", "standby-endpoints"];
    let others = required.into_iter().filter(|other| *other != name);
    let rest: String = others.flat_map(|option| [option, ": http://127.0.0.1:1\n"]).collect();
    let variable = format!("ETCD_SYNCER_{}", name.replace('-', "_").to_uppercase());
    Ok([
        config(&rest, &[&format!("--{name}={value}")], &[]).await?,
        config(&rest, &[], &[(&variable, value)]).await?,
        config(format!("{name}: {value}\n{rest}"), &[], &[]).await?,
    ])
}

#[tokio::test]
async fn common_spellings_of_values_are_accepted() -> Result<()> {
    let both = "http://a:1,http://b:2";
    for (name, input, expected) in [
        ("lock-ttl", "300 S", "5m"),
        ("batch-bytes-max", "1MiB", "1048576"),
        ("receive-bytes-max", "512Mi", "536870912"),
        ("snapshot-bytes-max", "1.5 GB", "1500000000"),
        ("primary-insecure-skip-tls-verify", "True", "true"),
        ("primary-insecure-skip-tls-verify", "yes", "true"),
        ("peer-insecure-skip-tls-verify", "No", "false"),
        ("log-format", "JSON", "json"),
        ("primary-peer-urls", "http://a:1 http://b:2,", both),
        ("standby-endpoints", "a:1\n  b:2\n", both),
        ("advertise-peer-url", "HTTP://HOST:2380/", "http://host:2380"),
        ("data-dir", "~/x", "/home/me/x"),
        ("capture", "~x/~", "~x/~"),
    ] {
        for outcome in everywhere(name, input).await? {
            let printed = accepted(outcome)?;
            let expected = format!("{name}: {expected}");
            ensure!(values(&printed).contains(&&*expected), "{expected}\n{printed}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn values_are_refused_with_the_cause_and_the_line() -> Result<()> {
    let mut errors = String::new();
    for (name, input, fact) in [
        ("lock-ttl", "5M", "5m"),
        ("lock-ttl", "5", ""),
        ("lock-ttl", "25h", "1 day"),
        ("standby-timeout", "5months", "1 day"),
        ("check-every", "500000000000y", "366 days"),
        ("batch-bytes-max", "65.536", ""),
        ("primary-peer-urls", "http://a", ":2380"),
        ("standby-endpoints", "a", ":2379"),
        ("advertise-peer-url", "http://[fd00::1]", ":2390"),
        ("advertise-peer-url", "http://fd00::1:2", ""),
        ("standby-password-file", "/hunter2", "No such file"),
    ] {
        let places = ["", "", "s.yaml: line 1"];
        for (outcome, place) in everywhere(name, input).await?.into_iter().zip(places) {
            let error = outcome.err().context(input)?;
            assert_contains_all(&error, &[name, fact, place])?;
            errors += &error;
        }
    }
    assert_wording_and_numbers("config-invalid-values", &errors);
    Ok(())
}

#[tokio::test]
async fn the_address_of_an_ipv6_node_gets_brackets() -> Result<()> {
    let manifest =
        include_str!("../../../deploy/kubernetes/components/host-network/stateful-set.yaml");
    let (_, template) = manifest.rsplit_once("value: ").context("a URL")?;
    for (node, host) in [("fd00::1", "[fd00::1]"), ("10.0.0.1", "10.0.0.1")] {
        let url = template.replace("$(NODE_ADDRESS)", node);
        let printed = config(SAMPLE, &[], &[("ETCD_SYNCER_ADVERTISE_PEER_URL", &url)]).await?;
        assert_contains_all(
            &accepted(printed)?,
            &[&format!("advertise-peer-url: http://{host}:2390")],
        )?;
    }
    Ok(())
}

#[tokio::test]
async fn only_a_misspelt_variable_is_refused() -> Result<()> {
    let full = |name| format!("ETCD_SYNCER_{name}");
    let mut errors = String::new();
    for (input, expected) in [
        ("STANDBY_ENDPOINT", "STANDBY_ENDPOINTS"),
        ("STANDBY_PASWORD", "STANDBY_PASSWORD"),
        ("STANDBY_CERT_FILE", "STANDBY_CERT"),
    ] {
        let refused = config(SAMPLE, &[], &[(&full(input), "hunter2")]).await?;
        let error = refused.err().context(input)?;
        assert_contains_all(&error, &[&full(input), &full(expected)])?;
        errors += &error;
    }
    assert_wording_and_numbers("config-misspelt-variables", &errors);
    let from_kubernetes = "SERVICE_HOST SERVICE_PORT_PEER PORT PORT_2390_TCP_ADDR STANDBY_PORT";
    let from_project = "STANDBY_LEASE_TTL KEEP REWRITE COMMIT TEST_KEYS ETCD_3_6";
    // `STREAMS` resembles `STREAM`, but a script may use it for itself and pass `--stream`.
    let names = [from_kubernetes, from_project, "VERSION OPTS STREAMS"];
    let names: Vec<String> = names.iter().flat_map(|text| text.split(' ')).map(full).collect();
    let envs: Vec<_> = names.iter().map(|name| (name.as_str(), "x")).collect();
    let printed = accepted(config(SAMPLE, &["--stream=x"], &envs).await?)?;
    let notes: Vec<&str> =
        printed.lines().filter(|line| line.contains("ETCD_SYNCER_OPTS")).collect();
    ensure!(!notes.is_empty(), "{printed}");
    assert_wording_and_numbers("config-unknown-variable", &notes.join("\n"));
    Ok(())
}

/// A file that repeats a default would keep it when a later release has a better one.
#[tokio::test]
async fn sample_config_shows_the_defaults_and_sets_none() -> Result<()> {
    let plain = accepted(config(SAMPLE, &[], &[]).await?)?;
    let is_unchanged = async |line: &str, replacement: &str| -> Result<bool> {
        let changed = SAMPLE.replace(&format!("\n{line}\n"), &format!("\n{replacement}\n"));
        let printed = config(changed, &[], &[]).await?;
        Ok(printed.is_ok_and(|printed| values(&printed) == values(&plain)))
    };
    for line in SAMPLE.lines() {
        let Some((key, _)) = line.trim_start().split_once(": ") else {
            continue;
        };
        let Some(name) = key.strip_prefix('#') else {
            ensure!(!is_unchanged(line, "").await?, "{line} is the default");
            continue;
        };
        let mut defaults = plain.lines().filter(|setting| setting.ends_with("# default"));
        let has_default = defaults.any(|setting| setting.starts_with(&format!("{name}: ")));
        // The line of `archive-keep` is an example.
        if has_default && name != "archive-keep" {
            ensure!(
                is_unchanged(line, &line.replacen('#', "", 1)).await?,
                "{line} is not the default"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn sample_config_is_read_alike_in_any_encoding_or_line_ending() -> Result<()> {
    let plain = accepted(config(SAMPLE, &[], &[]).await?)?;
    let windows = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
    let variants: [Vec<u8>; _] = [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
        SAMPLE.replace('\n', "\r").into(),
        SAMPLE.replace('\n', " \t\n\n").into(),
        SAMPLE.replace(":2379\n", ":2379,\n").into(),
        SAMPLE.replace("lib/etcd-syncer\n", "lib/etcd-syncer\u{a0}\n").into(),
        SAMPLE.replace("#batch-ops-max: 1000", "\"batch-ops-max\" : '1000'").into(),
        // The output of `config` must itself be a valid configuration file.
        plain.clone().into(),
    ];
    for (number, variant) in variants.iter().enumerate() {
        let printed = accepted(config(variant, &[], &[]).await?).context(number)?;
        ensure!(values(&printed) == values(&plain), "{number}: {printed}");
    }
    Ok(())
}

#[tokio::test]
async fn config_file_error_is_reported_with_its_line() -> Result<()> {
    let mut errors = String::new();
    for second_line in [
        &b"stream: b"[..],
        b"standby-endpoints:",
        b"listen-status: [::]:2391",
        b"```",
        b"lock_ttl: 5s",
        b"# K\xf6ln",
        b"#\0 \0U\0T\0F\0",
        b"\tlock-ttl: 5s",
        "lock-ttl:\u{a0}5s".as_bytes(),
        "data-dir: \u{201c}/x\u{201d}".as_bytes(),
    ] {
        let refused = config([b"stream: a\n", second_line, b"\n"].concat(), &[], &[]).await?;
        let case = second_line.escape_ascii().to_string();
        let error = refused.err().with_context(|| case.clone())?;
        assert_contains_all(&error, &["s.yaml: line 2: "])?;
        errors += &format!("> {case}\n{error}\n");
    }
    assert_wording_and_numbers("config-file-syntax-errors", &errors);
    Ok(())
}

#[tokio::test]
async fn config_prints_the_source_of_each_setting() -> Result<()> {
    let envs = [("ETCD_SYNCER_LOCK_TTL", "7s"), ("ETCD_SYNCER_STANDBY_PASSWORD", "hunter2")];
    let file = "capture: /c\nstream: other\nlock-ttl: 5s\nadvertise-peer-url: http://c:2390\n\
                primary-endpoints: http://a:2379\nstandby-endpoints: http://b:2379\n";
    let printed = accepted(config(file, &["--stream=s"], &envs).await?)?;
    let words: Vec<&str> = printed.split_whitespace().collect();
    let lines = [
        "stream: s # command line",
        "lock-ttl: 7s # ETCD_SYNCER_LOCK_TTL",
        "capture: /c # s.yaml:1",
        "tls-min-version: TLS1.2 # default",
        "standby-password: (not shown) # ETCD_SYNCER_STANDBY_PASSWORD",
    ];
    assert_contains_all(&words.join(" "), &lines)?;
    let printed = accepted(config(file, &["--json"], &envs).await?)?;
    let report: serde_json::Value = serde_json::from_str(&printed)?;
    let capture = serde_json::json!({
        "name": "capture", "value": "/c", "source": "file", "file": "s.yaml", "line": 1
    });
    ensure!(report["settings"].as_array().is_some_and(|all| all.contains(&capture)), "{report}");
    Ok(())
}
