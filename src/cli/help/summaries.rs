//! The texts for `-h`: a description, the main options and an example for each subcommand.

use clap::Command;

/// An option's name and a description of half a line.
type Brief = (&'static str, &'static str);

pub(super) struct Summary {
    pub(super) command: &'static str,
    pub(super) about: &'static str,
    /// In display order, with the command's own options first.
    pub(super) options: &'static [Brief],
    pub(super) example: &'static str,
}

impl Summary {
    pub(super) fn of(command: &Command) -> &'static Self {
        Self::named(command.get_name())
    }

    pub(super) fn named(name: &str) -> &'static Self {
        SUBCOMMANDS
            .iter()
            .find(|summary| summary.command == name)
            .unwrap_or(&PROGRAM)
    }
}

const DRY_RUN: Brief = ("dry-run", "Run the checks, but change nothing");
const YES: Brief = ("yes", "Do not prompt for confirmation");
const ON_OPEN: Brief = ("on-open", "Your command that moves the clients");
const ABORT: Brief = ("abort", "Abort an unfinished attempt");
const TO_STANDBY: Brief = ("to", "Site that becomes the standby");
const TO_PRIMARY: Brief = ("to", "Site that becomes the primary");
const JSON: Brief = ("json", "Print JSON");
const SOURCE: Brief = ("source", "Source");
const PRIMARY: Brief = ("primary-endpoints", "Client URLs of the primary");
const ADVERTISE: Brief = ("advertise-peer-url", "URL at which its members connect");
const STANDBY: Brief = ("standby-endpoints", "Client URLs of the standby");
const STANDBY_PEERS: Brief = ("standby-peer-urls", "Peer URLs of the standby, or auto");
const ARCHIVE: Brief = ("archive", "Directory or bucket of the archive");
const UNTIL_TIME: Brief = ("until-time", "Use the state at this time or age");
const UNTIL_REVISION: Brief = ("until-revision", "Use the state at this revision");
const PREFIX: Brief = ("prefix", "Keys that start with P");
const PATTERN: Brief = ("pattern", "Keys that match P, with * for any text");
const STREAM: Brief = ("stream", "Name of the stream");

const PROGRAM: Summary = Summary {
    command: "etcd-syncer",
    about: "Replicates an etcd cluster (the primary) into another one (the standby)",
    options: &[],
    example: "etcd-syncer attach --config=/etc/etcd-syncer.yaml --dry-run",
};

const SUBCOMMANDS: &[Summary] = &[
    Summary {
        command: "attach",
        about: "Check both clusters, and add the learner to the primary",
        options: &[
            TO_STANDBY,
            DRY_RUN,
            YES,
            ("replica-peer-urls", "Peer URLs of the other instances"),
            JSON,
            SOURCE,
            PRIMARY,
            ADVERTISE,
            STANDBY,
        ],
        example: "etcd-syncer attach --config=/etc/etcd-syncer.yaml --dry-run",
    },
    Summary {
        command: "run",
        about: "Start or resume replication to the standby",
        options: &[
            SOURCE,
            PRIMARY,
            ADVERTISE,
            STANDBY,
            STANDBY_PEERS,
            ARCHIVE,
            STREAM,
            ("zookeeper-servers", "Replicate ZooKeeper instead"),
            ("include-prefix", "Replicate only these keys"),
            ("listen-status", "Address for status and metrics"),
        ],
        example: "etcd-syncer run --primary-endpoints=http://10.0.0.1:2379 \\
    --advertise-peer-url=http://10.0.0.9:2390 \\
    --standby-endpoints=http://10.1.0.1:2379 \\
    --standby-peer-urls=auto",
    },
    Summary {
        command: "status",
        about: "Show whether the standby is in sync",
        options: &[
            ("listen-status", "Status address of the instance"),
            ("watch", "Refresh every second"),
            JSON,
            ("standby-endpoints", "Show all streams of this standby"),
            ("primary-endpoints", "Primary to measure lag against"),
        ],
        example: "etcd-syncer status --watch",
    },
    Summary {
        command: "config",
        about: "Print the settings, and where each comes from",
        options: &[JSON],
        example: "etcd-syncer config --config=/etc/etcd-syncer.yaml",
    },
    Summary {
        command: "detach",
        about: "Remove the learner from the primary",
        options: &[
            DRY_RUN,
            YES,
            ("member", "Member ID of the learner"),
            ("advertise-peer-url", "Or the learner's peer URL"),
            JSON,
            PRIMARY,
        ],
        example: "etcd-syncer detach --primary-endpoints=http://10.0.0.1:2379 \\
    --advertise-peer-url=http://10.0.0.9:2390",
    },
    Summary {
        command: "replay",
        about: "Restore a standby from data directories, a snapshot or a log",
        options: &[
            ("data-dir", "Data directory of a stopped member"),
            ("snapshot", "Saved snapshot"),
            ("wal", "Log that continues the snapshot"),
            ("until-revision", "Last revision to apply"),
            JSON,
            STANDBY,
            STREAM,
        ],
        example: "etcd-syncer replay --data-dir=/var/lib/etcd \\
    --standby-endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "seed",
        about: "Create a standby database with the primary's revisions",
        options: &[
            TO_STANDBY,
            ("from", "Use this saved snapshot"),
            ("initial-cluster", "Members of the standby"),
            ("force", "Overwrite the file"),
            SOURCE,
            JSON,
            PRIMARY,
            STREAM,
        ],
        example: "etcd-syncer seed --primary-endpoints=http://10.0.0.1:2379 seed.db",
    },
    Summary {
        command: "promote",
        about: "Failover: promote the standby after the primary is lost",
        options: &[
            TO_PRIMARY,
            DRY_RUN,
            YES,
            ("data-dir", "First apply the log of a stopped member"),
            ("accept-loss", "Accept the loss of recoverable writes"),
            ("force", "Promote despite a risk of split brain"),
            ("fence-primary", "Freeze the old primary if it returns"),
            ON_OPEN,
            ABORT,
            ("forget", "Remove replication metadata afterwards"),
            JSON,
            STANDBY,
            PRIMARY,
            STREAM,
        ],
        example: "etcd-syncer promote --config=/etc/etcd-syncer.yaml --to=berlin",
    },
    Summary {
        command: "switch",
        about: "Switchover: promote the standby without data loss",
        options: &[
            TO_PRIMARY,
            DRY_RUN,
            YES,
            ON_OPEN,
            ("hold", "Renew the clients' leases for this long"),
            ABORT,
            ("back", "Failback: make the old primary a standby"),
            JSON,
            STANDBY,
            PRIMARY,
            STREAM,
        ],
        example: "etcd-syncer switch --config=/etc/etcd-syncer.yaml --to=berlin --dry-run",
    },
    Summary {
        command: "rejoin",
        about: "Make a site the standby again",
        options: &[DRY_RUN, YES, ("dir", "Directory for snapshots"), JSON],
        example: "etcd-syncer rejoin paris --config=/etc/etcd-syncer.yaml",
    },
    Summary {
        command: "drill",
        about: "Rehearse a failover on a copy of the standby",
        options: &[
            ("etcd-dir", "Directory with etcd and etcdutl"),
            ("dir", "Directory for the copy"),
            JSON,
            STANDBY,
            STREAM,
        ],
        example: "etcd-syncer drill --standby-endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "check",
        about: "Verify that the standby matches the primary",
        options: &[
            ("quick", "Do not read the primary's values"),
            ("repair", "Repair the differences"),
            ("members", "Compare the primary's members instead"),
            ("max-rate", "Bytes to read per second"),
            ("zookeeper-servers", "Compare with ZooKeeper instead"),
            JSON,
            STANDBY,
            PRIMARY,
            STREAM,
        ],
        example: "etcd-syncer check --config=/etc/etcd-syncer.yaml",
    },
    Summary {
        command: "allow-deletions",
        about: "Allow the deletions that a ZooKeeper stream holds back",
        options: &[YES, STANDBY, STREAM],
        example: "etcd-syncer allow-deletions --standby-endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "resync",
        about: "Restart a stream from a new snapshot",
        options: &[STANDBY, STREAM],
        example: "etcd-syncer resync --standby-endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "archive",
        about: "List or verify what an archive can restore",
        options: &[
            ("verify", "Also restore and compare"),
            JSON,
            ARCHIVE,
            STREAM,
        ],
        example: "etcd-syncer archive --config=/etc/etcd-syncer.yaml --verify",
    },
    Summary {
        command: "restore",
        about: "Write a snapshot file from an archive",
        options: &[UNTIL_TIME, UNTIL_REVISION, JSON, ARCHIVE, STREAM],
        example: "etcd-syncer restore --config=/etc/etcd-syncer.yaml restored.db",
    },
    Summary {
        command: "history",
        about: "Show when and by whom keys were changed",
        options: &[
            PREFIX,
            PATTERN,
            ("since", "Start at this time or age"),
            JSON,
            ARCHIVE,
            STREAM,
        ],
        example: "etcd-syncer history --config=/etc/etcd-syncer.yaml --prefix=/app/",
    },
    Summary {
        command: "undo",
        about: "Put deleted or changed keys back",
        options: &[
            PREFIX,
            PATTERN,
            ("deletions", "Undo the deletions in these revisions"),
            ("changes", "Undo the updates too"),
            UNTIL_TIME,
            ("show-values", "Show the values as a diff"),
            DRY_RUN,
            YES,
            ARCHIVE,
            PRIMARY,
        ],
        example: "etcd-syncer undo --config=/etc/etcd-syncer.yaml --prefix=/app/ --deletions=7-9",
    },
    Summary {
        command: "dump",
        about: "Inspect snapshots, databases and raft logs offline",
        options: &[],
        example: "etcd-syncer dump snapshot saved.db",
    },
    Summary {
        command: "snapshot",
        about: "Show the contents of a database",
        options: &[JSON],
        example: "etcd-syncer dump snapshot saved.db",
    },
    Summary {
        command: "diff",
        about: "Show the differences between two databases",
        options: &[JSON],
        example: "etcd-syncer dump diff old.db new.db",
    },
    Summary {
        command: "wal",
        about: "Show a raft log",
        options: &[
            ("from", "First index to show"),
            ("to", "Last index to show"),
            ("etcd-version", "Show effects, as this version applies them"),
            JSON,
        ],
        example: "etcd-syncer dump wal /var/lib/etcd",
    },
    Summary {
        command: "version",
        about: "Show the version, and the supported etcd versions",
        options: &[JSON],
        example: "etcd-syncer version",
    },
    Summary {
        command: "completions",
        about: "Print a shell completion script",
        options: &[],
        example: "etcd-syncer completions bash",
    },
    Summary {
        command: "man-pages",
        about: "Write manual pages",
        options: &[],
        example: "etcd-syncer man-pages man1",
    },
];
