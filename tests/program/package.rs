//! Tests the contents of the tarball and of the Debian package, and the notes of a release.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::repository;

fn run(directory: &Path, script: &str) -> Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory);
    shell.env("SOURCE", repository());
    shell.env("NATIVE", etcd_syncer_harness::binary());
    let output = shell.output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Packages a small placeholder file as if for another architecture, because a debug binary is slow
/// to compress.
#[test]
fn packages_contain_all_files_of_an_installation() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    fs::write(directory.join("binary"), "for arm64")?;
    fs::write(directory.join("notices"), "of the crates")?;
    run(
        directory,
        r#""$SOURCE/deploy/package.sh" binary notices arm64 out "$NATIVE""#,
    )?;
    run(
        directory,
        "mkdir -p usr/local; tar -xf out/*.tar.gz --strip-components=1 -C usr/local",
    )?;
    let fields = run(
        directory,
        "dpkg-deb -x out/*.deb .; dpkg-deb -f out/*.deb Version Architecture",
    )?;
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(fields, format!("Version: {version}\nArchitecture: arm64\n"));
    run(
        directory,
        r#"cmp etc/etcd-syncer.yaml "$SOURCE/deploy/etcd-syncer.yaml""#,
    )?;
    for (prefix, licence) in [("usr", "copyright"), ("usr/local", "LICENSE")] {
        let start =
            format!("ExecStart=/{prefix}/bin/etcd-syncer run --config /etc/etcd-syncer.yaml");
        for (file, text) in [
            ("bin/etcd-syncer", "for arm64"),
            ("lib/systemd/system/etcd-syncer.service", &start),
            (&format!("share/doc/etcd-syncer/{licence}"), "Apache"),
            (
                "share/doc/etcd-syncer/third-party-notices.txt",
                "of the crates",
            ),
            ("share/doc/etcd-syncer/SECURITY.md", "vulnerability"),
            ("share/doc/etcd-syncer/etcd-syncer.yaml", "sites:"),
            ("share/doc/etcd-syncer/haproxy/haproxy.cfg", "listen etcd"),
            ("share/doc/etcd-syncer/haproxy/etcd-route.sh", "#!"),
            ("share/doc/etcd-syncer/haproxy/etcd-route.service", "[Unit]"),
            ("share/doc/etcd-syncer/README.md", "failover"),
            ("share/doc/etcd-syncer/docs/reference/guarantees.md", "RPO"),
            (
                "share/doc/etcd-syncer/deploy/runbooks/promote.md",
                "](../../docs/",
            ),
            ("share/doc/etcd-syncer/runbooks/promote.md", "](../docs/"),
            (
                "share/doc/etcd-syncer/deploy/helm/etcd-syncer/Chart.yaml",
                "name:",
            ),
            ("share/man/man1/etcd-syncer-promote.1.gz", ".SH OPTIONS"),
            ("share/bash-completion/completions/etcd-syncer", "promote"),
        ] {
            let content = run(directory, &format!("gzip -dcf {prefix}/{file}"))?;
            ensure!(content.contains(text), "{prefix}/{file} lacks {text:?}");
        }
        check_manual(&directory.join(prefix).join("share/doc/etcd-syncer"))?;
    }
    let unit = fs::read_to_string(directory.join("usr/lib/systemd/system/etcd-syncer.service"))?;
    ensure!(!unit.contains("useradd"), "the package creates the user");
    Ok(())
}

/// GitHub cannot be reached from a test, so a script in place of `gh` prints what it receives.
#[test]
fn a_release_is_published_under_its_own_tag_with_its_section_of_the_changelog() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    fs::write(directory.join("gh"), "#!/bin/sh\necho \"$@\"\ncat\n")?;
    run(directory, "chmod +x gh")?;
    let version = env!("CARGO_PKG_VERSION");
    let publish = |tag: &str| {
        let script = format!(r#"PATH=$PWD:$PATH "$SOURCE/deploy/publish.sh" {tag} {version}"#);
        run(directory, &script)
    };

    let received = publish(&format!("v{version}"))?;
    ensure!(received.starts_with(&format!("release create v{version} --draft")));
    ensure!(received.contains(&format!("](../../blob/v{version}/docs/")));
    ensure!(
        received.matches("### To upgrade").count() == 1,
        "{received}"
    );

    let refusal = publish("v0.0.1").err().map(|error| error.to_string());
    ensure!(refusal.is_some_and(|text| text.contains("the tag is v0.0.1, but")));
    Ok(())
}

/// Fails unless the packaged scripts are executable, and the pages' relative links lead to files.
fn check_manual(manual: &Path) -> Result<()> {
    for script in [
        "deploy/helm/job.sh",
        "deploy/haproxy/etcd-route.sh",
        "haproxy/etcd-route.sh",
    ] {
        run(manual, &format!("test -x {script}"))?;
    }
    for page in run(manual, "find . -name '*.md'")?.lines() {
        let path = manual.join(page);
        for link in fs::read_to_string(&path)?.split("](").skip(1) {
            let target = link.split([')', '#']).next().unwrap_or_default();
            let exists = target.contains("://") || path.with_file_name(target).exists();
            ensure!(exists, "{page} links to the missing {target}");
        }
    }
    Ok(())
}
