//! Checks that etcd-syncer and real etcd accept and reject the same openssl-generated certificates.
//! The directory contains the table of chains, their generator and the handshake driver.
//!
//! Each row takes four handshakes. etcd-syncer presents the certificate to etcd as a client and to
//! etcdctl as a server, and both present it to etcd-syncer.

mod cases;
mod handshakes;
mod openssl;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Version, assert_wording, tools};

use handshakes::Ends;
use openssl::{Generator, Row};

/// `name` is that of the snapshot with etcd-syncer's errors.
async fn compare_verdicts(
    name: &str,
    version: Version,
    flags: &[&str],
    rows: &[Row],
) -> Result<()> {
    tools::require(&["openssl"])?;
    let mut generator = Generator::new()?;
    let ordinary = generator.generate(&cases::ordinary())?;
    let pairs = rows.iter().map(|row| generator.generate(row).context(row.name));
    let pairs = pairs.collect::<Result<Vec<_>>>()?;
    let ends = Ends::start(version, flags, generator.write_roots()?, ordinary).await?;
    let mut wrong = Vec::new();
    let mut errors = String::new();
    for (row, pair) in rows.iter().zip(&pairs) {
        let as_client = Box::pin(ends.as_client(pair)).await.context(row.name)?;
        let as_server = Box::pin(ends.as_server(pair)).await.context(row.name)?;
        for (role, verdicts, fault) in
            [("client", as_client, row.client_fault), ("server", as_server, row.server_fault)]
        {
            let is_right = match (fault, &verdicts.etcd, &verdicts.ours) {
                (None, Ok(()), Ok(())) => true,
                (Some(term), Err(_), Err(error)) => error.contains(term),
                _ => false,
            };
            if let Err(error) = &verdicts.ours {
                errors += &format!("{}, as {role}:\n  {error}\n", row.name);
            }
            if !is_right {
                wrong.push(format!("{}, as {role}: expected {fault:?}, {verdicts:?}", row.name));
            }
        }
    }
    ensure!(wrong.is_empty(), "etcd {version}:\n{}", wrong.join("\n"));
    assert_wording(name, &errors);
    Ok(())
}

#[tokio::test]
async fn keys_and_signatures_with_tls_1_3() -> Result<()> {
    compare_verdicts("tls-table-keys-tls13", Version::V3_5, &[], &cases::keys()).await
}

/// Only the handshakes with etcd use TLS 1.2: etcdctl has no such flag.
#[tokio::test]
async fn keys_and_signatures_with_tls_1_2() -> Result<()> {
    compare_verdicts(
        "tls-table-keys-tls12",
        Version::V3_6,
        &["--tls-max-version=TLS1.2"],
        &cases::keys(),
    )
    .await
}

#[tokio::test]
async fn chains_and_extensions() -> Result<()> {
    let rows = [cases::leaves(), cases::chains(), cases::name_constraints(), cases::policies()];
    compare_verdicts("tls-table-chains", Version::V3_7, &[], &rows.concat()).await
}
