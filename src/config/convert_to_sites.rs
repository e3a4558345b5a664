//! Writes the options of a flat configuration as a file with `sites`, for the way back after a
//! move. Pure.

use etcd_syncer_base::text::Side;

use super::Setting;
use super::login::{PRIMARY_PASSWORD, STANDBY_PASSWORD};
use super::sites::{self, HOOK};
use super::url::AUTO;

/// The name that the file gives to the flat configuration's primary.
pub const OLD_SITE: &str = "site-a";
const NEW_SITE: &str = "site-b";

/// The options of a site without which the learner cannot join a cluster that has peer TLS.
const PEER_TLS: [&str; 3] = ["peer-trusted-ca-file", "peer-cert-file", "peer-key-file"];

/// `settings` are those that the operator has set. A value that only the operator knows is a
/// placeholder, with a comment.
pub fn file_with_sites(settings: &[Setting]) -> String {
    let mut lines = vec![format!("{}:", sites::KEY)];
    for (site, side, role) in
        [(OLD_SITE, Side::Primary, "old primary"), (NEW_SITE, Side::Standby, "new primary")]
    {
        lines.push(format!("  {site}:  # the {role}"));
        lines.extend(site_lines(settings, side).iter().map(|line| format!("    {line}")));
    }
    let general = settings.iter().filter(|setting| is_general(setting));
    lines.extend(general.map(Setting::to_yaml));
    lines.join("\n")
}

fn is_general(setting: &Setting) -> bool {
    let name = setting.name.as_str();
    let is_password = [PRIMARY_PASSWORD.name, STANDBY_PASSWORD.name].contains(&name);
    // With sites, the operator chooses between two histories.
    sites::check_in_file(name).is_ok() && !is_password && name != "on-new-history"
}

fn site_lines(settings: &[Setting], side: Side) -> Vec<String> {
    let find = |name: &str| settings.iter().find(|setting| setting.name == name);
    let of_side = |option: &str, side| find(&sites::flat_name(option, side)?);
    let mut lines = Vec::new();
    if of_side("endpoints", side).is_none() {
        lines.push("endpoints: URL  # replace with its client URLs".to_owned());
    }
    for option in sites::options() {
        // Sites discover their peer URLs by default.
        let own = of_side(option, side).filter(|own| own.value.as_deref() != Some(AUTO));
        lines.extend(own.map(|own| Setting { name: option.to_owned(), ..own.clone() }.to_yaml()));
    }
    let password = match side {
        Side::Primary => PRIMARY_PASSWORD,
        Side::Standby => STANDBY_PASSWORD,
    };
    if find(password.name).is_some() {
        let variable = password.variable;
        lines.push(format!("password-file: FILE  # save {variable} there, and unset it"));
    }
    for option in PEER_TLS {
        if of_side(option, Side::Primary).is_some() && of_side(option, side).is_none() {
            lines.push(format!("# {option}: FILE, if its members use TLS among themselves"));
        }
    }
    if side == Side::Primary && find(HOOK).is_some() {
        lines.push(format!("# {HOOK}: the command that moves the clients here"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OptionOrigin;

    fn converted(options: &[(&str, Option<&str>)]) -> String {
        let settings = options.iter().map(|(name, value)| Setting {
            name: (*name).to_owned(),
            value: value.map(str::to_owned),
            source: OptionOrigin::Flag,
        });
        file_with_sites(&Vec::from_iter(settings))
    }

    #[test]
    fn each_option_goes_to_its_cluster() {
        let file = converted(&[
            ("archive", Some("file:///a: b")),
            ("primary-endpoints", Some("https://a:2379")),
            ("primary-password-file", Some("/a")),
            ("primary-version", Some("3.6")),
            ("peer-cert-file", Some("/a.crt")),
            ("standby-endpoints", Some("https://b:2379")),
            ("standby-peer-cert-file", Some("/b.crt")),
            ("standby-peer-urls", Some("auto")),
            ("on-new-history", Some("copy")),
        ]);
        let expected = [
            "sites:",
            "  site-a:  # the old primary",
            "    endpoints: https://a:2379",
            "    password-file: /a",
            "    peer-cert-file: /a.crt",
            "  site-b:  # the new primary",
            "    endpoints: https://b:2379",
            "    peer-cert-file: /b.crt",
            "archive: \"file:///a: b\"",
            "primary-version: 3.6",
        ];
        assert_eq!(file, expected.join("\n"));
    }

    #[test]
    fn what_only_the_operator_knows_is_marked() {
        let file = converted(&[
            ("peer-key-file", Some("/a.key")),
            ("standby-endpoints", Some("https://b:2379")),
            ("standby-password", None),
            ("on-open", None),
        ]);
        let expected = [
            "sites:",
            "  site-a:  # the old primary",
            "    endpoints: URL  # replace with its client URLs",
            "    peer-key-file: /a.key",
            "    # on-open: the command that moves the clients here",
            "  site-b:  # the new primary",
            "    endpoints: https://b:2379",
            "    # on-open: (not shown)",
            "    password-file: FILE  # save ETCD_SYNCER_STANDBY_PASSWORD there, and unset it",
            "    # peer-key-file: FILE, if its members use TLS among themselves",
        ];
        assert_eq!(file, expected.join("\n"));
    }
}
