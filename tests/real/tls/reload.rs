//! Tests of reloading certificates that are replaced while in use, and of expiry alarms.

use etcd_syncer::tls::{CertificateAlarm, TlsSettings};

use super::*;
use crate::harness::eventually;

/// True if a client that expects a certificate for `host` can connect to the server.
async fn is_for(server: &Tls, world: &World, host: &str) -> bool {
    let client = TlsSettings {
        server_name: Some(host.to_owned()),
        ..world.settings("client", &good("client"))
    };
    let client = Tls::load(client).unwrap();
    talk(Some(&client), Some(server)).await == ["!", "?"]
}

async fn becomes(server: &Tls, world: &World, host: &str) {
    let what = format!("the certificate for {host} is used");
    let used = eventually(&what, SOON, async || {
        anyhow::ensure!(is_for(server, world, host).await, "another one");
        Ok(())
    });
    used.await.unwrap();
}

async fn alarm(server: &Tls) -> Option<String> {
    let alarmed = eventually("there is an alarm", SOON, async || {
        // A handshake triggers a check of the files.
        talk(Some(server), Some(server)).await;
        let alarm = server.view(SystemTime::now()).alarm;
        alarm.ok_or_else(|| anyhow::anyhow!("all is well"))
    });
    alarmed.await.ok().map(|alarm| alarm.text)
}

#[tokio::test]
async fn new_certificate_replaces_the_old_one_once_it_is_valid() {
    let world = World::new();
    let server = world.tls("server", &CertificateSpec::new("server", &["one.example"]));
    assert!(is_for(&server, &world, "one.example").await);
    let soon = CertificateSpec {
        from: SystemTime::now() + Duration::from_secs(2),
        ..CertificateSpec::new("server", &["two.example"])
    };
    world.ca.issue(&soon, world.folder(), "server").unwrap();
    becomes(&server, &world, "two.example").await;

    let later = CertificateSpec {
        from: SystemTime::now() + HOUR,
        ..CertificateSpec::new("server", &["three.example"])
    };
    let files = world.ca.issue(&later, world.folder(), "server").unwrap();
    let text = alarm(&server).await.unwrap();
    let (cert, from) = (files.cert.display(), stamp(later.from));
    let begin = "cannot use the new certificates: etcd-syncer's certificate";
    let begin = format!("{begin} {cert} is not valid before {from}");
    assert!(text.starts_with(&begin), "{text}");
    assert!(is_for(&server, &world, "two.example").await);

    let now = CertificateSpec::new("server", &["four.example"]);
    world.ca.issue(&now, world.folder(), "server").unwrap();
    becomes(&server, &world, "four.example").await;
    assert_eq!(server.view(SystemTime::now()).alarm, None);
}

#[tokio::test]
async fn a_certificate_without_its_key_is_not_used() {
    let world = World::new();
    let server = world.tls("server", &CertificateSpec::new("server", &["one.example"]));
    let other = world.settings("other", &CertificateSpec::new("other", &["two.example"]));
    let other = other.pair.unwrap();
    let (cert, key) = (world.path("server.crt"), world.path("server.key"));
    std::fs::copy(&other.cert, &cert).unwrap();
    let expected = format!(
        "cannot use the new certificates: --peer-key-file {}: the key does not match \
         --peer-cert-file {}",
        key.display(),
        cert.display()
    );
    assert_eq!(alarm(&server).await, Some(expected));
    assert!(is_for(&server, &world, "one.example").await);
    std::fs::copy(&other.key, &key).unwrap();
    becomes(&server, &world, "two.example").await;
    assert_eq!(server.view(SystemTime::now()).alarm, None);
}

/// Mimics a Kubernetes secret volume: the files are symlinks into a directory that is itself a
/// symlink.
#[tokio::test]
async fn certificate_is_reloaded_when_a_symlink_changes() {
    let world = World::new();
    let issue = |folder: &str, host: &str| {
        let path = world.path(folder);
        std::fs::create_dir(&path).unwrap();
        let wanted = CertificateSpec::new("server", &[host]);
        world.ca.issue(&wanted, &path, "tls").unwrap();
        std::os::unix::fs::symlink(folder, world.path("..new")).unwrap();
        std::fs::rename(world.path("..new"), world.path("..data")).unwrap();
    };
    issue("..one", "one.example");
    for file in ["tls.crt", "tls.key"] {
        let data = Path::new("..data").join(file);
        std::os::unix::fs::symlink(data, world.path(file)).unwrap();
    }
    let server = Tls::load(TlsSettings {
        pair: Some(KeyPairPaths {
            cert: world.path("tls.crt"),
            key: world.path("tls.key"),
        }),
        ..world.settings("unused", &good("unused"))
    });
    let server = server.unwrap();
    assert!(is_for(&server, &world, "one.example").await);
    issue("..two", "two.example");
    std::fs::remove_dir_all(world.path("..one")).unwrap();
    becomes(&server, &world, "two.example").await;
}

#[test]
fn expiry_alarm_is_raised_before_and_after_expiry() {
    let world = World::new();
    let now = SystemTime::now();
    let wanted = CertificateSpec {
        from: now - HOUR,
        until: now + HOUR * 9,
        ..good("x")
    };
    let tls = world.tls("x", &wanted);
    let file = world.path("x.crt").display().to_string();
    let end = stamp(wanted.until);
    let alarm = |after: Duration| tls.view(now + after).alarm;
    assert_eq!(alarm(HOUR * 7), None);
    let text =
        format!("etcd-syncer's certificate {file} expires at {end}; hint: renew the certificate");
    let is_expired = false;
    assert_eq!(alarm(HOUR * 8), Some(CertificateAlarm { is_expired, text }));
    let text =
        format!("etcd-syncer's certificate {file} expired at {end}; hint: renew the certificate");
    let is_expired = true;
    assert_eq!(
        alarm(HOUR * 10),
        Some(CertificateAlarm { is_expired, text })
    );
}
