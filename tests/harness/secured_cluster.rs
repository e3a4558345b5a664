//! Certificates, users and flags for secured test clusters, which have auth enabled and TLS on
//! every URL.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use etcd_client::{Certificate, Client, Identity, TlsOptions};

use super::certificates::{Authority, CertificateSpec, Files};

/// How clients authenticate to a secured cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// By the common name of their certificate. Users have no passwords.
    Certificates,
    /// By password. Clients have no certificate.
    Passwords,
    /// A certificate is needed to connect, and a password to log in.
    Both,
    /// The primary of `docs/start/production.md`. etcd-syncer logs in with the certificate of
    /// [`HOST`], which it also uses on the peer ports.
    ProductionPrimary,
    /// A standby with its own CA. It starts without users or auth, and etcd-syncer has a certificate
    /// of [`HOST`] and the password of [`SYNCER`].
    ProductionStandby,
}

/// The password of every user that the harness creates.
pub const PASSWORD: &str = "Vb7-of-the-harness";
/// etcd-syncer's user, which has the root role.
pub const SYNCER: &str = "etcd-syncer";
/// The common name of etcd-syncer's certificates in `docs/start/production.md`.
pub const HOST: &str = "etcd-syncer-host";
/// The base name of the certificate and key files that etcd-syncer uses on the primary's peer
/// ports.
pub const LEARNER: &str = "learner";
/// The serial number on the members' peer certificate revocation list.
pub const REVOKED: u64 = 0xab_cdef;
const ROOT: &str = "root";

/// The CA and login method of one cluster.
#[derive(Debug)]
pub struct Security {
    pub ca: Arc<Authority>,
    pub login: Login,
    directory: PathBuf,
    issued: Mutex<HashMap<String, Files>>,
}

/// The credentials of a harness client.
#[derive(Clone, Debug)]
pub struct Access {
    pub tls: TlsOptions,
    pub password: Option<&'static str>,
}

impl Security {
    /// Writes the certificate and revocation list of `ca`, or of a new CA, to `directory`.
    pub fn new(directory: &Path, login: Login, ca: Option<Arc<Authority>>) -> Result<Self> {
        let ca = match ca {
            Some(ca) => ca,
            None => Arc::new(Authority::new("CA of the cluster")?),
        };
        ca.write(&directory.join("ca.crt"))?;
        ca.revoke(&[REVOKED], &directory.join("revoked.crl"))?;
        Ok(Self { ca, login, directory: directory.to_owned(), issued: Mutex::default() })
    }

    /// Returns the certificate of `name` for the loopback address. `name` is both the common name
    /// and the base name of the files. Each name is issued only once, because a process that is
    /// starting could otherwise read the old certificate and the new key.
    pub fn issue(&self, name: &str) -> Result<Files> {
        let mut issued = self.issued.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(files) = issued.get(name) {
            return Ok(files.clone());
        }
        let spec = CertificateSpec::new(name, &["127.0.0.1", "localhost"]);
        let files = self.issue_like(&spec, name)?;
        issued.insert(name.to_owned(), files.clone());
        Ok(files)
    }

    /// etcd-syncer's certificate for one purpose. The production guide has one for all purposes.
    fn issue_to_syncer(&self, name: &str) -> Result<Files> {
        match self.login {
            Login::ProductionPrimary | Login::ProductionStandby => self.issue(HOST),
            Login::Certificates | Login::Passwords | Login::Both => self.issue(name),
        }
    }

    /// Issues a custom certificate, replacing any earlier one. `name` is the base name of the files.
    pub fn issue_like(&self, spec: &CertificateSpec, name: &str) -> Result<Files> {
        self.ca.issue(spec, &self.directory, name)
    }

    /// The file with the CAs that etcd-syncer trusts on the primary's peer ports.
    pub fn peer_ca_file(&self) -> PathBuf {
        self.directory.join("peer-ca.crt")
    }

    /// The file with the CA's certificate.
    pub fn ca_file(&self) -> String {
        self.directory.join("ca.crt").display().to_string()
    }

    /// Issues a certificate for an etcd member and returns the member's TLS and auth flags.
    pub fn member_args(&self, name: &str) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue(name)?;
        let cert = cert.display();
        let key = key.display();
        let ca = self.ca_file();
        let mut args = vec![format!("--cert-file={cert}"), format!("--key-file={key}")];
        args.extend(self.peer_tls_args(name)?);
        if self.login != Login::Passwords {
            args.push(format!("--trusted-ca-file={ca}"));
            args.push("--client-cert-auth".to_owned());
        }
        Ok(args)
    }

    /// The subset of `member_args` that secures connections between members.
    pub fn peer_tls_args(&self, name: &str) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue(name)?;
        Ok(vec![
            format!("--peer-cert-file={}", cert.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", self.ca_file()),
            "--peer-client-cert-auth".to_owned(),
            format!("--peer-crl-file={}", self.directory.join("revoked.crl").display()),
        ])
    }

    /// The harness's credentials as root. They contain no password until auth is enabled.
    pub fn access(&self, is_auth_enabled: bool) -> Result<Access> {
        let tls = match self.login {
            Login::Passwords => self.trusting(),
            Login::Certificates
            | Login::Both
            | Login::ProductionPrimary
            | Login::ProductionStandby => self.as_user(ROOT)?,
        };
        let needs_password = self.login == Login::Passwords && is_auth_enabled;
        let password = needs_password.then_some(PASSWORD);
        Ok(Access { tls, password })
    }

    fn trusting(&self) -> TlsOptions {
        TlsOptions::new().ca_certificate(Certificate::from_pem(self.ca.pem()))
    }

    /// TLS options that authenticate a client as the user `name` by certificate.
    pub fn as_user(&self, name: &str) -> Result<TlsOptions> {
        let Files { cert, key } = self.issue(name)?;
        let identity = Identity::from_pem(read(&cert)?, read(&key)?);
        Ok(self.trusting().identity(identity))
    }

    /// The flags that authenticate etcdctl as root.
    pub fn etcdctl_args(&self) -> Vec<String> {
        let file = |name: &str| self.directory.join(name).display().to_string();
        let mut args = vec![format!("--cacert={}", self.ca_file())];
        if self.login == Login::Passwords {
            args.push(format!("--user={ROOT}:{PASSWORD}"));
        } else {
            args.push(format!("--cert={}", file("root.crt")));
            args.push(format!("--key={}", file("root.key")));
        }
        args
    }

    /// etcd-syncer's flags for the peer ports of this cluster as a primary.
    pub fn peer_args(&self) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue_to_syncer(LEARNER)?;
        let ca = self.ca.write(&self.peer_ca_file())?;
        Ok(vec![
            format!("--peer-cert-file={}", cert.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", ca.display()),
        ])
    }

    /// etcd-syncer's flags for the peer ports of this cluster as a standby.
    pub fn standby_peer_args(&self) -> Result<Vec<String>> {
        let Files { cert, key } = self.issue_to_syncer("proposer")?;
        Ok(vec![
            format!("--standby-peer-cert-file={}", cert.display()),
            format!("--standby-peer-key-file={}", key.display()),
            format!("--standby-peer-trusted-ca-file={}", self.ca_file()),
        ])
    }

    /// etcd-syncer's flags for the client API of this cluster as a standby. A password must be
    /// passed in the environment.
    pub fn standby_args(&self) -> Result<Vec<String>> {
        self.client_args("standby")
    }

    /// The variables with which `seed` learns etcd-syncer's login for this cluster as a standby.
    pub fn standby_login(&self) -> Result<Vec<(&'static str, OsString)>> {
        if let Some(password) = self.password() {
            return Ok(vec![("ETCD_SYNCER_STANDBY_PASSWORD", password.into())]);
        }
        let Files { cert, key } = self.issue_to_syncer(SYNCER)?;
        Ok(vec![("ETCD_SYNCER_STANDBY_CERT", cert.into()), ("ETCD_SYNCER_STANDBY_KEY", key.into())])
    }

    /// Like `standby_args`, for this cluster as a primary.
    pub fn primary_args(&self) -> Result<Vec<String>> {
        self.client_args("primary")
    }

    fn client_args(&self, side: &str) -> Result<Vec<String>> {
        let mut args = vec![format!("--{side}-cacert={}", self.ca_file())];
        if self.login != Login::Passwords {
            let Files { cert, key } = self.issue_to_syncer(SYNCER)?;
            args.push(format!("--{side}-cert={}", cert.display()));
            args.push(format!("--{side}-key={}", key.display()));
        }
        Ok(args)
    }

    /// etcd-syncer's password, if the login method uses one.
    pub fn password(&self) -> Option<&'static str> {
        match self.login {
            Login::Certificates | Login::ProductionPrimary => None,
            Login::Passwords | Login::Both | Login::ProductionStandby => Some(PASSWORD),
        }
    }

    /// Like `password`, but returns the path of a file that contains the password.
    pub fn password_file(&self) -> Result<Option<PathBuf>> {
        let Some(password) = self.password() else {
            return Ok(None);
        };
        let file = self.directory.join("password");
        if !file.exists() {
            std::fs::write(&file, password)?;
        }
        Ok(Some(file))
    }

    /// Creates root and etcd-syncer's user, and enables auth, unless replication is to do that.
    pub async fn enable_auth(&self, client: &Client) -> Result<()> {
        let mut auth = client.auth_client();
        let own_user = match self.login {
            Login::ProductionStandby => return Ok(()),
            Login::ProductionPrimary => HOST,
            Login::Certificates | Login::Passwords | Login::Both => SYNCER,
        };
        for user in [ROOT, own_user] {
            let has_password = self.login != Login::Certificates && user != HOST;
            let options = etcd_client::UserAddOptions::new().with_no_pwd();
            let added = match has_password {
                true => auth.user_add(user, PASSWORD, None).await,
                false => auth.user_add(user, "", Some(options)).await,
            };
            added.with_context(|| format!("cannot create user {user}"))?;
            let granted = auth.user_grant_role(user, ROOT).await;
            granted.with_context(|| format!("cannot make {user} a root"))?;
        }
        auth.auth_enable().await.context("cannot enable auth")?;
        Ok(())
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
