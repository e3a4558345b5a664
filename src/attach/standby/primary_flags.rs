//! Finds flags of the primary that the standby lacks, and needs once it has the clients. Pure.
//!
//! A member shows only its command line, so settings from elsewhere cannot be compared.

use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_net::peer::member_flags::Flags;

use super::limits::RequestLimits;
use crate::check_rules::TXN_OPS;
use crate::checklist::Checklist;

const RETENTION: &str = "auto-compaction-retention";

/// Only the leader compacts, and any member can become the leader.
pub(super) fn check_compaction(
    primary: &[RequestLimits],
    standby: &[RequestLimits],
    report: &mut Checklist<'_>,
) {
    let Some(flags) = primary.iter().find_map(|member| compaction_flags(&member.flags)) else {
        return;
    };
    let is_missing = |member: &&RequestLimits| {
        shows_settings(&member.flags) && compaction_flags(&member.flags).is_none()
    };
    if let Some(member) = standby.iter().find(is_missing) {
        let found = format!(
            "the primary compacts its history automatically, but member {} of the standby has no \
             such flag: after a move, its database would grow until it is full",
            member.name.in_quotes()
        );
        let flags = flags.join(" ");
        let remedy = message![
            "start the standby's members with {flags}, unless their environment sets that"
        ];
        report.warning("limits", found, Some(remedy));
    }
}

/// `probed` is the number of operations that the standby has accepted. The probe has an upper
/// bound, which the flag may exceed.
pub(super) fn check_txn_ops(
    primary: &[RequestLimits],
    standby: &[RequestLimits],
    probed: usize,
    report: &mut Checklist<'_>,
) {
    let needed = needed_txn_ops(primary);
    let accepted = standby.iter().map(txn_ops).min().flatten().unwrap_or_default().max(probed);
    if accepted < needed {
        let found = format!("--max-txn-ops of the standby is {accepted}");
        let remedy = format!("start the standby's members with --max-txn-ops={needed}");
        report.warning("limits", found, Some(remedy.into()));
    }
}

pub(super) fn needed_txn_ops(primary: &[RequestLimits]) -> usize {
    primary.iter().filter_map(txn_ops).fold(TXN_OPS, usize::max)
}

fn txn_ops(member: &RequestLimits) -> Option<usize> {
    usize::try_from(member.flags.number("max-txn-ops")?).ok()
}

/// The flags that enable automatic compaction, if the member has them. etcd disables it for a
/// retention of zero, in any unit. The values end up in scripts, so they must be plain words, as
/// all that etcd accepts are.
pub(super) fn compaction_flags(flags: &Flags) -> Option<[String; 2]> {
    let is_word = |value: &&str| value.chars().all(|it| it.is_alphanumeric() || it == '.');
    let is_positive = |value: &&str| value.contains(|digit| matches!(digit, '1'..='9'));
    let retention = flags.value(RETENTION).filter(is_word).filter(is_positive)?;
    let mode = flags.value("auto-compaction-mode").filter(is_word).unwrap_or("periodic");
    Some([format!("--auto-compaction-mode={mode}"), format!("--{RETENTION}={retention}")])
}

/// False for a member that a file or the environment configures. Any member that serves other
/// hosts needs `listen-client-urls` from somewhere.
pub(super) fn shows_settings(flags: &Flags) -> bool {
    flags.value("config-file").is_none() && flags.value("listen-client-urls").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(words: &str) -> Flags {
        let cmdline = Vec::from_iter(["etcd"].into_iter().chain(words.split(' ')));
        serde_json::from_value(serde_json::json!({"cmdline": cmdline})).unwrap()
    }

    #[test]
    fn a_retention_of_zero_disables_compaction() {
        for (value, is_enabled) in [("0", false), ("0h", false), ("10m", true), ("1", true)] {
            let found = compaction_flags(&flags(&format!("--{RETENTION} {value}")));
            assert_eq!(found.is_some(), is_enabled, "{value}");
        }
    }

    #[test]
    fn a_forged_value_is_not_passed_on() {
        assert_eq!(compaction_flags(&flags(&format!("--{RETENTION}=1$(x)"))), None);
        let found = compaction_flags(&flags(&format!("--{RETENTION}=1 --auto-compaction-mode=;x")));
        assert_eq!(found.unwrap()[0], "--auto-compaction-mode=periodic");
    }

    #[test]
    fn a_member_that_is_configured_elsewhere_is_not_judged() {
        assert!(shows_settings(&flags("--listen-client-urls=http://a:2379")));
        for words in ["--name=a", "--listen-client-urls=http://a:2379 --config-file=/a"] {
            assert!(!shows_settings(&flags(words)), "{words}");
        }
    }
}
