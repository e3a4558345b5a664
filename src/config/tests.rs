//! Tests of the configuration: defaults, precedence, parsing and error messages.

use std::path::Path;
use std::time::Duration;

use clap::{Args as _, Command, FromArgMatches as _};
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;

use super::*;

const NEEDED: [&str; 4] = [
    "--primary-peer-urls=http://10.0.0.1:2380",
    "--listen-peer-url=http://0.0.0.0:2390",
    "--advertise-peer-url=http://10.0.0.9:2390/",
    "--standby-endpoints=10.1.0.1:2379",
];

fn parse(command: Command, args: &[&str]) -> Result<Config, String> {
    let args = std::iter::once(&"run").chain(args);
    let matches = command.try_get_matches_from(args).map_err(|error| error.to_string())?;
    let args = RunArgs::from_arg_matches(&matches).map_err(|error| error.to_string())?;
    args.check().map_err(|error| error.to_string())
}

fn command() -> Command {
    lenient(FenceArgs::augment_args(RunArgs::augment_args(Command::new("run"))))
}

/// Parses the required options plus `more`. The last occurrence of an option wins.
fn with(more: &[&str]) -> Result<Config, String> {
    let command = command().args_override_self(true);
    parse(command, &[&NEEDED, more].concat())
}

fn file(text: &str, args: &[&str]) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let file = File::read(file.path(), &command()).map_err(|error| error.to_string())?;
    parse(file.applied_to(command()), args)
}

fn login(client: &ClusterConfig) -> Option<(String, bytes::Bytes)> {
    let credentials: Option<&Credentials> = client.session.credentials();
    credentials.map(|login| (login.name.clone(), login.password.expose().clone()))
}

fn standby(config: &Config) -> &ClusterConfig {
    config.standby.as_ref().unwrap()
}

#[test]
fn omitted_options_have_defaults() {
    let config = with(&[]).unwrap();
    assert_eq!(config.replica.stream, "default");
    assert_eq!(config.data_dir, Path::new("default.etcd-syncer"));
    assert_eq!(config.process.listen_status, "127.0.0.1:2391".parse().unwrap());
    let endpoints = ["http://10.1.0.1:2379"];
    assert_eq!(standby(&config).endpoints, endpoints, "as etcdctl takes it");
    assert_eq!(config.source.learner().unwrap().advertise, "http://10.0.0.9:2390");
    assert_eq!(standby(&config).timeout, Duration::from_secs(5));
    assert_eq!(config.process.lock_ttl, Duration::from_secs(5));
    assert_eq!(config.replica.compaction, CompactionPolicy::Follow);
    let limits = (config.replica.batch_ops_max, config.process.receive_bytes_max);
    assert_eq!(limits, (1_000, 256 << 20));
    assert!(config.process.dump_state.is_none() && config.primary.is_none());
    assert!(config.source.learner().unwrap().tls.is_none() && config.status_tls.is_none());
}

#[test]
fn shipped_file_is_valid() {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/etcd-syncer.yaml");
    let shipped = File::read(&shipped, &command()).unwrap().directions(&[]).unwrap().remove(0);
    let config = parse(shipped.applied_to(command()), &[]).unwrap();
    assert_eq!(config.source.learner().unwrap().listen.to_string(), "0.0.0.0:2390");
    assert_eq!(config.primary.as_ref().unwrap().endpoints.len(), 3);
    assert_eq!(standby(&config).endpoints.len(), 3);
}

#[test]
fn kubernetes_overlay_files_are_valid() {
    let overlays = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/kubernetes/overlays");
    let parsed = |overlay: &str, url: &str| {
        let file = overlays.join(overlay).join("etcd-syncer.yaml");
        let file = File::read(&file, &command()).unwrap();
        let advertised = format!("--advertise-peer-url={url}");
        parse(file.applied_to(command()), &[&advertised])
    };
    let plain = parsed("plain", "http://a:2390").unwrap();
    assert_eq!(standby(&plain).endpoints.len(), 3);
    // The only error is that the certificate files do not exist here.
    let error = parsed("kubeadm", "https://a:2390").unwrap_err();
    assert!(error.contains("/etc/kubernetes/pki/etcd/"), "{error}");
}

#[test]
fn file_accepts_comma_separated_strings_and_yaml_lists() {
    let urls = |text: &str| {
        file(text, &NEEDED[1..]).map(|config| config.source.learner().unwrap().urls.known())
    };
    let expected = ["http://a:1", "http://b:2"];
    let commas = "primary-peer-urls: http://a:1, http://b:2";
    assert_eq!(urls(commas).unwrap(), expected);
    let list = "primary-peer-urls:\n  - http://a:1\n  - http://b:2";
    assert_eq!(urls(list).unwrap(), expected);
    assert!(urls("primary-peer-urls: {a: b}").is_err());
}

#[test]
fn unknown_key_in_the_file_is_rejected_with_its_name() {
    for (key, expected) in [
        ("standby-endpoint", "line 1: unknown option standby-endpoint"),
        ("standby-password", "line 1: unknown option standby-password"),
        ("config", "line 1: unknown option (name not shown)"),
    ] {
        let error = file(&format!("{key}: x"), &NEEDED).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = File::read(Path::new("/nowhere.yaml"), &command()).unwrap_err();
    assert!(error.to_string().contains("/nowhere.yaml"), "{error}");
}

#[test]
fn flag_overrides_the_file_and_strings_are_kept_verbatim() {
    let text = "stream: 007\nbatch-ops-max: 7\n";
    let config = file(text, &NEEDED).unwrap();
    assert_eq!(config.replica.stream, "007");
    assert_eq!(config.replica.batch_ops_max, 7);
    let flags = [&NEEDED[..], &["--stream=flag"]].concat();
    let config = file(text, &flags).unwrap();
    assert_eq!(config.replica.stream, "flag");
    assert_eq!(config.replica.batch_ops_max, 7);
}

#[test]
fn errors_explain_invalid_values_and_missing_options() {
    for (option, expected) in [
        ("--primary-peer-urls=10.0.0.1:2380", "such as https://"),
        ("--listen-peer-url=http://name:1", "IP address"),
        ("--listen-peer-url=http://0.0.0.0:99999", "a number"),
        ("--standby-endpoints=https://a:1", "--standby-cacert"),
        ("--primary-endpoints=https://a:1", "--primary-cacert"),
        ("--advertise-peer-url=https://a:1", "--peer-trusted-ca-file"),
        ("--stream=a/b", "letters, digits"),
        ("--listen-status=2391", "IP:PORT"),
        ("--log-format=xml", "text, json"),
        ("--history=some", "auto, keep, last"),
        ("--receive-bytes-max=1", "at least 16777216"),
        ("--standby-timeout=0s", "greater than zero"),
        ("--compaction=some", "follow, none"),
        ("--tls-min-version=TLS1.1", "TLS1.2, TLS1.3"),
    ] {
        let message = with(&[option]).unwrap_err();
        assert!(message.contains(expected), "{message:?} lacks {expected:?}");
    }
    for (position, name) in
        [(0, "--primary-endpoints"), (2, "--advertise-peer-url"), (3, "--standby-endpoints")]
    {
        let mut rest = NEEDED.to_vec();
        rest.remove(position);
        let message = parse(command(), &rest).unwrap_err();
        assert!(message.contains(&format!("{name} is missing")), "{message}");
    }
}

#[test]
fn unused_or_incomplete_tls_options_are_rejected() {
    for option in ["--peer-cert-file", "--peer-trusted-ca-file", "--primary-key"] {
        let more = [&format!("{option}=x"), "--primary-endpoints=http://a:1"];
        let message = with(&more).unwrap_err();
        let expected =
            format!("{option} is set, but none of the URLs that it applies to starts with");
        assert!(message.starts_with(&expected), "{message}");
    }
    for (option, other) in
        [("--standby-cert", "--standby-key"), ("--status-key-file", "--status-cert-file")]
    {
        let message = with(&[&format!("{option}=x")]).unwrap_err();
        assert_eq!(message, format!("{option} needs {other} too"));
    }
}

#[test]
fn scope_is_built_from_flags_or_the_file() {
    let text = "include-prefix: [a/, 'b,c/', \"d\\\\x2c\"]\nexclude-prefix: a/x/,a/y/\n\
                rewrite-prefix: a/=e/\n";
    let config = file(text, &NEEDED).unwrap();
    assert_eq!(
        config.replica.scope.prefixes().to_string(),
        "--include-prefix=a/ --include-prefix='b\\x2cc/' --include-prefix='d\\x2c' \
         --exclude-prefix=a/x/ --exclude-prefix=a/y/ --rewrite-prefix=a/=e/"
    );
    let flags = [&NEEDED[..], &["--include-prefix=a/"]].concat();
    let config = file(text, &flags).unwrap();
    let prefixes = config.replica.scope.prefixes();
    assert_eq!((prefixes.include.len(), prefixes.exclude.len()), (1, 2));
    let plain = with(&[]).unwrap();
    assert_eq!(plain.replica.scope.prefixes().to_string(), "every key");
}

#[test]
fn invalid_scope_error_mentions_the_option() {
    for (options, expected) in [
        (&["--include-prefix= a/"][..], "--include-prefix \" a/\": leading or trailing whitespace"),
        (&["--include-prefix=a\\q"], "--include-prefix \"a\\\\q\": a backslash"),
        (&["--include-prefix=a", "--exclude-prefix=b"], "--exclude-prefix b: no included key"),
        (&["--rewrite-prefix=ab"], "--rewrite-prefix \"ab\": expected FROM=TO"),
        (&["--rewrite-prefix=a=-etcd-syncer-meta-/"], "--rewrite-prefix a=-etcd-syncer-meta-/"),
        // An empty prefix, as left by an unset variable, must not mean every key.
        (&["--include-prefix="], "--include-prefix"),
        (&["--exclude-prefix="], "--exclude-prefix"),
        (&["--rewrite-prefix="], "--rewrite-prefix"),
    ] {
        let message = with(options).unwrap_err();
        assert!(message.contains(expected), "{message:?} lacks {expected:?}");
    }
}

fn password_file(bytes: &[u8]) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    file
}

#[test]
fn a_password_comes_from_a_file_and_is_not_shown() {
    let plain = with(&[]).unwrap();
    assert_eq!(standby(&plain).user, "etcd-syncer");
    assert_eq!(standby(&plain).access, StandbyLogin::NoPassword);
    assert!(login(standby(&plain)).is_none());

    let file = password_file(b"pass word\r\n");
    let file = file.path().display();
    let config = with(&[
        &format!("--standby-password-file={file}"),
        &format!("--primary-password-file={file}"),
        "--primary-endpoints=a:1",
        "--primary-user=root",
    ])
    .unwrap();
    assert!(!format!("{config:?}").contains("pass word"));
    let password = bytes::Bytes::from("pass word");
    let ours = Some(("etcd-syncer".to_owned(), password.clone()));
    assert_eq!(login(standby(&config)), ours);
    assert_eq!(standby(&config).access, StandbyLogin::Password);
    let root = Some(("root".to_owned(), password));
    assert_eq!(login(&config.primary.unwrap()), root);
}

#[test]
fn invalid_password_is_rejected_and_not_shown() {
    let long = [b'x'; 73];
    for (bytes, expected) in [
        (&b""[..], "empty"),
        (b"\n", "empty"),
        (b"two\nlines", "one line"),
        (b"p\xff", "UTF-8"),
        (&long, "72 bytes"),
    ] {
        let file = password_file(bytes);
        let place = file.path().display().to_string();
        let message = with(&[&format!("--standby-password-file={place}")]).unwrap_err();
        let names_both = message.contains(expected) && message.contains(&place);
        assert!(names_both && !message.contains("two"), "{message}");
    }
    let endless = with(&["--standby-password-file=/dev/zero"]).unwrap_err();
    assert!(endless.contains("72 bytes"), "{endless}");
    let message = with(&["--standby-password-file=/nowhere/password"]).unwrap_err();
    let expected = "--standby-password-file: No such file";
    assert!(message.contains(expected), "{message}");
}

#[test]
fn user_is_the_certificate_common_name_without_a_password() {
    let user = |given: Option<&str>, has_password: bool, certified: Option<&str>| {
        let given = given.map(str::to_owned);
        let certified = certified.map(str::to_owned);
        let password = has_password.then(|| Secret::new("secret"));
        let login = OwnLogin::new(given, password, certified).map_err(|error| error.to_string());
        login.map(|login| (login.user, login.access))
    };
    let named = |name: &str, access| Ok((name.to_owned(), access));
    let by_certificate = named("cn", StandbyLogin::Certificate);
    assert_eq!(user(None, false, Some("cn")), by_certificate);
    assert_eq!(user(Some("cn"), false, Some("cn")), by_certificate);
    let by_password = named("x", StandbyLogin::Password);
    assert_eq!(user(Some("x"), true, Some("cn")), by_password);
    assert_eq!(user(Some("x:secret"), false, Some("cn")), by_password);
    assert_eq!(user(Some("a:b"), false, Some("a:b")), named("a:b", StandbyLogin::Certificate));
    let message = user(Some("x"), false, Some("cn")).unwrap_err();
    assert!(message.contains("\"x\"") && message.contains("\"cn\""), "{message}");
}

#[test]
fn unspecified_address_is_rejected_as_advertised_url() {
    for host in ["0.0.0.0", "[::]"] {
        let refused = with(&[&format!("--advertise-peer-url=http://{host}:2390")]).unwrap_err();
        assert!(refused.contains("not an address that members can connect to"), "{refused}");
    }
}

#[test]
fn file_does_not_set_an_unrelated_option_with_the_same_name() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "data-dir: /ours\nstream: x\n").unwrap();
    let file = File::read(file.path(), &command()).unwrap();
    let other = StreamName::augment_args(Command::new("promote"))
        .arg(clap::Arg::new("data_dir").long("data-dir"));
    let matches = file.applied_to(other).get_matches_from(["promote"]);
    assert_eq!(matches.get_one::<String>("data_dir"), None);
    assert_eq!(matches.get_one::<String>("name").unwrap(), "x");
}

#[test]
fn endless_configuration_file_is_rejected() {
    let error = File::read("/dev/zero".as_ref(), &Command::new("run")).unwrap_err();
    let said = etcd_syncer_net::error_chain::with_causes(&error);
    assert!(said.contains("larger than 1 MiB"), "{said}");
}
