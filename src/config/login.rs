//! Determines the user and the password with which etcd-syncer logs in to a cluster. A password
//! comes from a file or the environment, or as in etcdctl from the form `NAME:PASSWORD`.

use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{ToMessage, decode};
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_net::client::password_file::PasswordFile;

use super::values::read_at_most;

/// The longest password that bcrypt accepts.
const PASSWORD_BYTES_MAX: usize = 72;
/// Leaves room for UTF-16 and for empty lines after the password.
const FILE_BYTES_MAX: u64 = 4096;

/// The environment variable and the file option from which a password can come.
#[derive(Clone, Copy, Debug)]
pub(super) struct PasswordSource {
    pub(super) variable: &'static str,
    /// The name of the file option, without its `-file` suffix.
    pub(super) name: &'static str,
}

pub(super) const STANDBY_PASSWORD: PasswordSource =
    PasswordSource { variable: "ETCD_SYNCER_STANDBY_PASSWORD", name: "standby-password" };
pub(super) const PRIMARY_PASSWORD: PasswordSource =
    PasswordSource { variable: "ETCD_SYNCER_PRIMARY_PASSWORD", name: "primary-password" };
pub(super) const ZOOKEEPER_PASSWORD: PasswordSource =
    PasswordSource { variable: "ETCD_SYNCER_ZOOKEEPER_PASSWORD", name: "zookeeper-password" };
pub(super) const PASSWORDS: [PasswordSource; 3] =
    [STANDBY_PASSWORD, PRIMARY_PASSWORD, ZOOKEEPER_PASSWORD];

const TOO_LONG: &str = "it is longer than etcd's limit of 72 bytes";

/// How etcd-syncer logs in to a cluster.
#[derive(Clone, Debug)]
pub struct OwnLogin {
    pub user: String,
    pub access: StandbyLogin,
    pub password: Option<Secret>,
}

/// The default name of etcd-syncer's user.
pub(super) const USER: &str = "etcd-syncer";

impl OwnLogin {
    /// Determines the user's name and login method. `certified` is the common name of the client
    /// certificate, which etcd uses as the user name for a request without a token.
    pub(super) fn new(
        mut user: Option<String>,
        mut password: Option<Secret>,
        certified: Option<String>,
    ) -> Result<Self, Fatal> {
        // A common name may contain a colon too, so a user that equals it is no `NAME:PASSWORD`.
        if password.is_none()
            && user != certified
            && let Some((name, text)) = user.as_deref().and_then(|user| user.split_once(':'))
        {
            password = Some(checked(text, "NAME:PASSWORD")?);
            user = Some(name.to_owned());
        }
        let access = match (&password, certified) {
            (Some(_), _) => StandbyLogin::Password,
            (None, None) => StandbyLogin::NoPassword,
            (None, Some(certified)) => {
                if let Some(given) = user.filter(|given| *given != certified) {
                    return Err(fatal![
                        Cause::Usage,
                        "the user is set to {given:?}, but without a password etcd-syncer \
                         authenticates by a certificate whose common name is {certified:?}",
                        hint = "use that name, or set a password"
                    ]);
                }
                user = Some(certified);
                StandbyLogin::Certificate
            }
        };
        Ok(Self { user: user.unwrap_or_else(|| USER.to_owned()), access, password })
    }
}

/// Reads the password from `file` if that is set, and otherwise from the environment.
pub(super) fn password(
    file: Option<PathBuf>,
    place: PasswordSource,
) -> Result<Option<Secret>, Fatal> {
    match file {
        Some(path) => from_file(&path, place.name).map(Some),
        None => from_environment(place.variable),
    }
}

/// `None` for a pipe or a terminal, where a second read could block.
pub(super) fn rereadable(path: PathBuf) -> Option<PasswordFile> {
    // The caller reports the rejected login, whatever is wrong with the file.
    path.is_file().then(|| PasswordFile::new(move || from_file(&path, "password").ok()))
}

pub(super) fn from_environment(variable: &'static str) -> Result<Option<Secret>, Fatal> {
    let Some(value) = std::env::var_os(variable) else {
        return Ok(None);
    };
    // The variable may have the content of a file, as that of a Kubernetes Secret does.
    let text = decode(value.as_encoded_bytes());
    let text = text.map_err(|_| unusable(variable, "it is not UTF-8"))?;
    if text.is_empty() {
        return Ok(None);
    }
    checked(&text, variable).map(Some)
}

/// Reads a file that contains the password as its only line.
fn from_file(path: &Path, name: &str) -> Result<Secret, Fatal> {
    let place = path.display().to_string();
    let bytes = read_at_most(path, FILE_BYTES_MAX).map_err(|error| {
        let remedy = if error.kind() == std::io::ErrorKind::PermissionDenied {
            "run the command with sudo, or as the user of the service"
        } else if path.exists() {
            return unusable(&place, error);
        } else {
            "pass the path of a file that contains only the password"
        };
        // The path is omitted, because it may be the password itself.
        let option = format!("{name}-file");
        fatal![
            Cause::Usage,
            "cannot use the password in the file of --{option}: {error}",
            hint = remedy
        ]
        .about_option(&option)
    })?;
    let bytes = bytes.ok_or_else(|| unusable(&place, TOO_LONG))?;
    let text = decode(&bytes).map_err(|error| unusable(&place, error))?;
    checked(text.trim_end_matches(['\r', '\n']), &place)
}

fn checked(text: &str, place: &str) -> Result<Secret, Fatal> {
    let why = if text.is_empty() {
        "it is empty"
    } else if text.len() > PASSWORD_BYTES_MAX {
        TOO_LONG
    } else if text.contains(|c: char| c.is_ascii_control()) {
        "it contains more than one line, or a control character"
    } else {
        return Ok(Secret::new(text.to_owned()));
    };
    Err(unusable(place, why))
}

fn unusable(place: &str, why: impl ToMessage) -> Fatal {
    fatal![Cause::Usage, "cannot use the password in {place}: ", why]
}
