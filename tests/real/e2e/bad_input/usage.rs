//! Tests usage errors in flags, environment variables and the configuration file. All exit with 64.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::{assert_contains_all, run};

const USAGE: i32 = 64;
/// The exit code for a data directory that is a file. It proves that the configuration was
/// accepted.
const DATA_DIR: i32 = 21;

const NEEDED: [(&str, &str); 4] = [
    ("primary-peer-urls", "http://127.0.0.1:1"),
    ("listen-peer-url", "http://127.0.0.1:2"),
    ("advertise-peer-url", "http://127.0.0.1:2"),
    ("standby-endpoints", "127.0.0.1:3"),
];

/// Returns the arguments of `run` with all required options. `changes` sets options, or omits those
/// with the value `None`.
fn flags(changes: &[(&str, Option<&str>)]) -> Vec<String> {
    let mut args = vec!["run".to_owned()];
    for (option, value) in NEEDED {
        if changes.iter().all(|(changed, _)| *changed != option) {
            args.push(format!("--{option}={value}"));
        }
    }
    for (option, value) in changes {
        args.extend(value.map(|value| format!("--{option}={value}")));
    }
    args
}

async fn assert_code(
    directory: &Path,
    args: &[String],
    envs: &[(&str, &str)],
    code: i32,
    words: &[&str],
) -> Result<()> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let output = run(directory, &args, envs).await?;
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    let found = output.status.code();
    ensure!(
        found == Some(code),
        "{args:?}: {found:?} for {code}: {printed}"
    );
    assert_contains_all(&printed, words).with_context(|| format!("{args:?}"))
}

#[tokio::test]
async fn invalid_option_is_reported_with_the_valid_form() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for (option, value, words) in [
        (
            "primary-peer-urls",
            "127.0.0.1:2380",
            &["such as https://10.0.0.1:2380"][..],
        ),
        (
            "primary-peer-urls",
            "http://127.0.0.1:1,ftp://h",
            &["ftp://h", "use https or http"],
        ),
        (
            "standby-endpoints",
            "http://",
            &["expected a URL with a host"],
        ),
        (
            "listen-peer-url",
            "http://etcd.example.com:2380",
            &["must be an IP address", "http://0.0.0.0:2390"],
        ),
        (
            "listen-peer-url",
            "http://0.0.0.0",
            &["needs a port", ":2390"],
        ),
        (
            "advertise-peer-url",
            "10.0.0.1",
            &["such as https://10.0.0.1:2380"],
        ),
        ("listen-status", "2391", &["IP:PORT"]),
        ("stream", "a/b", &["letters, digits"]),
        ("stream", "a b", &["letters, digits"]),
        ("stream", "..", &["not starting with a dot"]),
        ("history", "none", &["auto, keep, last"]),
        ("log-format", "xml", &["text, json"]),
        ("batch-ops-max", "0", &["at least 1"]),
        ("receive-bytes-max", "1", &["at least 16777216"]),
        ("standby-timeout", "5 parsecs", &["standby-timeout"]),
        ("standby-timeout", "0s", &["greater than zero"]),
        ("include-prefix", "", &["an empty prefix matches every key"]),
        (
            "include-prefix",
            "a/, b/",
            &["leading or trailing whitespace", "\\x20"],
        ),
        ("include-prefix", "a\\q", &["\\xHH"]),
        (
            "include-prefix",
            "-etcd-syncer-meta-/x",
            &["never replicated"],
        ),
        (
            "exclude-prefix",
            "a/,,b/",
            &["an empty prefix matches every key"],
        ),
        (
            "exclude-prefix",
            "-etcd-syncer-meta-/x",
            &["no included key has this prefix"],
        ),
        ("rewrite-prefix", "a/", &["expected FROM=TO"]),
        ("rewrite-prefix", "a/=", &["would have an empty name"]),
        ("rewrite-prefix", "a/=b/,a/=c/", &["conflict"]),
        (
            "rewrite-prefix",
            "a/=-etcd-syncer-meta-/",
            &["reserved for etcd-syncer"],
        ),
        (
            "rewrite-prefix",
            "a/=b/",
            &["a/ and b/ would both be b/", "--exclude-prefix"],
        ),
    ] {
        let args = flags(&[(option, Some(value))]);
        let mut words = words.to_vec();
        let flag = format!("--{option}");
        words.push(&flag);
        assert_code(directory.path(), &args, &[], USAGE, &words).await?;
    }
    Ok(())
}

#[tokio::test]
async fn https_url_requires_a_trusted_ca() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = "https://127.0.0.1:9";
    for (option, needed) in [
        ("primary-peer-urls", "--peer-trusted-ca-file"),
        ("listen-peer-url", "--peer-trusted-ca-file"),
        ("standby-endpoints", "--standby-cacert"),
        ("primary-endpoints", "--primary-cacert"),
    ] {
        let args = flags(&[(option, Some(url))]);
        let needs = format!("{url} needs {needed}");
        let words = [needs.as_str(), "insecure-skip-tls-verify"];
        assert_code(directory.path(), &args, &[], USAGE, &words).await?;
    }
    Ok(())
}

/// Covers prefixes that are valid alone but conflict, from flags, the environment and the file.
#[tokio::test]
async fn conflicting_prefixes_are_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let together = |rest: &[(&'static str, &'static str)]| {
        let rest = rest.iter().map(|(option, value)| (*option, Some(*value)));
        let all = [("include-prefix", Some("a/,b/"))];
        flags(&all.into_iter().chain(rest).collect::<Vec<_>>())
    };
    for (rest, words) in [
        (
            &[("exclude-prefix", "c/")][..],
            &["--exclude-prefix c/", "no included key"][..],
        ),
        (
            &[("exclude-prefix", "a")],
            &["--include-prefix a/", "excludes all of these keys"],
        ),
        (
            &[("rewrite-prefix", "c/=d/")],
            &["--rewrite-prefix c/=d/", "no key in scope"],
        ),
        (
            &[("rewrite-prefix", "a/=b/x/")],
            &["a/ and b/x/ would both be b/x/"],
        ),
        (
            &[("rewrite-prefix", "a/=c/"), ("rewrite-prefix", "b/=c/x")],
            &["a/x and b/ would both be c/x"],
        ),
    ] {
        assert_code(directory.path(), &together(rest), &[], USAGE, words).await?;
    }
    let file = directory.path().join("syncer.yaml");
    std::fs::write(&file, "rewrite-prefix: [a/=c/]\nexclude-prefix: x/\n")?;
    let args = flags(&[("config", file.to_str())]);
    let envs = [("ETCD_SYNCER_INCLUDE_PREFIX", "a/,b/")];
    let words = ["--exclude-prefix x/", "no included key"];
    assert_code(directory.path(), &args, &envs, USAGE, &words).await?;
    let envs = [("ETCD_SYNCER_INCLUDE_PREFIX", "")];
    let words = ["--include-prefix", "unset its environment variable"];
    assert_code(directory.path(), &args, &envs, USAGE, &words).await
}

#[tokio::test]
async fn missing_or_unknown_option_is_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for (option, _) in NEEDED {
        let variable = format!("ETCD_SYNCER_{}", option.replace('-', "_").to_uppercase());
        let flag = format!("--{option} is missing");
        let words = [flag.as_str(), &variable, "--config"];
        assert_code(
            directory.path(),
            &flags(&[(option, None)]),
            &[],
            USAGE,
            &words,
        )
        .await?;
    }
    let unknown = flags(&[("standby-endpoint", Some("http://127.0.0.1:3"))]);
    assert_code(
        directory.path(),
        &unknown,
        &[],
        USAGE,
        &["--standby-endpoint"],
    )
    .await?;
    assert_code(
        directory.path(),
        &["follow".to_owned()],
        &[],
        USAGE,
        &["follow"],
    )
    .await?;
    assert_code(directory.path(), &["--version".to_owned()], &[], 0, &[]).await
}

#[tokio::test]
async fn invalid_config_file_is_reported_with_path_and_line() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("syncer.yaml");
    let args = flags(&[("config", file.to_str())]);
    let name = file.to_str().context("a path")?;
    assert_code(directory.path(), &args, &[], USAGE, &[name, "No such file"]).await?;
    for (text, words) in [
        (
            "stream: one\nstandby-endpoint: a\n",
            &["standby-endpoint", "line 2"][..],
        ),
        (
            "batch-ops-max: many\n",
            &["--batch-ops-max", "a whole number", "line 1"],
        ),
        (
            "primary-peer-urls: {a: b}\n",
            &["a comma-separated string or a list of strings"],
        ),
        ("stream: [\n", &["line"]),
    ] {
        std::fs::write(&file, text)?;
        let mut words = words.to_vec();
        words.push(name);
        assert_code(directory.path(), &args, &[], USAGE, &words).await?;
    }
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
    for (urls, code, words) in [
        ("http://a:1, http://b:2", DATA_DIR, &["occupied"][..]),
        ("[http://a:1, 'http://b:2']", DATA_DIR, &["occupied"]),
        ("\n  - http://a:1\n  - http://b:2", DATA_DIR, &["occupied"]),
        ("http://a:1,ftp://b", USAGE, &["use https or http"]),
        ("[http://a:1, ftp://b]", USAGE, &["use https or http"]),
        ("[]", USAGE, &["--primary-peer-urls is missing"]),
    ] {
        std::fs::write(&file, format!("primary-peer-urls: {urls}\n{rest}"))?;
        assert_code(directory.path(), &args, &[], code, words).await?;
    }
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
    for (changes, envs, word) in [
        (&[("stream", Some("of/flag"))][..], &both[..], "of/flag"),
        (&[], &both, "of/env"),
        (&[], &file, "(not shown)"),
        (
            &[("stream", Some("good")), (list, Some("ftp://flag"))],
            &both,
            "ftp://flag",
        ),
        (
            &[("stream", Some("good")), (list, None)],
            &both,
            "ftp://env",
        ),
        (
            &[("stream", Some("good")), (list, None)],
            &file,
            "ftp://file",
        ),
    ] {
        let word = format!("'{word}'");
        assert_code(directory.path(), &flags(changes), envs, USAGE, &[&word]).await?;
    }
    Ok(())
}
