//! Translates the options of a configuration file for `--reverse`, in which the standby is the
//! primary. Pure.
//!
//! The logins are not exchanged: the primary's user was replicated to the standby, and `switch
//! --back` creates the standby's user in the old primary. If both users have one name, neither
//! happens, so each password stays with its cluster.

use etcd_syncer_base::etcd::url::with_port_offset;

use super::STATUS_ADDRESS;
use super::login::USER;
use super::url::AUTO;

const PAIRS: [(&str, &str); 12] = [
    ("primary-endpoints", "standby-endpoints"),
    ("primary-cacert", "standby-cacert"),
    ("primary-cert", "standby-cert"),
    ("primary-key", "standby-key"),
    ("primary-server-name", "standby-server-name"),
    ("primary-insecure-skip-tls-verify", "standby-insecure-skip-tls-verify"),
    ("primary-peer-urls", "standby-peer-urls"),
    ("peer-trusted-ca-file", "standby-peer-trusted-ca-file"),
    ("peer-cert-file", "standby-peer-cert-file"),
    ("peer-key-file", "standby-peer-key-file"),
    ("peer-crl-file", "standby-peer-crl-file"),
    ("peer-insecure-skip-tls-verify", "standby-peer-insecure-skip-tls-verify"),
];

/// The original instance keeps its ports and directories: it may still run, and the old primary
/// still connects to its learner.
const ADDRESSES: [&str; 5] = [
    "listen-peer-url",
    "advertise-peer-url",
    "replica-peer-urls",
    "listen-status",
    "advertise-status",
];
const DIRECTORIES: [&str; 2] = ["data-dir", "capture"];
const PORT_OFFSET: u16 = 100;

const PASSWORD_FILES: (&str, &str) = ("primary-password-file", "standby-password-file");
pub(super) const LOGIN_OPTIONS: [&str; 4] =
    ["primary-user", "primary-password-file", "standby-user", "standby-password-file"];

/// True if the file has a password for each cluster, and one user name for both. `original` looks
/// up an option in the file.
pub(super) fn has_one_user_name<'a>(original: impl Fn(&str) -> Option<&'a str>) -> bool {
    let user = |option| original(option).unwrap_or(USER);
    original("primary-password-file").is_some()
        && original("standby-password-file").is_some()
        && user("primary-user") == user("standby-user")
}

pub(super) fn name(option: &str, exchanges_passwords: bool) -> &str {
    let password_files = exchanges_passwords.then_some(PASSWORD_FILES);
    for (of_primary, of_standby) in PAIRS.into_iter().chain(password_files) {
        if option == of_primary {
            return of_standby;
        }
        if option == of_standby {
            return of_primary;
        }
    }
    option
}

pub(super) fn value(option: &str, value: &str) -> String {
    if DIRECTORIES.contains(&option) {
        return format!("{}/reverse", value.trim_end_matches('/'));
    }
    if !ADDRESSES.contains(&option) {
        return value.to_owned();
    }
    let shifted = |address| with_port_offset(address, PORT_OFFSET);
    let addresses = value
        .split([',', ';', ' '])
        .filter(|address| !address.is_empty())
        .map(|address| shifted(address).unwrap_or_else(|| address.to_owned()));
    addresses.collect::<Vec<_>>().join(" ")
}

/// The reversed options that replace defaults. `original` looks up an option in the file.
pub(super) fn defaults<'a>(
    original: impl Fn(&str) -> Option<&'a str>,
) -> Vec<(&'static str, String)> {
    let stream = original("stream").unwrap_or("default");
    let mut defaults = vec![
        ("listen-status", value("listen-status", STATUS_ADDRESS)),
        ("data-dir", format!("{stream}-reverse.etcd-syncer")),
    ];
    // The old primary's peer URLs were discovered, or ordered writes were wanted.
    if original("advertise-peer-url").or(original("standby-peer-urls")).is_some() {
        defaults.push(("standby-peer-urls", AUTO.to_owned()));
    }
    defaults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_are_exchanged_and_logins_are_not() {
        for (primary, standby) in PAIRS {
            assert_eq!((name(primary, false), name(standby, false)), (standby, primary));
        }
        for same in ["primary-user", "standby-password-file", "stream"] {
            assert_eq!(name(same, false), same);
        }
    }

    #[test]
    fn the_instance_gets_other_ports_and_directories() {
        for (option, given, expected) in [
            ("advertise-peer-url", "https://[::1]:2390/", "https://[::1]:2490"),
            ("replica-peer-urls", "http://a:1;http://b:2", "http://a:101 http://b:102"),
            ("listen-status", "nonsense", "nonsense"),
            ("data-dir", "/my data/", "/my data/reverse"),
            ("primary-endpoints", "http://a:2379", "http://a:2379"),
        ] {
            assert_eq!(value(option, given), expected);
        }
    }
}
