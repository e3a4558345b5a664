//! Tests of the exact error message that each end reports for each kind of bad certificate, since
//! operators have nothing else to go by.

use etcd_syncer_net::error_chain::with_causes;
use etcd_syncer_net::peer::member_queries;
use etcd_syncer_net::tls::{ConnectionError, MinVersion};

use super::*;

#[tokio::test]
async fn ends_with_valid_certificates_exchange_data() {
    let issuer = Issuer::new();
    let client = issuer.tls("a", &valid("a"));
    let server = issuer.tls("b", &valid("b"));
    assert_eq!(exchange(Some(&client), Some(&server)).await, ["!", "?"]);
    assert_eq!(exchange(None, None).await, ["!", "?"]);
}

#[tokio::test]
async fn each_end_reports_the_problem_with_the_remote_certificate() {
    let issuer = Issuer::new();
    let ours = issuer.tls("ours", &valid("ours"));
    let now = SystemTime::now();
    let expired = CertificateSpec { until: now - HOUR, ..valid("x") };
    let theirs = issuer.tls("expired", &expired);
    let [client, _] = exchange(Some(&ours), Some(&theirs)).await;
    let mut errors = line_with(&client, &[&timestamp(expired.until)]);
    let [_, server] = exchange(Some(&theirs), Some(&ours)).await;
    errors += &line_with(&server, &[&timestamp(expired.until)]);

    let early = CertificateSpec { from: now + HOUR, ..valid("x") };
    let [client, _] = exchange(Some(&ours), Some(&issuer.tls("early", &early))).await;
    errors += &line_with(&client, &[&timestamp(early.from)]);

    let other_hosts = CertificateSpec::new("x", &["10.0.0.7", "etcd.example"]);
    let [client, _] = exchange(Some(&ours), Some(&issuer.tls("other", &other_hosts))).await;
    errors += &line_with(&client, &["10.0.0.7, etcd.example", "127.0.0.1"]);

    let not_server = CertificateSpec { for_servers: false, ..valid("x") };
    let [client, _] = exchange(Some(&ours), Some(&issuer.tls("not-server", &not_server))).await;
    errors += &line_with(&client, &["serverAuth"]);

    let not_client = CertificateSpec { for_clients: false, ..valid("x") };
    let [client, server] =
        exchange(Some(&issuer.tls("not-client", &not_client)), Some(&ours)).await;
    errors += &line_with(&server, &["clientAuth"]);
    errors += &line_with(&client, &["clientAuth", &issuer.shown("not-client.crt")]);
    assert_wording_and_numbers("tls-remote-certificate-faults", &errors);
}

#[tokio::test]
async fn untrusted_issuer_is_reported_by_name() {
    let issuer = Issuer::new();
    let ours = issuer.tls("ours", &valid("ours"));
    let other = Authority::new("another CA").unwrap();
    let files = other.issue(&valid("x"), issuer.directory(), "theirs").unwrap();
    let settings =
        TlsSettings { pair: Some(key_pair(files)), ..issuer.settings("unused", &valid("x")) };
    let theirs = Tls::load(settings).unwrap();
    let ca_file = issuer.shown("ca.crt");
    let cert_file = issuer.shown("theirs.crt");
    let verifying = ["another CA", &ca_file];
    let rejected = ["another CA", &cert_file];
    let [client, server] = exchange(Some(&ours), Some(&theirs)).await;
    let mut errors = line_with(&client, &verifying);
    errors += &line_with(&server, &rejected);
    let [client, server] = exchange(Some(&theirs), Some(&ours)).await;
    errors += &line_with(&server, &verifying);
    errors += &line_with(&client, &rejected);
    assert_wording_and_numbers("tls-untrusted-issuer", &errors);
}

#[tokio::test]
async fn revoked_and_unwanted_certificates_are_refused() {
    let issuer = Issuer::new();
    let revoked = CertificateSpec { serial: 0x00ab_cdef, ..valid("x") };
    let theirs = issuer.tls("theirs", &revoked);
    let list = issuer.path("revoked.pem");
    issuer.ca.revoke(&[7, revoked.serial], &list).unwrap();
    let ours = issuer.settings("ours", &valid("ours"));
    let strict = TlsSettings { revoked: Some(list.clone()), ..ours.clone() };
    let list = issuer.shown("revoked.pem");
    let ours_strict = Tls::load(strict).unwrap();
    let [client, _] = exchange(Some(&ours_strict), Some(&theirs)).await;
    let mut errors = line_with(&client, &["ABCDEF", &list]);
    let [_, server] = exchange(Some(&theirs), Some(&ours_strict)).await;
    errors += &line_with(&server, &["ABCDEF", &list]);
    let others = issuer.tls("others", &valid("x"));
    assert_eq!(exchange(Some(&others), Some(&ours_strict)).await, ["!", "?"]);

    let by_name =
        TlsSettings { allowed_names: vec!["etcd".to_owned(), "member".to_owned()], ..ours.clone() };
    let [_, server] = exchange(Some(&theirs), Some(&Tls::load(by_name).unwrap())).await;
    errors += &line_with(&server, &["--peer-cert-allowed-cn"]);
    let by_host = TlsSettings { allowed_hosts: vec!["a.example".to_owned()], ..ours.clone() };
    let [_, server] = exchange(Some(&theirs), Some(&Tls::load(by_host).unwrap())).await;
    errors += &line_with(&server, &["127.0.0.1", "--peer-cert-allowed-hostname"]);
    assert_wording_and_numbers("tls-revoked-or-not-allowed", &errors);
    let both = TlsSettings {
        allowed_names: vec!["x".to_owned()],
        allowed_hosts: vec!["etcd.example".to_owned()],
        ..ours
    };
    let both = Tls::load(both).unwrap();
    assert_eq!(exchange(Some(&theirs), Some(&both)).await, ["!", "?"]);
}

#[tokio::test]
async fn missing_client_certificate_is_reported_by_both_ends() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &valid("server"));
    let client =
        TlsSettings { trusted_ca: Some(issuer.path("ca.crt")), ..TlsSettings::new(Link::Standby) };
    for min_version in [MinVersion::Tls12, MinVersion::Tls13] {
        let client = Tls::load(TlsSettings { min_version, ..client.clone() });
        let [client, server] = exchange(Some(&client.unwrap()), Some(&server)).await;
        let errors = line_with(&client, &["--standby-cert"]) + &server;
        assert_wording_and_numbers("tls-missing-client-certificate", &errors);
    }
}

#[tokio::test]
async fn plain_http_and_tls_are_told_apart() {
    let issuer = Issuer::new();
    let tls = issuer.tls("a", &valid("a"));
    let to_plain = exchange(Some(&tls), None).await.map(|error| line_with(&error, &["http://"]));
    let to_tls = exchange(None, Some(&tls)).await.map(|error| line_with(&error, &["https://"]));
    assert_wording_and_numbers("tls-wrong-scheme", &[to_plain, to_tls].concat().concat());
}

/// Members close the connection in this way if a peer's certificate does not list the peer's
/// address.
#[tokio::test]
async fn close_after_handshake_is_diagnosed_as_wrong_address_or_revocation() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &valid("server"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let closing = tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let _ = Stream::accept(tcp, "the client", Some(&server)).await;
        }
    });
    let target = Target::parse(&format!("https://{address}")).unwrap();
    let connect = async |hosts: &[&str]| {
        let spec = CertificateSpec { serial: 0x00ab_cdef, ..CertificateSpec::new("client", hosts) };
        let tls = issuer.tls("client", &spec);
        let mut stream = Stream::connect(&target, Some(&tls), None).await.unwrap();
        stream.read_u8().await.unwrap_err().to_string()
    };
    let address = address.to_string();
    let file = issuer.shown("client.crt");
    let error = connect(&["10.0.0.7", "no-such-host.invalid"]).await;
    let error = line_with(&error, &[&address, &file, "10.0.0.7", " 127.0.0.1"]);
    assert_wording_and_numbers("tls-closed-for-wrong-address", &error);
    // A certificate that lists no hosts matches any address.
    for hosts in [&["127.0.0.1"][..], &["localhost"], &[]] {
        let error = line_with(&connect(hosts).await, &[&address, &file, "ABCDEF"]);
        assert_wording_and_numbers("tls-closed-after-certificate", &error);
    }
    closing.abort();
}

/// The server may close the connection even before the request is sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn immediate_close_is_not_reported_as_a_cancelled_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let who = listener.local_addr().unwrap().to_string();
    let url = format!("http://{who}");
    let expected = ConnectionError::HungUp { who }.to_string();
    let closing = tokio::spawn(async move {
        loop {
            drop(listener.accept().await.unwrap());
        }
    });
    for _ in 0..2_000 {
        let version = member_queries::fetch_version(None, &url, HOUR).await;
        let error = with_causes(&version.unwrap_err());
        assert!(error.contains(&expected), "{error}");
    }
    closing.abort();
}

#[tokio::test]
async fn own_certificate_is_checked_without_a_connection() {
    let issuer = Issuer::new();
    let of = |hosts: &[&str]| issuer.tls("ours", &CertificateSpec::new("ours", hosts));
    let file = issuer.shown("ours.crt");
    let loopback = Some([127, 0, 0, 1].into());
    assert_eq!(of(&["127.0.0.1"]).check_own_certificate(loopback).await, None);
    let error = of(&["10.0.0.7"]).check_own_certificate(loopback).await;
    let mut errors = line_with(&error.unwrap(), &[&file, "10.0.0.7", "127.0.0.1"]);
    let elsewhere = Some([10, 0, 0, 9].into());
    let error = of(&["127.0.0.1"]).check_own_certificate(elsewhere).await;
    errors += &line_with(&error.unwrap(), &[&file, "127.0.0.1", "10.0.0.9"]);
    assert_wording_and_numbers("tls-own-certificate", &errors);
}

#[test]
fn unusable_files_are_reported_with_option_and_path() {
    let issuer = Issuer::new();
    let settings = issuer.settings("a", &valid("a"));
    issuer.settings("b", &valid("b"));
    let mut errors = String::new();
    for (cert, key, option, faulty) in [
        ("a.crt", "b.key", "--peer-key-file", "b.key"),
        ("a.key", "a.key", "--peer-cert-file", "a.key"),
        ("missing", "a.key", "--peer-cert-file", "missing"),
    ] {
        let cert = issuer.path(cert);
        let key = issuer.path(key);
        let loaded =
            Tls::load(TlsSettings { pair: Some(KeyPairPaths { cert, key }), ..settings.clone() });
        let fact = format!("{option} {}", issuer.shown(faulty));
        errors += &line_with(&loaded.unwrap_err().to_string(), &[&fact]);
    }
    assert_wording_and_numbers("tls-unusable-files", &errors);
}
