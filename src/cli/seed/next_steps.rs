//! The report of `etcd-syncer seed`, with the commands that turn its file into a running standby.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::text::Command;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::arguments::initial_cluster::{
    Destination, OWNER_ADVICE, SERVICE_DATA_DIR, restore_commands,
};
use etcd_syncer_config::SourceKind;
use itertools::Itertools as _;

use super::members::Members;
use super::write_seed::SeedReport;

/// The report on the written file, and the commands that turn the file into a running standby.
#[derive(serde::Serialize)]
pub(super) struct NextSteps<'a> {
    #[serde(flatten)]
    report: &'a SeedReport,
    /// One command for each member.
    restore: Vec<Command>,
    are_peer_urls_assumed: bool,
    /// `None` if the source needs no learner.
    add_learner: Option<Command>,
    /// Replaces `add_learner` if there is a configuration file.
    pub(super) attach: Option<Command>,
    pub(super) run: Command,
    #[serde(skip)]
    destination: Destination,
}

impl<'a> NextSteps<'a> {
    pub(super) fn of(
        report: &'a SeedReport,
        source: SourceKind,
        members: &Members,
        destination: Destination,
        primary: ConnectionFlags,
    ) -> Self {
        // etcd derives the cluster id from the token, so it must differ from the primary's and
        // others'.
        let token = format!("seed-{}-{}", report.primary, report.revision);
        let is_tls = report.primary_peer_urls.iter().any(|url| url.starts_with("https:"));
        let scheme = if is_tls { "https" } else { "http" };
        let peer_urls = members
            .list
            .iter()
            .unique_by(|member| &member.name)
            .map(|member| &member.peer_url)
            .join(",");
        let endpoints = report.primary_endpoints.join(",");
        let run = if source.needs_learner() {
            Command::syncer("run")
                .option("stream", &report.stream)
                .option("primary-peer-urls", report.primary_peer_urls.join(","))
                .option("primary-endpoints", endpoints)
                .option("advertise-peer-url", format!("{scheme}://THIS_HOST:2390"))
        } else {
            Command::syncer("run --source")
                .arg(source.name())
                .option("stream", &report.stream)
                .option("primary-endpoints", endpoints)
        };
        let run = run
            .option("standby-endpoints", "http://HOST1:2379")
            .option("standby-peer-urls", peer_urls);
        Self {
            report,
            restore: restore_commands(&report.file, &members.list, &token, destination),
            are_peer_urls_assumed: members.are_assumed,
            destination,
            attach: None,
            add_learner: source.needs_learner().then(|| {
                let primary =
                    ConnectionFlags { endpoints: report.primary_endpoints.clone(), ..primary };
                primary.add_learner(&report.stream, &format!("{scheme}://THIS_HOST:2390"))
            }),
            run,
        }
    }
}

pub(super) fn print(next: &NextSteps<'_>, out: &mut impl Write) -> io::Result<()> {
    let report = next.report;
    writeln!(
        out,
        "{}: {}, {} and {} of primary {} at revision {}, index {}",
        report.file.display(),
        pluralize(report.keys, "key"),
        pluralize(report.leases, "lease"),
        pluralize(report.users, "user"),
        report.primary,
        report.revision,
        report.index,
    )?;
    print_members(next, out)?;
    if let Some(attach) = &next.attach {
        let run = match next.destination {
            Destination::Service => "systemctl enable --now etcd-syncer".to_owned(),
            Destination::CurrentDirectory => next.run.to_string(),
        };
        return writeln!(out, "\nThen start replication:\n\n    {attach}\n    {run}");
    }
    if let Some(add) = &next.add_learner {
        writeln!(out, "\nAdd the learner to the primary, unless it already exists:\n\n    {add}")?;
    }
    writeln!(
        out,
        "\nStart replication, adding any TLS and auth options that the clusters need:\n\n    {}",
        next.run
    )
}

fn print_members(next: &NextSteps<'_>, out: &mut impl Write) -> io::Result<()> {
    let needed = &next.report.needed;
    writeln!(out, "\nThe standby's members need these flags:\n\n    {}", needed.flags.join(" "))?;
    if !needed.are_flags_complete {
        writeln!(
            out,
            "\nSome of the primary's settings cannot be read. If it compacts automatically or has \
             higher request limits, configure that too."
        )?;
    }
    writeln!(
        out,
        "\nRestore the file on each member while etcd is stopped (for etcd 3.4, use \
         `ETCDCTL_API=3 etcdctl` instead of `etcdutl`, and a directory that does not exist yet):\n"
    )?;
    for restore in &next.restore {
        writeln!(out, "    {restore}")?;
    }
    if next.are_peer_urls_assumed {
        writeln!(out, "\nThese peer URLs are assumed. For others, give seed --initial-cluster.")?;
    }
    match next.destination {
        Destination::Service => writeln!(
            out,
            "\nConfigure each member with that directory and those flags, and start it:\n\n    \
             chown -R etcd: {SERVICE_DATA_DIR}\n    systemctl restart --no-block etcd"
        ),
        Destination::CurrentDirectory => {
            writeln!(out, "\nStart the members with these data directories. {OWNER_ADVICE}")
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_attach::NeededFlags;
    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, Term};
    use etcd_syncer_command::arguments::initial_cluster::member;
    use etcd_syncer_harness::report_wording::{Cases, changed, printed, strings};

    use super::*;

    fn report() -> SeedReport {
        SeedReport {
            file: "my seed.db".into(),
            bytes: 0,
            stream: "default".to_owned(),
            primary: ClusterId(0xc),
            index: RaftIndex(9),
            term: Term(2),
            revision: Revision(7),
            keys: 30,
            leases: 1,
            users: 0,
            quota_bytes: 3 << 30,
            needed: NeededFlags {
                flags: strings(&["--quota-backend-bytes=3221225472", "--max-txn-ops=200"]),
                are_flags_complete: true,
            },
            primary_peer_urls: strings(&["http://p:2380"]),
            primary_endpoints: strings(&["http://p:2379"]),
        }
    }

    fn members(list: &[&str], are_assumed: bool) -> Members {
        Members { list: list.iter().map(|text| member(text).unwrap()).collect(), are_assumed }
    }

    #[test]
    fn report_of_a_seed() {
        let hidden = changed(report(), |report| report.needed.are_flags_complete = false);
        let tls =
            changed(report(), |report| report.primary_peer_urls = strings(&["https://p:2380"]));
        let mut cases = Cases::default();
        for (heading, report, source, are_assumed) in [
            ("raft source", report(), SourceKind::Raft, false),
            ("raft source; the primary's peers use TLS", tls, SourceKind::Raft, false),
            ("watch source; unknown settings and peer URLs", hidden, SourceKind::Watch, true),
        ] {
            let members = members(&["a=http://a:2380", "b=http://b:2380"], are_assumed);
            let next = NextSteps::of(
                &report,
                source,
                &members,
                Destination::CurrentDirectory,
                ConnectionFlags::default(),
            );
            cases.add(heading, &printed(|out| print(&next, out)));
        }
        cases.assert("seed");
    }

    #[test]
    fn each_member_gets_its_own_restore_command() {
        let report = SeedReport { primary_peer_urls: strings(&["http://p:2380;`x`'"]), ..report() };
        let next = NextSteps::of(
            &report,
            SourceKind::Raft,
            &members(&["a=http://a:1", "b=http://b:1", "b=http://b:2"], false),
            Destination::CurrentDirectory,
            ConnectionFlags { user: Some("us".to_owned()), ..ConnectionFlags::default() },
        );
        assert_eq!(
            Vec::from_iter(next.restore.iter().map(Command::to_string)),
            [("a", "http://a:1"), ("b", "http://b:1,http://b:2")].map(|(name, urls)| format!(
                "etcdutl snapshot restore 'my seed.db' --name={name} \
                 --initial-cluster=a=http://a:1,b=http://b:1,b=http://b:2 \
                 --initial-cluster-token=seed-c-7 --initial-advertise-peer-urls={urls} \
                 --data-dir={name}.etcd"
            ))
        );
        let quoted = r"--primary-peer-urls=$'http://p:2380\073\140x\140\047' --primary-endpoints=http://p:2379";
        let run = next.run.to_string();
        assert!(run.contains(quoted), "{run}");
        let add = "etcdctl --endpoints=http://p:2379 --user=root member add etcd-syncer-default \
                   --learner --peer-urls=http://THIS_HOST:2390";
        assert_eq!(next.add_learner.unwrap().to_string(), add);
        let ordered = " --standby-peer-urls=http://a:1,http://b:1";
        assert!(run.ends_with(ordered), "{run}");
        for bad in ["", "a", "=http://a:1", "a="] {
            assert!(member(bad).is_err(), "{bad}");
        }
    }
}
