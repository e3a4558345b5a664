//! Describes certificate chains, and generates them with openssl.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use etcd_syncer_harness::CaptureBlocking as _;
use etcd_syncer_net::tls::KeyPairPaths;
use tempfile::TempDir;

pub(super) const P256: &str = "ecparam -genkey -name prime256v1";

/// One certificate of a chain.
#[derive(Clone)]
pub(super) struct Link {
    /// The openssl command that prints the certificate's private key.
    key: &'static str,
    /// Lines of an extension file. Without any, the certificate is X.509 v1.
    extensions: Vec<&'static str>,
    /// Options of `openssl x509`.
    options: &'static str,
}

pub(super) fn bare() -> Link {
    Link { key: P256, extensions: Vec::new(), options: "" }
}

impl Link {
    pub(super) fn key(self, key: &'static str) -> Self {
        Self { key, ..self }
    }

    pub(super) fn with(mut self, extension: &'static str) -> Self {
        self.extensions.push(extension);
        self
    }

    pub(super) fn signed(self, options: &'static str) -> Self {
        Self { options, ..self }
    }
}

/// Which certificate of a row both ends have in their CA file.
#[derive(Clone, Copy)]
pub(super) enum Trusted {
    /// The certificate at this index in the chain.
    Position(usize),
    /// A certificate with the root's subject and a different key.
    Namesake,
    Nothing,
}

#[derive(Clone)]
pub(super) struct Row {
    pub(super) name: &'static str,
    /// From the root to the leaf.
    chain: Vec<Link>,
    trusted: Trusted,
    /// A term in etcd-syncer's error, if a client with this certificate must be rejected.
    pub(super) client_fault: Option<&'static str>,
    pub(super) server_fault: Option<&'static str>,
}

/// A chain that is accepted in both roles.
pub(super) fn row(name: &'static str, chain: impl Into<Vec<Link>>) -> Row {
    Row {
        name,
        chain: chain.into(),
        trusted: Trusted::Position(0),
        client_fault: None,
        server_fault: None,
    }
}

impl Row {
    pub(super) fn trusting(self, trusted: Trusted) -> Self {
        Self { trusted, ..self }
    }

    pub(super) fn refused(self, term: &'static str) -> Self {
        self.no_client(term).no_server(term)
    }

    pub(super) fn no_client(mut self, term: &'static str) -> Self {
        self.client_fault = Some(term);
        self
    }

    pub(super) fn no_server(mut self, term: &'static str) -> Self {
        self.server_fault = Some(term);
        self
    }
}

/// Generates the rows' certificates in one directory, and collects the trusted ones.
pub(super) struct Generator {
    directory: TempDir,
    rows: usize,
    roots: String,
}

impl Generator {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { directory: tempfile::tempdir()?, rows: 0, roots: String::new() })
    }

    /// Returns the leaf's key, and a file with the whole chain.
    pub(super) fn generate(&mut self, row: &Row) -> Result<KeyPairPaths> {
        self.rows += 1;
        let name = |position: usize| format!("row{}-{position}", self.rows);
        let mut chain = Vec::new();
        let mut signer = None::<(String, String)>;
        for (position, link) in row.chain.iter().enumerate() {
            let key = self.key(link, position)?;
            chain.push(self.issue(link, &name(position), &key, signer.as_ref())?);
            signer = Some((name(position), key));
        }
        let trusted = match row.trusted {
            Trusted::Position(position) => chain[position].clone(),
            Trusted::Namesake => {
                let key = self.key(&row.chain[0], chain.len())?;
                self.issue(&row.chain[0], &name(0), &key, None)?
            }
            Trusted::Nothing => String::new(),
        };
        self.roots += &trusted;
        let (leaf, key) = signer.context("an empty chain")?;
        chain.reverse();
        fs::write(self.path(&leaf), chain.concat())?;
        Ok(KeyPairPaths { cert: self.path(&leaf), key: self.path(&key) })
    }

    pub(super) fn write_roots(&self) -> Result<PathBuf> {
        fs::write(self.path("roots"), &self.roots)?;
        Ok(self.path("roots"))
    }

    /// Returns the name of a key file. To save time, rows share one key per key type and chain
    /// index.
    fn key(&self, link: &Link, position: usize) -> Result<String> {
        let name = format!("{}-{position}", link.key.replace([' ', ':'], ""));
        if !self.path(&name).exists() {
            fs::write(self.path(&name), self.openssl(link.key)?)?;
        }
        Ok(name)
    }

    /// `signer` is the issuer's certificate file and key file; None for a self-signed certificate.
    fn issue(
        &self,
        link: &Link,
        name: &str,
        key: &str,
        signer: Option<&(String, String)>,
    ) -> Result<String> {
        let mut command = format!("x509 -new -subj /CN={name} {} ", link.options);
        command += &match signer {
            Some((ca, ca_key)) => {
                let public = format!("{key}.pub");
                if !self.path(&public).exists() {
                    self.openssl(&format!("pkey -in {key} -pubout -out {public}"))?;
                }
                format!("-force_pubkey {public} -CA {ca} -CAkey {ca_key}")
            }
            None => format!("-key {key}"),
        };
        if !link.extensions.is_empty() {
            fs::write(self.path("extensions"), link.extensions.join("\n"))?;
            command += " -extfile extensions";
        }
        let certificate = self.openssl(&command)?;
        fs::write(self.path(name), &certificate)?;
        Ok(certificate)
    }

    fn openssl(&self, command: &str) -> Result<String> {
        let mut openssl = Command::new("openssl");
        openssl.args(command.split_whitespace()).current_dir(&self.directory);
        openssl.capture_blocking()?.into_stdout()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}
