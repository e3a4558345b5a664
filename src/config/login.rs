//! Determines the user and the password with which etcd-syncer logs in to a cluster. A password
//! comes from a file or the environment, or as in etcdctl from the form `NAME:PASSWORD`.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_net::client::password_file::PasswordFile;

use super::{ConfigError, encoding};

/// The longest password that bcrypt accepts.
const PASSWORD_BYTES_MAX: usize = 72;
/// Leaves room for UTF-16 and for empty lines after the password.
const FILE_BYTES_MAX: usize = 4096;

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
const BOM: &str = "\u{feff}";

pub(super) struct Password {
    pub(super) secret: Secret,
    /// The password with its leading byte-order mark, if it had one. Earlier releases treated the
    /// mark as part of the password, and may have created etcd-syncer's user with it.
    pub(super) with_bom: Option<Secret>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) access: StandbyLogin,
}

/// The default name of etcd-syncer's user.
pub(super) const USER: &str = "etcd-syncer";

/// Determines the user's name and login method. `certified` is the common name of the client
/// certificate, which etcd uses as the user name for a request without a token.
pub(super) fn user(
    given: Option<String>,
    has_password: bool,
    certified: Option<String>,
) -> Result<User, ConfigError> {
    let access = match (has_password, &certified) {
        (true, _) => StandbyLogin::Password,
        (false, Some(_)) => StandbyLogin::Certificate,
        (false, None) => StandbyLogin::NoPassword,
    };
    match (given, certified) {
        (Some(given), Some(certified))
            if access == StandbyLogin::Certificate && given != certified =>
        {
            Err(ConfigError::OtherUser { given, certified })
        }
        (Some(given), _) => Ok(User { name: given, access }),
        (None, Some(certified)) if access == StandbyLogin::Certificate => {
            Ok(User { name: certified, access })
        }
        (None, _) => Ok(User { name: USER.to_owned(), access }),
    }
}

/// Takes the password out of a user of the form `NAME:PASSWORD`. A certificate's common name may
/// contain a colon too, so a user that equals `certified` stays as it is.
pub(super) fn split_off_password(
    user: &mut Option<String>,
    certified: Option<&str>,
) -> Result<Option<Password>, ConfigError> {
    let text = user.as_deref().filter(|text| Some(*text) != certified);
    let Some((name, password)) = text.and_then(|text| text.split_once(':')) else {
        return Ok(None);
    };
    let password = checked(password, false, "NAME:PASSWORD")?;
    *user = Some(name.to_owned());
    Ok(Some(password))
}

/// Reads the password from `file` if that is set, and otherwise from the environment.
pub(super) fn password(
    file: Option<PathBuf>,
    place: PasswordSource,
) -> Result<Option<Password>, ConfigError> {
    match file {
        Some(path) => from_file(&path, place.name).map(Some),
        None => from_environment(place.variable),
    }
}

/// `None` for a pipe or a terminal, where a second read could block.
pub(super) fn rereadable(path: PathBuf) -> Option<PasswordFile> {
    // The caller reports the rejected login, whatever is wrong with the file.
    path.is_file()
        .then(|| PasswordFile::new(move || Some(from_file(&path, "password").ok()?.secret)))
}

pub(super) fn from_environment(variable: &'static str) -> Result<Option<Password>, ConfigError> {
    let Some(value) = std::env::var_os(variable) else {
        return Ok(None);
    };
    let text = value.into_string().map_err(|_| unusable(variable, "it is not UTF-8"))?;
    if text.is_empty() {
        return Ok(None);
    }
    checked(&text, text.starts_with(BOM), variable).map(Some)
}

/// Reads a file that contains the password as its only line.
fn from_file(path: &Path, name: &str) -> Result<Password, ConfigError> {
    let place = path.display().to_string();
    let mut bytes = Vec::new();
    let limit = FILE_BYTES_MAX as u64 + 1;
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    read.map_err(|source| {
        if path.exists() && source.kind() != std::io::ErrorKind::PermissionDenied {
            return unusable(&place, source);
        }
        let option = format!("{name}-file");
        ConfigError::NoPasswordFile { option, source }
    })?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(unusable(&place, TOO_LONG));
    }
    let text = encoding::decode(&bytes).map_err(|error| unusable(&place, error))?;
    let has_bom = bytes.starts_with(BOM.as_bytes());
    checked(text.trim_end_matches(['\r', '\n']), has_bom, &place)
}

fn checked(text: &str, has_bom: bool, place: &str) -> Result<Password, ConfigError> {
    let text = text.trim_start_matches(BOM);
    let why = if text.is_empty() {
        "it is empty"
    } else if text.len() > PASSWORD_BYTES_MAX {
        TOO_LONG
    } else if text.contains(|c: char| c.is_ascii_control()) {
        "it contains more than one line, or a control character"
    } else {
        return Ok(Password {
            secret: Secret::new(text.to_owned()),
            with_bom: has_bom.then(|| Secret::new(format!("{BOM}{text}"))),
        });
    };
    Err(unusable(place, why))
}

fn unusable(place: &str, why: impl ToMessage) -> ConfigError {
    let place = place.to_owned();
    let why = why.to_message();
    ConfigError::Password { place, why }
}
