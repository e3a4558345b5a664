//! Tests that private keys and passwords never appear in the output, even when they are malformed
//! or passed in the wrong place.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::{last_error, run};
use etcd_syncer_harness::{Authority, CertificateSpec, LEARNER, assert_wording_and_numbers};

/// The canary. It uses only characters that are valid in every file format under test.
const SECRET: &str = "c4naryc4nary";

const RUN: [&str; 5] = [
    "run",
    "--primary-peer-urls=http://127.0.0.1:1",
    "--listen-peer-url=http://127.0.0.1:2",
    "--advertise-peer-url=http://127.0.0.1:2",
    "--data-dir=occupied",
];
const STANDBY: &str = "--standby-endpoints=127.0.0.1:3";

/// Asserts that the command fails and prints `fact`, but not the secret as text, bytes or Base64.
/// Returns the error.
async fn assert_hidden(
    directory: &Path,
    args: &[&str],
    envs: &[(&str, &str)],
    fact: &str,
) -> Result<String> {
    // The data directory is a file, so the command also fails if the configuration is accepted.
    std::fs::write(directory.join("occupied"), "")?;
    let output = run(directory, args, envs).await?;
    let printed = output.printed();
    ensure!(!output.is_success(), "{args:?} {envs:?}: {printed}");
    let numbers = format!("{:?}", &SECRET.as_bytes()[..6]);
    let numbers = numbers.trim_matches(['[', ']']);
    for secret in [&SECRET[..6], numbers, "Y0bmFyeW"] {
        ensure!(!printed.contains(secret), "{args:?} {envs:?} shows a secret: {printed}");
    }
    ensure!(printed.contains(fact), "{args:?} {envs:?} does not print {fact:?}: {printed}");
    Ok(last_error(&printed))
}

/// Malformed PEM files that contain the secret.
fn malformed() -> Vec<String> {
    let body = SECRET.repeat(4);
    let begin = "-----BEGIN PRIVATE KEY-----";
    let end = "-----END PRIVATE KEY-----";
    let certificate = "-----BEGIN CERTIFICATE-----";
    vec![
        body.clone(),
        format!("{begin}\n{body}\n"),
        format!("{begin}\n{body}\n{end}\n"),
        format!("{begin}\n{body}!\n{end}\n"),
        format!("-----BEGIN PRIVATE KEY {body}\n{end}\n"),
        format!("-----BEGIN {body}\n"),
        format!("-----BEGIN {body}-----\n{body}\n"),
        format!("{certificate}\n{body}\n"),
        format!("{certificate}\n{body}!\n-----END CERTIFICATE-----\n"),
        format!("{certificate}\n{body}\n-----END CERTIFICATE-----\n"),
        format!("-----BEGIN X509 CRL-----\n{body}!\n-----END X509 CRL-----\n"),
    ]
}

/// For each kind of connection: an address option, then the options for certificate, key and CA.
const LINKS: [[&str; 4]; 4] = [
    [
        "--primary-peer-urls=https://127.0.0.1:1",
        "--peer-cert-file",
        "--peer-key-file",
        "--peer-trusted-ca-file",
    ],
    [
        "--standby-endpoints=https://127.0.0.1:3",
        "--standby-cert",
        "--standby-key",
        "--standby-cacert",
    ],
    [
        "--primary-endpoints=https://127.0.0.1:3",
        "--primary-cert",
        "--primary-key",
        "--primary-cacert",
    ],
    [
        "--listen-status=127.0.0.1:4",
        "--status-cert-file",
        "--status-key-file",
        "--status-trusted-ca-file",
    ],
];

#[tokio::test]
async fn a_malformed_key_or_certificate_is_not_quoted() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let ca = Authority::new("a CA")?;
    ca.write(&directory.join("ca.crt"))?;
    let good = ca.issue(&CertificateSpec::new(LEARNER, &["127.0.0.1"]), directory, "good")?;
    let cert = good.cert.display();
    let key = good.key.display();
    for (number, text) in malformed().iter().enumerate() {
        std::fs::write(directory.join("bad.pem"), text)?;
        for [url, cert_option, key_option, ca_option] in LINKS {
            let good = [
                format!("{cert_option}={cert}"),
                format!("{key_option}={key}"),
                format!("{ca_option}=ca.crt"),
            ];
            for (place, option) in [cert_option, key_option, ca_option].iter().enumerate() {
                // Try every file for the standby's options, and a third of the files for each other
                // option.
                if url != LINKS[1][0] && number % 3 != place {
                    continue;
                }
                let mut passed = good.clone();
                passed[place] = format!("{option}=bad.pem");
                let mut args: Vec<&str> =
                    RUN.into_iter().filter(|a| !is_same_option(a, url)).collect();
                args.extend([STANDBY].into_iter().filter(|a| !is_same_option(a, url)));
                args.push(url);
                args.extend(passed.iter().map(String::as_str));
                let expected = format!("{option} bad.pem: ");
                assert_hidden(directory, &args, &[], &expected).await?;
            }
        }
        let crl = [&RUN[..1], &RUN[2..], &[STANDBY, LINKS[0][0]]].concat();
        let more = ["--peer-trusted-ca-file=ca.crt", "--peer-crl-file=bad.pem"];
        let pair = [format!("--peer-cert-file={cert}"), format!("--peer-key-file={key}")];
        let pair = pair.iter().map(String::as_str);
        let args: Vec<&str> = crl.into_iter().chain(more).chain(pair).collect();
        assert_hidden(directory, &args, &[], "--peer-crl-file bad.pem: ").await?;
        let args = ["status", "--cacert=bad.pem"];
        assert_hidden(directory, &args, &[], "bad.pem").await?;
    }
    Ok(())
}

fn is_same_option(one: &str, other: &str) -> bool {
    one.split('=').next() == other.split('=').next()
}

#[tokio::test]
async fn a_key_or_password_in_place_of_its_file_is_not_shown() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let run = [&RUN[..], &[STANDBY]].concat();
    let body = SECRET.repeat(30);
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
    let protected = [&RUN[..], &[LINKS[1][0], "--standby-cacert=ca.crt"]].concat();
    let mut errors = String::new();
    for (variable, option) in [
        ("ETCD_SYNCER_STANDBY_PASSWORD_FILE", "--standby-password-file"),
        ("ETCD_SYNCER_CONFIG", "config"),
    ] {
        for value in [SECRET, &body, &format!("{SECRET}/{SECRET}"), &pem] {
            errors += &assert_hidden(directory.path(), &run, &[(variable, value)], option).await?;
        }
    }
    for value in [SECRET, &body, &pem] {
        let envs = [("ETCD_SYNCER_STANDBY_CERT", "x"), ("ETCD_SYNCER_STANDBY_KEY", value)];
        std::fs::write(directory.path().join("x"), "")?;
        errors += &assert_hidden(directory.path(), &protected, &envs, "--standby-key").await?;
    }
    assert_wording_and_numbers("secret-in-place-of-a-path", &errors);
    Ok(())
}

#[tokio::test]
async fn a_password_that_cannot_be_used_is_not_shown() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let long = SECRET.repeat(8);
    let run = [&RUN[..], &[STANDBY]].concat();
    let mut errors = String::new();
    for text in [&long, &format!("{SECRET}\n{SECRET}"), &format!("{SECRET}\u{7}")] {
        std::fs::write(directory.path().join("password"), text)?;
        let args = [&run[..], &["--standby-password-file=password"]].concat();
        errors += &assert_hidden(directory.path(), &args, &[], "password").await?;
        let name = "ETCD_SYNCER_STANDBY_PASSWORD";
        errors += &assert_hidden(directory.path(), &run, &[(name, text)], name).await?;
    }
    let mut bytes = SECRET.as_bytes().to_vec();
    bytes.push(0xff);
    std::fs::write(directory.path().join("password"), bytes)?;
    let args = [&run[..], &["--standby-password-file=password"]].concat();
    errors += &assert_hidden(directory.path(), &args, &[], "UTF-8").await?;
    assert_wording_and_numbers("secret-unusable-password", &errors);
    Ok(())
}

#[tokio::test]
async fn a_wrong_configuration_file_is_not_quoted() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let args = [&RUN[..], &[STANDBY, "--config=syncer.yaml"]].concat();
    let mut errors = String::new();
    for (line, fact) in [
        ("standby-password: SECRET", "standby-password"),
        ("SECRET: x", ""),
        ("SECRET", ""),
        ("standby-user: root\n standby-password: SECRET", "line 2"),
        ("stream: one\n  standby-password SECRET", "64"),
        ("stream: {password: SECRET}", "line 1"),
        ("stream: 'SECRET", "syncer.yaml: "),
        ("stream: *SECRET", "syncer.yaml: "),
        ("stream: !SECRET x", ""),
        ("stream: one\nstream: SECRET", "line"),
        ("batch-ops-max: SECRET", "--batch-ops-max"),
        ("history: SECRET", "auto, keep, last"),
        ("standby-timeout: SECRET", "--standby-timeout"),
        ("peer-insecure-skip-tls-verify: SECRET", "--peer-insecure"),
        ("primary-endpoints: 'http://u:SECRET@h:1'", "primary-endpoints"),
        ("primary-endpoints: ['http://u:SECRET', 'h']", "--primary-endpoints"),
        ("standby-password-file: SECRET", "--standby-password-file"),
    ] {
        let text = line.replace("SECRET", SECRET);
        std::fs::write(directory.path().join("syncer.yaml"), &text)?;
        let hidden = assert_hidden(directory.path(), &args, &[], fact).await;
        errors += &format!("> {line:?}\n{}\n", hidden.context(line)?);
    }
    assert_wording_and_numbers("secret-in-config-file", &errors);
    Ok(())
}

/// Includes passwords with a comma, at which a list of URLs is split.
#[tokio::test]
async fn url_with_credentials_is_refused_and_not_echoed() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let run = [&RUN[..], &[STANDBY]].concat();
    for option in [
        "primary-peer-urls",
        "listen-peer-url",
        "advertise-peer-url",
        "standby-endpoints",
        "primary-endpoints",
        "replica-peer-urls",
        "listen-status",
    ] {
        let flag = format!("--{option}");
        let variable = format!("ETCD_SYNCER_{}", option.replace('-', "_").to_uppercase());
        let subcommand = if option == "replica-peer-urls" { "attach" } else { "run" };
        for login in [
            format!("u:{SECRET}@"),
            format!("{SECRET}@"),
            format!("u:{SECRET},{SECRET}@"),
            format!("u:{SECRET}/{SECRET}?@"),
            format!("u:{SECRET} {SECRET}@"),
        ] {
            let url = format!("http://{login}127.0.0.1:9");
            let passed = format!("{flag}={url}");
            let rest = run[1..].iter().filter(|arg| !is_same_option(arg, &flag)).copied();
            let rest: Vec<&str> = [subcommand].into_iter().chain(rest).collect();
            let args = [&rest[..], &[&passed]].concat();
            assert_hidden(directory.path(), &args, &[], &flag).await?;
            let envs = [(variable.as_str(), url.as_str())];
            assert_hidden(directory.path(), &rest, &envs, &flag).await?;
        }
    }
    let status = format!("--listen-status=u:{SECRET}@127.0.0.1:9");
    assert_hidden(directory.path(), &["status", &status], &[], "HOST:PORT").await?;
    Ok(())
}
