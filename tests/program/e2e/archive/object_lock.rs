//! A real bucket with Object Lock accepts the deletion of an archive, and gives it back.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Capture as _, Cluster, S3, S3_SECRET, Version, flush_archive, read_keys, tools,
};
use tokio::process::Command;

const RULE: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention>\
                    </Rule></ObjectLockConfiguration>";
/// S3 requires this header for the request with `RULE`.
const MD5_OF_RULE: &str = "Content-MD5: pW7vq8+Mz5x5djdAkpIXqQ==";

/// Sends a request for the bucket `vault` with the instance's credentials.
pub(super) async fn request(s3: &S3, method: &str, path: &str, options: &[&str]) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--noproxy", "*"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
        .args(["--user", &format!("tester:{S3_SECRET}")])
        .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
        .args(["--request", method, &format!("{}/vault{path}", s3.endpoint())])
        .args(options);
    let output = curl.capture().await?;
    ensure!(output.is_success(), "{method} {path}: {output:?}");
    Ok(output.stdout)
}

pub(super) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    let rests = xml.split(&format!("<{name}>")).skip(1).collect::<Vec<_>>();
    let contents = rests.into_iter().filter_map(|rest| rest.split_once(&end));
    contents.map(|(content, _)| content).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_the_delete_markers_brings_a_deleted_archive_back() -> Result<()> {
    tools::require(&["curl"])?;
    let s3 = S3::start().await?;
    request(&s3, "PUT", "", &["--header", "x-amz-bucket-object-lock-enabled: true"]).await?;
    let as_xml = "Content-Type: application/xml";
    let rule = ["--header", MD5_OF_RULE, "--header", as_xml, "--data", RULE];
    request(&s3, "PUT", "?object-lock=", &rule).await?;
    let url = s3.url_via(&s3.endpoint()).replace("//bucket/", "//vault/");
    let archive = Archive::at(url)?;
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    primary.client().await?.put("important", "value", None).await?;
    flush_archive(&mut syncer, &primary).await?;
    let state = read_keys(&primary.client().await?).await?;
    syncer.kill()?;

    for name in elements(&request(&s3, "GET", "?list-type=2", &[]).await?, "Key") {
        request(&s3, "DELETE", &format!("/{name}"), &[]).await?;
    }
    let refused = archive.run(&["restore", "restored.db"]).await?;
    refused.assert_error(1, "archive-not-found")?;
    assert_contains_all(&refused.stderr, &["delete markers"])?;

    let versions = request(&s3, "GET", "?versions=", &[]).await?;
    for marker in elements(&versions, "DeleteMarker") {
        let name = elements(marker, "Key").pop().context("no name")?;
        let version = elements(marker, "VersionId").pop().context("no version")?;
        request(&s3, "DELETE", &format!("/{name}?versionId={version}"), &[]).await?;
    }
    archive.assert_restores(&mut primary, &state).await
}
