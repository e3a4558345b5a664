//! Tests the contents of the tarball and of the Debian package, and the publishing of a release.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    CaptureBlocking as _, PATIENCE, Process, eventually, free_port, http_get, repository, tools,
};

fn run(directory: &Path, script: &str) -> Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory);
    shell.env("SOURCE", repository());
    shell.env("NATIVE", etcd_syncer_harness::binary());
    shell.capture_blocking()?.into_stdout()
}

/// Packages a small placeholder file as if for another architecture, because a debug binary is slow
/// to compress.
#[test]
fn packages_contain_all_files_of_an_installation() -> Result<()> {
    tools::require(&["dpkg-deb"])?;
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    fs::write(directory.join("binary"), "for arm64")?;
    fs::write(directory.join("notices"), "of the crates")?;
    run(directory, r#""$SOURCE/deploy/package.sh" binary notices arm64 out "$NATIVE""#)?;
    run(directory, "mkdir -p usr/local; tar -xf out/*.tar.gz --strip-components=1 -C usr/local")?;
    let fields =
        run(directory, "dpkg-deb -x out/*.deb .; dpkg-deb -f out/*.deb Version Architecture")?;
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(fields, format!("Version: {version}\nArchitecture: arm64\n"));
    ensure!(!directory.join("etc").exists(), "a configuration file makes an upgrade prompt");
    let changelog = run(directory, "gzip -dc usr/share/doc/etcd-syncer/changelog.gz")?;
    ensure!(changelog.starts_with(&format!("etcd-syncer ({version})")), "{changelog}");
    for (prefix, licence) in [("usr", "copyright"), ("usr/local", "LICENSE")] {
        let start =
            format!("ExecStart=/{prefix}/bin/etcd-syncer run --config /etc/etcd-syncer.yaml");
        let drill = format!("ExecStart=/{prefix}/bin/etcd-syncer drill");
        for (file, text) in [
            ("bin/etcd-syncer", "for arm64"),
            ("lib/systemd/system/etcd-syncer.service", &start),
            ("lib/systemd/system/etcd-syncer-drill.service", &drill),
            ("lib/systemd/system/etcd-syncer-drill.timer", "OnCalendar="),
            (&format!("share/doc/etcd-syncer/{licence}"), "Apache"),
            ("share/doc/etcd-syncer/third-party-notices.txt", "of the crates"),
            ("share/doc/etcd-syncer/SECURITY.md", "vulnerability"),
            ("share/doc/etcd-syncer/deploy/etcd-syncer.yaml", "sites:"),
            ("share/doc/etcd-syncer/deploy/haproxy/haproxy.cfg", "listen etcd"),
            ("share/doc/etcd-syncer/deploy/haproxy/etcd-route.sh", "#!"),
            ("share/doc/etcd-syncer/deploy/haproxy/etcd-route.service", "[Unit]"),
            ("share/doc/etcd-syncer/README.md", "failover"),
            ("share/doc/etcd-syncer/docs/reference/guarantees.md", "RPO"),
            ("share/doc/etcd-syncer/deploy/runbooks/promote.md", "](../../docs/"),
            ("share/doc/etcd-syncer/deploy/helm/etcd-syncer/Chart.yaml", "name:"),
            ("share/man/man1/etcd-syncer-promote.1.gz", ".SH OPTIONS"),
            ("share/bash-completion/completions/etcd-syncer", "promote"),
        ] {
            let content = run(directory, &format!("gzip -dcf < {prefix}/{file}"))?;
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
    ensure!(received.matches("### To upgrade").count() == 1, "{received}");

    let refusal = publish("v0.0.1").err().map(|error| error.to_string());
    ensure!(refusal.is_some_and(|text| text.contains("the tag is v0.0.1, but")));
    Ok(())
}

/// Starts a real registry, and lets skopeo reach it without TLS if `directory` is its `HOME`.
async fn start_registry(directory: &Path, address: &str) -> Result<Process> {
    let config = format!("version: 0.1\nstorage: inmemory\nhttp:\n  addr: {address}\n");
    fs::write(directory.join("registry.yml"), config)?;
    let settings = directory.join(".config/containers");
    fs::create_dir_all(&settings)?;
    let without_tls = format!("[[registry]]\nlocation = '{address}'\ninsecure = true\n");
    fs::write(settings.join("registries.conf"), without_tls)?;
    let mut command = Command::new(tools::run_script("tests/tools/registry/install.sh", &[])?);
    command.args(["serve", "registry.yml"]).current_dir(directory);
    let registry = Process::spawn("the registry", command, &directory.join("log"))?;
    let ready =
        eventually("the registry responds", PATIENCE, async || http_get(address, "/v2/").await);
    ready.await.with_context(|| registry.log_excerpt())?;
    Ok(registry)
}

#[tokio::test]
async fn the_image_that_a_released_chart_names_is_pushed_for_both_architectures() -> Result<()> {
    tools::require(&["ca-roots", "jq", "skopeo"])?;
    let helm = tools::run_script("tests/kubernetes/tools.sh", &[])? + "/helm";
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let address = format!("127.0.0.1:{}", free_port()?);
    let _registry = start_registry(directory, &address).await?;
    for (architecture, machine) in [("amd64", 0x3e), ("arm64", 0xb7)] {
        let elf_header = [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat();
        fs::write(directory.join("binary"), elf_header)?;
        let build = format!(r#""$SOURCE/deploy/image.sh" binary /dev/null {architecture}.tar"#);
        run(directory, &build)?;
    }
    let release = format!(
        r#""$SOURCE/deploy/chart.sh" . {address}/owner/syncer
        HOME=$PWD "$SOURCE/deploy/push-image.sh" *.tgz amd64.tar arm64.tar"#
    );
    run(directory, &release)?;

    let config = "{source: watch, primary-endpoints: 'a:2379', standby-endpoints: 'b:2379'}";
    fs::write(directory.join("values.yaml"), format!("streams:\n  one:\n    config: {config}\n"))?;
    let rendered = run(directory, &format!("'{helm}' template *.tgz -f values.yaml"))?;
    let image = format!("{address}/owner/syncer:{}", env!("CARGO_PKG_VERSION"));
    ensure!(rendered.contains(&image), "{rendered}");
    for architecture in ["amd64", "arm64"] {
        let pull = format!(
            "HOME=$PWD skopeo --override-arch {architecture} copy -q docker://{image} dir:pulled
            skopeo inspect dir:pulled | jq -j .Architecture"
        );
        assert_eq!(run(directory, &pull)?, architecture);
    }
    Ok(())
}

/// Fails unless the packaged scripts are executable, and the pages' relative links lead to files.
fn check_manual(manual: &Path) -> Result<()> {
    for script in
        ["deploy/helm/job.sh", "deploy/haproxy/install.sh", "deploy/haproxy/etcd-route.sh"]
    {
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
