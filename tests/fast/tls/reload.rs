//! Tests of reloading certificates that are replaced while in use, and of expiry alarms.

use etcd_syncer_harness::eventually;

use super::*;

/// True if a client that expects a certificate for `host` can connect to the server.
async fn is_for(server: &Tls, issuer: &Issuer, host: &str) -> bool {
    let client = TlsSettings {
        server_name: Some(host.to_owned()),
        ..issuer.settings("client", &valid("client"))
    };
    let client = Tls::load(client).unwrap();
    exchange(Some(&client), Some(server)).await == ["!", "?"]
}

async fn wait_until_for(server: &Tls, issuer: &Issuer, host: &str) {
    let what = format!("the certificate for {host} is used");
    let used = eventually(&what, PATIENCE, async || {
        anyhow::ensure!(is_for(server, issuer, host).await, "another certificate is in use");
        Ok(())
    });
    used.await.unwrap();
}

async fn alarm(server: &Tls) -> Option<String> {
    let alarmed = eventually("there is an alarm", PATIENCE, async || {
        // A handshake triggers a check of the files.
        exchange(Some(server), Some(server)).await;
        let alarm = server.view(SystemTime::now()).alarm;
        alarm.ok_or_else(|| anyhow::anyhow!("no alarm"))
    });
    alarmed.await.ok().map(|alarm| alarm.text.to_string())
}

#[tokio::test]
async fn new_certificate_replaces_the_old_one_once_it_is_valid() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &CertificateSpec::new("server", &["one.example"]));
    assert!(is_for(&server, &issuer, "one.example").await);
    let soon = CertificateSpec {
        from: SystemTime::now() + Duration::from_secs(2),
        ..CertificateSpec::new("server", &["two.example", "127.0.0.1"])
    };
    issuer.ca.issue(&soon, issuer.directory(), "server").unwrap();
    wait_until_for(&server, &issuer, "two.example").await;

    let later = CertificateSpec {
        from: SystemTime::now() + HOUR,
        ..CertificateSpec::new("server", &["three.example"])
    };
    issuer.ca.issue(&later, issuer.directory(), "server").unwrap();
    let text = alarm(&server).await.unwrap();
    let cert = issuer.shown("server.crt");
    let from = timestamp(later.from);
    assert_wording_and_numbers("tls-reload-not-yet-valid", &line_with(&text, &[&cert, &from]));
    assert!(is_for(&server, &issuer, "two.example").await);

    let now = CertificateSpec::new("server", &["four.example", "127.0.0.1"]);
    issuer.ca.issue(&now, issuer.directory(), "server").unwrap();
    wait_until_for(&server, &issuer, "four.example").await;
    assert_eq!(server.view(SystemTime::now()).alarm, None);
}

#[tokio::test]
async fn a_certificate_without_its_key_is_not_used() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &CertificateSpec::new("server", &["one.example"]));
    let other =
        issuer.settings("other", &CertificateSpec::new("other", &["two.example", "127.0.0.1"]));
    let other = other.pair.unwrap();
    let cert = issuer.path("server.crt");
    let key = issuer.path("server.key");
    std::fs::copy(&other.cert, &cert).unwrap();
    let text = alarm(&server).await.unwrap();
    let line = line_with(&text, &[&issuer.shown("server.key"), &issuer.shown("server.crt")]);
    assert_wording_and_numbers("tls-reload-key-mismatch", &line);
    assert!(is_for(&server, &issuer, "one.example").await);
    std::fs::copy(&other.key, &key).unwrap();
    wait_until_for(&server, &issuer, "two.example").await;
    assert_eq!(server.view(SystemTime::now()).alarm, None);
}

#[tokio::test]
async fn a_renewal_without_the_advertised_host_raises_an_alarm() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &valid("server"));
    for (host, is_faulty) in [("one.example", true), ("127.0.0.1", false)] {
        let spec = CertificateSpec::new("server", &[host]);
        issuer.ca.issue(&spec, issuer.directory(), "server").unwrap();
        wait_until_for(&server, &issuer, host).await;
        let view = server.view(SystemTime::now());
        assert_eq!(view.is_renewal_faulty, is_faulty, "{view:?}");
        assert_eq!(view.alarm.is_some(), is_faulty, "{view:?}");
    }
}

/// Mimics a Kubernetes secret volume: the files are symlinks into a directory that is itself a
/// symlink.
#[tokio::test]
async fn certificate_is_reloaded_when_a_symlink_changes() {
    let issuer = Issuer::new();
    let issue = |directory: &str, host: &str| {
        let path = issuer.path(directory);
        std::fs::create_dir(&path).unwrap();
        let spec = CertificateSpec::new("server", &[host]);
        issuer.ca.issue(&spec, &path, "tls").unwrap();
        std::os::unix::fs::symlink(directory, issuer.path("..new")).unwrap();
        std::fs::rename(issuer.path("..new"), issuer.path("..data")).unwrap();
    };
    issue("..one", "one.example");
    for file in ["tls.crt", "tls.key"] {
        let data = Path::new("..data").join(file);
        std::os::unix::fs::symlink(data, issuer.path(file)).unwrap();
    }
    let server = Tls::load(TlsSettings {
        pair: Some(KeyPairPaths { cert: issuer.path("tls.crt"), key: issuer.path("tls.key") }),
        ..issuer.settings("unused", &valid("unused"))
    });
    let server = server.unwrap();
    assert!(is_for(&server, &issuer, "one.example").await);
    issue("..two", "two.example");
    std::fs::remove_dir_all(issuer.path("..one")).unwrap();
    wait_until_for(&server, &issuer, "two.example").await;
}

#[test]
fn expiry_alarm_is_raised_before_and_after_expiry() {
    let issuer = Issuer::new();
    let now = SystemTime::now();
    let spec = CertificateSpec { from: now - HOUR, until: now + HOUR * 9, ..valid("x") };
    let tls = issuer.tls("x", &spec);
    let file = issuer.shown("x.crt");
    let end = timestamp(spec.until);
    let alarm = |after: Duration| tls.view(now + after).alarm;
    assert_eq!(alarm(HOUR * 7), None);
    let before = alarm(HOUR * 8).unwrap();
    let after = alarm(HOUR * 10).unwrap();
    assert_eq!((before.is_expired, after.is_expired), (false, true));
    let lines = [before, after].map(|alarm| line_with(&alarm.text, &[&file, &end]));
    assert_wording_and_numbers("tls-expiry-alarms", &lines.concat());
}
