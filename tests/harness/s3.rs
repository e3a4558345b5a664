//! A real S3 server on the loopback address, with static keys.

use crate::tools;
use std::process::Command;

use anyhow::{Result, ensure};

use super::poll::{PATIENCE, eventually};
use super::ports::free_port;
use super::process::Process;
use super::test_dir::TestDir;

pub const S3_SECRET: &str = "secret-of-the-test-bucket";

pub struct S3 {
    pub process: Process,
    address: String,
    directory: TestDir,
}

impl S3 {
    pub async fn start() -> Result<Self> {
        let directory = TestDir::new("s3")?;
        let address = format!("127.0.0.1:{}", free_port()?);
        std::fs::create_dir_all(directory.path().join("data/bucket"))?;
        let keys =
            format!("[default]\naws_access_key_id=tester\naws_secret_access_key={S3_SECRET}");
        std::fs::write(directory.path().join("credentials"), keys)?;
        Ok(Self { process: serve(&directory, &address).await?, address, directory })
    }

    pub async fn restart(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process = serve(&self.directory, &self.address).await?;
        Ok(())
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn credentials_file(&self) -> std::path::PathBuf {
        self.directory.path().join("credentials")
    }

    /// The value of `--archive`.
    pub fn url_via(&self, endpoint: &str) -> String {
        let file = self.credentials_file();
        format!("s3://bucket/etcd?endpoint={endpoint}&credentials-file={}", file.display())
    }
}

async fn serve(directory: &TestDir, address: &str) -> Result<Process> {
    let mut minio = Command::new(tools::run_script("tests/tools/s3/install.sh", &[])?);
    minio.args(["server", "--address", address]).arg(directory.path().join("data"));
    minio.env("HOME", directory.path()).envs([
        ("MINIO_ROOT_USER", "tester"),
        ("MINIO_ROOT_PASSWORD", S3_SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_DOMAIN", "localhost"),
        ("MINIO_BROWSER", "off"),
    ]);
    let process = Process::spawn("MinIO", minio, &directory.path().join("log"))?;
    eventually("MinIO is ready", PATIENCE, async || {
        let health = super::http::get(address, "/minio/health/cluster").await?;
        ensure!(health.status == 200, "{}", process.log_excerpt());
        Ok(())
    })
    .await?;
    Ok(process)
}
