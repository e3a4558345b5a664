//! Clusters with TLS on every URL and auth enabled.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use etcd_client::{Certificate, Client, Identity, TlsOptions};

use super::certificates::{Authority, Files, Wanted};

/// How clients prove to a secured cluster who they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// By the common name of their certificate; users have no passwords.
    Certificates,
    /// By a password; clients have no certificate.
    Passwords,
    /// A certificate is needed to connect, and a password to log in.
    Both,
}

/// The password of every user that the harness makes.
pub const PASSWORD: &str = "Vb7-of-the-harness";
/// The user of the program under test, with role root.
pub const SYNCER: &str = "etcd-syncer";
/// The name of its files for the primary's peer ports.
pub const LEARNER: &str = "learner";
/// The serial number that members do not accept there.
pub const REVOKED: u64 = 0xab_cdef;
const ROOT: &str = "root";

/// The CA of one cluster, and who its users are.
#[derive(Debug)]
pub struct Security {
    pub ca: Arc<Authority>,
    pub login: Login,
    folder: PathBuf,
}

/// What a client of the harness needs.
#[derive(Clone, Debug)]
pub struct Access {
    pub tls: TlsOptions,
    pub password: Option<&'static str>,
}

impl Security {
    /// Writes the files of `ca`, or of a new CA, to `folder`.
    ///
    /// # Errors
    /// If they can't be written.
    pub fn new(folder: &Path, login: Login, ca: Option<Arc<Authority>>) -> Result<Self> {
        let ca = match ca {
            Some(ca) => ca,
            None => Arc::new(Authority::new("CA of the cluster")?),
        };
        ca.write(&folder.join("ca.crt"))?;
        ca.revoke(&[REVOKED], &folder.join("revoked.crl"))?;
        let folder = folder.to_owned();
        Ok(Self { ca, login, folder })
    }

    /// A certificate of this CA for the loopback address, in files of this name.
    ///
    /// # Errors
    /// If it can't be written.
    pub fn issue(&self, name: &str) -> Result<Files> {
        let wanted = Wanted::new(name, &["127.0.0.1", "localhost"]);
        self.ca.issue(&wanted, &self.folder, name)
    }

    /// Any other certificate of this CA, in files of this name.
    ///
    /// # Errors
    /// If it can't be written.
    pub fn issue_like(&self, wanted: &Wanted, name: &str) -> Result<Files> {
        self.ca.issue(wanted, &self.folder, name)
    }

    /// The file with the CAs that the program under test trusts in members of the primary.
    pub fn peer_ca_file(&self) -> PathBuf {
        self.folder.join("peer-ca.crt")
    }

    /// The file with the CA's own certificate.
    pub fn ca_file(&self) -> String {
        self.folder.join("ca.crt").display().to_string()
    }

    /// Flags of a member.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn member_args(&self, name: &str) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue(name)?;
        let (cert, key, ca) = (cert.display(), key.display(), self.ca_file());
        let mut args = vec![
            "--bcrypt-cost=4".to_owned(),
            format!("--cert-file={cert}"),
            format!("--key-file={key}"),
        ];
        args.extend(self.peer_tls_args(name)?);
        if self.login != Login::Passwords {
            args.push(format!("--trusted-ca-file={ca}"));
            args.push("--client-cert-auth".to_owned());
        }
        Ok(args)
    }

    /// Those that protect its links to other members.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn peer_tls_args(&self, name: &str) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue(name)?;
        Ok(vec![
            format!("--peer-cert-file={}", cert.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", self.ca_file()),
            "--peer-client-cert-auth".to_owned(),
            format!(
                "--peer-crl-file={}",
                self.folder.join("revoked.crl").display()
            ),
        ])
    }

    /// What lets the harness in as root; before auth is enabled there are no passwords.
    ///
    /// # Errors
    /// If its certificate can't be made.
    pub fn access(&self, is_auth_enabled: bool) -> Result<Access> {
        let tls = match self.login {
            Login::Passwords => self.trusting(),
            Login::Certificates | Login::Both => self.as_user(ROOT)?,
        };
        let needs_password = self.login == Login::Passwords && is_auth_enabled;
        let password = needs_password.then_some(PASSWORD);
        Ok(Access { tls, password })
    }

    fn trusting(&self) -> TlsOptions {
        TlsOptions::new().ca_certificate(Certificate::from_pem(self.ca.pem()))
    }

    /// What lets a client in by the certificate of a user.
    ///
    /// # Errors
    /// If its certificate can't be made.
    pub fn as_user(&self, name: &str) -> Result<TlsOptions> {
        let Files { cert, key } = self.issue(name)?;
        let identity = Identity::from_pem(read(&cert)?, read(&key)?);
        Ok(self.trusting().identity(identity))
    }

    /// The same for etcdctl.
    pub fn etcdctl_args(&self) -> Vec<String> {
        let file = |name: &str| self.folder.join(name).display().to_string();
        let mut args = vec![format!("--cacert={}", self.ca_file())];
        if self.login == Login::Passwords {
            args.push(format!("--user={ROOT}:{PASSWORD}"));
        } else {
            args.push(format!("--cert={}", file("root.crt")));
            args.push(format!("--key={}", file("root.key")));
        }
        args
    }

    /// Flags of the program under test for a primary like this, for its members.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn peer_args(&self) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue(LEARNER)?;
        let ca = self.ca.write(&self.peer_ca_file())?;
        Ok(vec![
            format!("--peer-cert-file={}", cert.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", ca.display()),
        ])
    }

    /// Flags of the program under test for the peer ports of a standby like this.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn standby_peer_args(&self) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue("proposer")?;
        Ok(vec![
            format!("--standby-peer-cert-file={}", cert.display()),
            format!("--standby-peer-key-file={}", key.display()),
            format!("--standby-peer-trusted-ca-file={}", self.ca_file()),
        ])
    }

    /// Flags of the program under test for a standby like this; a password goes by the environment.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn standby_args(&self) -> Result<Vec<String>> {
        self.client_args("standby")
    }

    /// The same for its client URLs if it is the primary.
    ///
    /// # Errors
    /// If its certificate can't be written.
    pub fn primary_args(&self) -> Result<Vec<String>> {
        self.client_args("primary")
    }

    fn client_args(&self, side: &str) -> Result<Vec<String>> {
        let mut args = vec![format!("--{side}-cacert={}", self.ca_file())];
        if self.login != Login::Passwords {
            let Files { cert, key } = self.issue(SYNCER)?;
            args.push(format!("--{side}-cert={}", cert.display()));
            args.push(format!("--{side}-key={}", key.display()));
        }
        Ok(args)
    }

    /// The password of the program under test, if it has one.
    pub fn password(&self) -> Option<&'static str> {
        (self.login != Login::Certificates).then_some(PASSWORD)
    }

    /// The same in a file.
    ///
    /// # Errors
    /// If it can't be written.
    pub fn password_file(&self) -> Result<Option<PathBuf>> {
        let Some(password) = self.password() else {
            return Ok(None);
        };
        let file = self.folder.join("password");
        if !file.exists() {
            std::fs::write(&file, password)?;
        }
        Ok(Some(file))
    }

    /// Creates root and the program's user, and enables auth.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub async fn enable_auth(&self, client: &Client) -> Result<()> {
        let mut auth = client.auth_client();
        for user in [ROOT, SYNCER] {
            let options = etcd_client::UserAddOptions::new().with_no_pwd();
            let added = match self.password() {
                Some(password) => auth.user_add(user, password, None).await,
                None => auth.user_add(user, "", Some(options)).await,
            };
            added.with_context(|| format!("can't create user {user}"))?;
            let granted = auth.user_grant_role(user, ROOT).await;
            granted.with_context(|| format!("can't make {user} a root"))?;
        }
        auth.auth_enable().await.context("can't enable auth")?;
        Ok(())
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("can't read {}", path.display()))
}
