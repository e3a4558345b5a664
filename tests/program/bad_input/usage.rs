//! Tests usage errors in flags, environment variables and the configuration file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::{assert_contains_all, last_error, run};
use etcd_syncer_harness::{as_strs, assert_wording_and_numbers, free_port};

const USAGE: i32 = 64;
/// The exit code for a data directory that is a file. It proves that the configuration was
/// accepted.
const DATA_DIR: i32 = 21;

const REQUIRED: [(&str, &str); 4] = [
    ("primary-peer-urls", "http://127.0.0.1:1"),
    ("listen-peer-url", "http://127.0.0.1:2"),
    ("advertise-peer-url", "http://127.0.0.1:2"),
    ("standby-endpoints", "127.0.0.1:3"),
];

/// Returns the arguments of `run` with all required options. `changes` sets options, or omits those
/// with the value `None`.
fn flags(changes: &[(&str, Option<&str>)]) -> Vec<String> {
    let mut args = vec!["run".to_owned()];
    for (option, value) in REQUIRED {
        if changes.iter().all(|(changed, _)| *changed != option) {
            args.push(format!("--{option}={value}"));
        }
    }
    for (option, value) in changes {
        args.extend(value.map(|value| format!("--{option}={value}")));
    }
    args
}

/// Asserts that the command exits with `code` and that its error contains `facts`. Returns the
/// error.
async fn failure(
    directory: &Path,
    args: &[String],
    envs: &[(&str, &str)],
    code: i32,
    facts: &[&str],
) -> Result<String> {
    let output = run(directory, &as_strs(args), envs).await?;
    output.assert_code(code)?;
    let error = last_error(&output.stderr);
    assert_contains_all(&error, facts).with_context(|| format!("{args:?}"))?;
    Ok(error)
}

#[tokio::test]
async fn promote_with_only_a_backup_leads_to_a_restore() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = "primary-endpoints: http://127.0.0.1:1\narchive: file:///backups\n";
    std::fs::write(directory.path().join("backup.yaml"), file)?;
    let args = ["promote", "--config=backup.yaml"].map(str::to_owned);
    let facts = ["--standby-endpoints", "restore.md"];
    failure(directory.path(), &args, &[], USAGE, &facts).await?;
    Ok(())
}

#[tokio::test]
async fn invalid_option_is_reported_with_the_valid_form() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut errors = String::new();
    for (option, value, fact) in [
        ("primary-peer-urls", "127.0.0.1:2380", "https://10.0.0.1:2380"),
        ("primary-peer-urls", "http://127.0.0.1:1,ftp://h", "ftp://h"),
        ("standby-endpoints", "http://", ""),
        ("listen-peer-url", "http://etcd.example.com:2380", "http://0.0.0.0:2390"),
        ("listen-peer-url", "http://0.0.0.0", ":2390"),
        ("advertise-peer-url", "10.0.0.1", "https://10.0.0.1:2380"),
        ("listen-status", "2391", "IP:PORT"),
        ("stream", "a/b", ""),
        ("stream", "a b", ""),
        ("stream", "..", ""),
        ("history", "none", "auto, keep, last"),
        ("log-format", "xml", "text, json"),
        ("batch-ops-max", "0", " 1"),
        ("receive-bytes-max", "1", "16777216"),
        ("standby-timeout", "5 parsecs", ""),
        ("standby-timeout", "0s", ""),
        ("include-prefix", "", ""),
        ("include-prefix", "a/, b/", "\\x20"),
        ("include-prefix", "a\\q", "\\xHH"),
        ("include-prefix", "-etcd-syncer-meta-/x", ""),
        ("exclude-prefix", "a/,,b/", ""),
        ("exclude-prefix", "-etcd-syncer-meta-/x", ""),
        ("rewrite-prefix", "a/", "FROM=TO"),
        ("rewrite-prefix", "a/=", ""),
        ("rewrite-prefix", "a/=b/,a/=c/", ""),
        ("rewrite-prefix", "a/=-etcd-syncer-meta-/", ""),
        ("rewrite-prefix", "a/=b/", "--exclude-prefix"),
    ] {
        let args = flags(&[(option, Some(value))]);
        let flag = format!("--{option}");
        let error = failure(directory.path(), &args, &[], USAGE, &[&flag, fact]).await?;
        errors += &format!("$ {flag}={value}\n{error}\n");
    }
    assert_wording_and_numbers("usage-invalid-options", &errors);
    Ok(())
}

#[tokio::test]
async fn https_url_requires_a_trusted_ca() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (url, mut errors) = ("https://127.0.0.1:9", String::new());
    for (option, ca_option) in [
        ("primary-peer-urls", "--peer-trusted-ca-file"),
        ("listen-peer-url", "--peer-trusted-ca-file"),
        ("standby-endpoints", "--standby-cacert"),
        ("primary-endpoints", "--primary-cacert"),
    ] {
        let args = flags(&[(option, Some(url))]);
        let facts = [url, ca_option, "insecure-skip-tls-verify"];
        errors += &failure(directory.path(), &args, &[], USAGE, &facts).await?;
    }
    assert_wording_and_numbers("usage-https-without-ca", &errors);
    Ok(())
}

/// Covers prefixes that are valid alone but conflict, from flags, the environment and the file.
#[tokio::test]
async fn conflicting_prefixes_are_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let mut errors = String::new();
    for (more, facts) in [
        ("--exclude-prefix=c/", &["--exclude-prefix c/"][..]),
        ("--exclude-prefix=a", &["--include-prefix a/"]),
        ("--rewrite-prefix=c/=d/", &["--rewrite-prefix c/=d/"]),
        ("--rewrite-prefix=a/=b/x/", &["a/", "b/x/"]),
        ("--rewrite-prefix=a/=c/ --rewrite-prefix=b/=c/x", &["a/x", "b/", "c/x"]),
    ] {
        let mut args = flags(&[("include-prefix", Some("a/,b/"))]);
        args.extend(more.split(' ').map(str::to_owned));
        errors += &failure(directory, &args, &[], USAGE, facts).await?;
    }
    let text = "rewrite-prefix: [a/=c/]\nexclude-prefix: x/\n";
    std::fs::write(directory.join("syncer.yaml"), text)?;
    let args = flags(&[("config", Some("syncer.yaml"))]);
    for (included, fact) in [("a/,b/", "--exclude-prefix x/"), ("", "--include-prefix")] {
        let envs = [("ETCD_SYNCER_INCLUDE_PREFIX", included)];
        errors += &failure(directory, &args, &envs, USAGE, &[fact]).await?;
    }
    assert_wording_and_numbers("usage-conflicting-prefixes", &errors);
    Ok(())
}

#[tokio::test]
async fn missing_or_unknown_option_is_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let mut errors = String::new();
    for (omitted, option) in [
        ("primary-peer-urls", "primary-endpoints"),
        ("advertise-peer-url", "advertise-peer-url"),
        ("standby-endpoints", "standby-endpoints"),
    ] {
        let variable = format!("ETCD_SYNCER_{}", option.replace('-', "_").to_uppercase());
        let args = flags(&[(omitted, None)]);
        let flag = format!("--{option}");
        errors += &failure(directory, &args, &[], USAGE, &[&flag, &variable, "--config"]).await?;
    }
    assert_wording_and_numbers("usage-missing-options", &errors);
    let args = flags(&[("standby-endpoint", Some("http://127.0.0.1:3"))]);
    failure(directory, &args, &[], USAGE, &["--standby-endpoint"]).await?;
    failure(directory, &["follow".to_owned()], &[], USAGE, &["follow"]).await?;
    run(directory, &["--version"], &[]).await?.assert_success()
}

#[tokio::test]
async fn invalid_config_file_is_reported_with_path_and_line() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("syncer.yaml");
    let args = flags(&[("config", file.to_str())]);
    let path = file.to_str().context("the path is not UTF-8")?;
    let mut errors = failure(directory.path(), &args, &[], USAGE, &[path, "No such file"]).await?;
    for (text, facts) in [
        ("stream: one\nstandby-endpoint: a\n", &[path, "standby-endpoint", "line 2"][..]),
        ("batch-ops-max: many\n", &[path, "--batch-ops-max", "line 1"]),
        ("primary-peer-urls: {a: b}\n", &[path]),
        ("stream: [\n", &[path, "line"]),
    ] {
        std::fs::write(&file, text)?;
        errors += &failure(directory.path(), &args, &[], USAGE, facts).await?;
    }
    assert_wording_and_numbers("usage-invalid-config-file", &errors);
    Ok(())
}

#[tokio::test]
async fn config_file_accepts_comma_separated_and_yaml_lists() -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("occupied"), "")?;
    let file = directory.path().join("syncer.yaml");
    let rest = "listen-peer-url: http://127.0.0.1:2\nadvertise-peer-url: http://127.0.0.1:2/\n\
                standby-endpoints: 127.0.0.1:3\ndata-dir: occupied\nbatch-ops-max: 10\n\
                standby-timeout: 500ms\nhistory: keep\n";
    let args = ["run".to_owned(), "--config=syncer.yaml".to_owned()];
    let mut errors = String::new();
    for (urls, code, fact) in [
        ("http://a:1, http://b:2", DATA_DIR, "occupied"),
        ("[http://a:1, 'http://b:2']", DATA_DIR, "occupied"),
        ("\n  - http://a:1\n  - http://b:2", DATA_DIR, "occupied"),
        ("http://a:1,ftp://b", USAGE, "ftp://b"),
        ("[http://a:1, ftp://b]", USAGE, "ftp://b"),
        ("[]", USAGE, "--primary-endpoints"),
    ] {
        std::fs::write(&file, format!("primary-peer-urls: {urls}\n{rest}"))?;
        errors += &failure(directory.path(), &args, &[], code, &[fact]).await?;
    }
    assert_wording_and_numbers("usage-config-file-lists", &errors);
    Ok(())
}

#[tokio::test]
async fn flags_override_the_environment_which_overrides_the_file() -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(
        directory.path().join("syncer.yaml"),
        "stream: of/file\nstandby-endpoints: [ftp://file]\n",
    )?;
    let file = [("ETCD_SYNCER_CONFIG", "syncer.yaml")];
    let both = [
        file[0],
        ("ETCD_SYNCER_STREAM", "of/env"),
        ("ETCD_SYNCER_STANDBY_ENDPOINTS", "http://a:1,ftp://env"),
    ];
    let list = "standby-endpoints";
    for (changes, envs, value) in [
        (&[("stream", Some("of/flag"))][..], &both[..], "of/flag"),
        (&[], &both, "of/env"),
        (&[], &file, "(not shown)"),
        (&[("stream", Some("good")), (list, Some("ftp://flag"))], &both, "ftp://flag"),
        (&[("stream", Some("good")), (list, None)], &both, "ftp://env"),
        (&[("stream", Some("good")), (list, None)], &file, "ftp://file"),
    ] {
        let value = format!("'{value}'");
        failure(directory.path(), &flags(changes), envs, USAGE, &[&value]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn status_reports_the_address_when_no_instance_responds() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let args = ["status", "--listen-status", &address];
    let output = run(directory.path(), &args, &[]).await?;
    output.assert_code(2)?;
    ensure!(output.stdout.is_empty(), "{output:?}");
    let error = output.stderr;
    assert_contains_all(&error, &[&address, "refused"])?;
    assert_wording_and_numbers("status-no-instance", &error);
    run(directory.path(), &["status", "--listen-status", "x"], &[]).await?.assert_code(2)
}

#[tokio::test]
async fn with_json_an_error_is_json_too() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let status = format!("status --listen-status=127.0.0.1:{}", free_port()?);
    for (line, code) in [(&*status, 2), ("switch --unknown", USAGE), ("undo", USAGE)] {
        let args = Vec::from_iter(line.split(' ').chain(["--json"]));
        let output = run(directory.path(), &args, &[]).await?;
        output.assert_code(code)?;
        let error = output.json()?["error"].take();
        ensure!(error["exit_code"] == code && error["hints"].is_array(), "{output:?}");
        assert_contains_all(&output.stderr, &[error["message"].as_str().context("no message")?])?;
    }
    Ok(())
}
