//! Tests of the exact error message that each end reports for each kind of bad certificate, since
//! operators have nothing else to go by.

use etcd_syncer::exit::with_causes;
use etcd_syncer::peer::member_queries;
use etcd_syncer::tls::{Link, MinVersion, Stream, Target, Tls, TlsSettings};
use tokio::net::TcpListener;

use super::*;

#[tokio::test]
async fn ends_with_valid_certificates_exchange_data() {
    let world = World::new();
    let (client, server) = (world.tls("a", &good("a")), world.tls("b", &good("b")));
    assert_eq!(talk(Some(&client), Some(&server)).await, ["!", "?"]);
    assert_eq!(talk(None, None).await, ["!", "?"]);
}

#[tokio::test]
async fn each_end_reports_the_problem_with_the_remote_certificate() {
    let world = World::new();
    let ours = world.tls("ours", &good("ours"));
    let now = SystemTime::now();
    let expired = CertificateSpec {
        until: now - HOUR,
        ..good("x")
    };
    let says = format!(
        "expired at {}; hint: renew the certificate",
        stamp(expired.until)
    );
    let theirs = world.tls("expired", &expired);
    let [client, _] = talk(Some(&ours), Some(&theirs)).await;
    assert_eq!(client, format!("the certificate of the server {says}"));
    let [_, server] = talk(Some(&theirs), Some(&ours)).await;
    assert_eq!(server, format!("the certificate of the client {says}"));

    let early = CertificateSpec {
        from: now + HOUR,
        ..good("x")
    };
    let theirs = world.tls("early", &early);
    let [client, _] = talk(Some(&ours), Some(&theirs)).await;
    let from = stamp(early.from);
    let begin = "the certificate of the server is not valid before";
    let begin = format!("{begin} {from}, but the local time is ");
    assert!(client.starts_with(&begin), "{client}");
    assert!(client.ends_with("Z; hint: check the clocks"), "{client}");

    let stranger = CertificateSpec::new("x", &["10.0.0.7", "etcd.example"]);
    let theirs = world.tls("stranger", &stranger);
    let [client, _] = talk(Some(&ours), Some(&theirs)).await;
    assert_eq!(
        client,
        "the certificate of the server is for 10.0.0.7, etcd.example, not for 127.0.0.1; hint: \
         issue a certificate that also lists 127.0.0.1"
    );

    let not_server = CertificateSpec {
        for_servers: false,
        ..good("x")
    };
    let theirs = world.tls("not-server", &not_server);
    let [client, _] = talk(Some(&ours), Some(&theirs)).await;
    assert_eq!(
        client,
        "the certificate of the server is not valid for a server; hint: issue a certificate with \
         serverAuth in its extended key usage"
    );

    let not_client = CertificateSpec {
        for_clients: false,
        ..good("x")
    };
    let theirs = world.tls("not-client", &not_client);
    let [client, server] = talk(Some(&theirs), Some(&ours)).await;
    let says = "is not valid for a client; hint: issue a certificate with clientAuth in its \
                extended key usage";
    assert_eq!(server, format!("the certificate of the client {says}"));
    let file = world.path("not-client.crt");
    let whose = format!("etcd-syncer's certificate {}", file.display());
    assert_eq!(
        client,
        format!("the server rejected the connection: {whose} {says}")
    );
}

#[tokio::test]
async fn untrusted_issuer_is_reported_by_name() {
    let world = World::new();
    let ours = world.tls("ours", &good("ours"));
    let other = Authority::new("another CA").unwrap();
    let files = other.issue(&good("x"), world.folder(), "theirs").unwrap();
    let whose = format!("etcd-syncer's certificate {}", files.cert.display());
    let settings = TlsSettings {
        pair: Some(pair(files)),
        ..world.settings("unused", &good("x"))
    };
    let theirs = Tls::load(settings).unwrap();
    let says = format!(
        "is signed by \"another CA\", which is not among the CAs in --peer-trusted-ca-file {}; \
         hint: add that CA to the file, or use a certificate signed by one of those CAs",
        world.path("ca.crt").display()
    );
    let [client, server] = talk(Some(&ours), Some(&theirs)).await;
    assert_eq!(client, format!("the certificate of the server {says}"));
    let refused = "make that host trust \"another CA\", the CA that signed the certificate";
    assert_eq!(
        server,
        format!("the client rejected {whose} (UnknownCA); hint: {refused}")
    );
    let [client, server] = talk(Some(&theirs), Some(&ours)).await;
    assert_eq!(server, format!("the certificate of the client {says}"));
    assert_eq!(
        client,
        format!("the server rejected {whose} (UnknownCA); hint: {refused}")
    );
}

#[tokio::test]
async fn revoked_and_unwanted_certificates_are_refused() {
    let world = World::new();
    let revoked = CertificateSpec {
        serial: 0x00ab_cdef,
        ..good("x")
    };
    let theirs = world.tls("theirs", &revoked);
    let list = world.path("revoked.pem");
    world.ca.revoke(&[7, revoked.serial], &list).unwrap();
    let ours = world.settings("ours", &good("ours"));
    let strict = TlsSettings {
        revoked: Some(list.clone()),
        ..ours.clone()
    };
    let list = list.display();
    let says = format!("is revoked: its serial number ABCDEF is in {list}");
    let ours_strict = Tls::load(strict).unwrap();
    let [client, _] = talk(Some(&ours_strict), Some(&theirs)).await;
    assert_eq!(client, format!("the certificate of the server {says}"));
    let [_, server] = talk(Some(&theirs), Some(&ours_strict)).await;
    assert_eq!(server, format!("the certificate of the client {says}"));
    let others = world.tls("others", &good("x"));
    assert_eq!(talk(Some(&others), Some(&ours_strict)).await, ["!", "?"]);

    let by_name = TlsSettings {
        allowed_names: vec!["etcd".to_owned(), "member".to_owned()],
        ..ours.clone()
    };
    let [_, server] = talk(Some(&theirs), Some(&Tls::load(by_name).unwrap())).await;
    assert_eq!(
        server,
        "the certificate of the client is for \"x\", but --peer-cert-allowed-cn allows only etcd, \
         member"
    );
    let by_host = TlsSettings {
        allowed_hosts: vec!["a.example".to_owned()],
        ..ours.clone()
    };
    let [_, server] = talk(Some(&theirs), Some(&Tls::load(by_host).unwrap())).await;
    assert_eq!(
        server,
        "the certificate of the client is for 127.0.0.1, etcd.example, but \
         --peer-cert-allowed-hostname allows only a.example"
    );
    let both = TlsSettings {
        allowed_names: vec!["x".to_owned()],
        allowed_hosts: vec!["etcd.example".to_owned()],
        ..ours
    };
    let both = Tls::load(both).unwrap();
    assert_eq!(talk(Some(&theirs), Some(&both)).await, ["!", "?"]);
}

#[tokio::test]
async fn missing_client_certificate_is_reported_by_both_ends() {
    let world = World::new();
    let server = world.tls("server", &good("server"));
    let client = TlsSettings {
        trusted_ca: Some(world.path("ca.crt")),
        ..TlsSettings::new(Link::Standby)
    };
    for min_version in [MinVersion::Tls12, MinVersion::Tls13] {
        let client = Tls::load(TlsSettings {
            min_version,
            ..client.clone()
        });
        let [client, server] = talk(Some(&client.unwrap()), Some(&server)).await;
        assert_eq!(
            client,
            "the server requires a client certificate; hint: set --standby-cert"
        );
        assert_eq!(
            server,
            "the client presented no certificate, although members of a cluster with TLS always do"
        );
    }
}

#[tokio::test]
async fn plain_http_and_tls_are_told_apart() {
    let world = World::new();
    let tls = world.tls("a", &good("a"));
    assert_eq!(
        talk(Some(&tls), None).await,
        [
            "the server uses plain HTTP; hint: use http:// in its URL",
            "the client uses TLS, but this port uses plain HTTP; hint: use http:// in the URL of \
             this port"
        ]
    );
    assert_eq!(
        talk(None, Some(&tls)).await,
        [
            "the server uses TLS; hint: use https:// in its URL",
            "the client uses plain HTTP, but this port uses TLS; hint: use https:// in the URL \
             of this port"
        ]
    );
}

/// Members close the connection in this way if a peer's certificate does not list the peer's
/// address.
#[tokio::test]
async fn close_after_handshake_is_diagnosed_as_wrong_address_or_revocation() {
    let world = World::new();
    let server = world.tls("server", &good("server"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let hanging_up = tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let _ = Stream::accept(tcp, "the client", Some(&server)).await;
        }
    });
    let target = Target::parse(&format!("https://{address}")).unwrap();
    let ask = async |hosts: &[&str]| {
        let tls = world.tls("client", &CertificateSpec::new("client", hosts));
        let mut stream = Stream::connect(&target, Some(&tls), None).await.unwrap();
        stream.read_u8().await.unwrap_err().to_string()
    };
    let file = world.path("client.crt");
    assert_eq!(
        ask(&["10.0.0.7", "no-such-host.invalid"]).await,
        format!(
            "{address} rejected the connection: etcd-syncer's certificate {} is for 10.0.0.7, \
             no-such-host.invalid, but this host connects from 127.0.0.1; hint: issue a \
             certificate that also lists 127.0.0.1",
            file.display()
        )
    );
    let begin = format!(
        "{address} closed the connection after receiving etcd-syncer's certificate {}; hint: \
         check whether its serial number, ",
        file.display()
    );
    // A certificate that lists no hosts matches any address.
    for hosts in [&["127.0.0.1"][..], &["localhost"], &[]] {
        let printed = ask(hosts).await;
        assert!(printed.starts_with(&begin), "{hosts:?}: {printed}");
    }
    hanging_up.abort();
}

/// The server may close the connection even before the request is sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn immediate_close_is_not_reported_as_a_cancelled_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let hanging_up = tokio::spawn(async move {
        loop {
            drop(listener.accept().await.unwrap());
        }
    });
    for _ in 0..2_000 {
        let asked = member_queries::fetch_version(None, &url, HOUR).await;
        let printed = with_causes(&asked.unwrap_err());
        assert!(printed.contains("closed the connection"), "{printed}");
    }
    hanging_up.abort();
}

#[tokio::test]
async fn own_certificate_is_checked_without_a_connection() {
    let world = World::new();
    let of = |hosts: &[&str]| world.tls("ours", &CertificateSpec::new("ours", hosts));
    let whose = format!(
        "etcd-syncer's certificate {}",
        world.path("ours.crt").display()
    );
    let seen = Some([127, 0, 0, 1].into());
    assert_eq!(of(&["127.0.0.1"]).check_own_certificate(seen).await, None);
    assert_eq!(
        of(&["10.0.0.7"]).check_own_certificate(seen).await.unwrap(),
        format!(
            "{whose} is for 10.0.0.7, not for 127.0.0.1; hint: issue a certificate that also \
             lists 127.0.0.1"
        )
    );
    let elsewhere = Some([10, 0, 0, 9].into());
    assert_eq!(
        of(&["127.0.0.1"])
            .check_own_certificate(elsewhere)
            .await
            .unwrap(),
        format!(
            "{whose} is for 127.0.0.1, but this host connects from 10.0.0.9; hint: issue a \
             certificate that also lists 10.0.0.9"
        )
    );
}

#[test]
fn unusable_files_are_reported_with_option_and_path() {
    let world = World::new();
    let settings = world.settings("a", &good("a"));
    let other = world.settings("b", &good("b"));
    let (a, b) = (settings.pair.clone().unwrap(), other.pair.unwrap());
    let load = |pair: KeyPairPaths| {
        let settings = TlsSettings {
            pair: Some(pair),
            ..settings.clone()
        };
        Tls::load(settings).unwrap_err().to_string()
    };
    let (cert, key) = (a.cert.clone(), b.key.clone());
    let missing = world.path("missing");
    assert_eq!(
        load(KeyPairPaths { cert, key }),
        format!(
            "--peer-key-file {}: the key does not match --peer-cert-file {}",
            b.key.display(),
            a.cert.display()
        )
    );
    assert_eq!(
        load(KeyPairPaths {
            cert: a.key.clone(),
            key: a.key.clone()
        }),
        format!(
            "--peer-cert-file {}: the file contains no PEM certificate",
            a.key.display()
        )
    );
    assert_eq!(
        load(KeyPairPaths {
            cert: missing.clone(),
            key: a.key
        }),
        format!(
            "cannot read --peer-cert-file {}: No such file or directory (os error 2)",
            missing.display()
        )
    );
}
