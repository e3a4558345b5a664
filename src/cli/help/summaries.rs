//! The texts for `-h` and `--help`: each subcommand's description, main options and example.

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
        SUBCOMMANDS.iter().find(|summary| summary.command == name).unwrap_or(&PROGRAM)
    }
}

const DRY_RUN: Brief = ("dry-run", "Run the checks, but change nothing");
const YES: Brief = ("yes", "Do not prompt for confirmation");
const VERBOSE: Brief = ("verbose", "Print every step");
const CLIENTS_STOPPED: Brief = ("clients-stopped", "Confirm that no client runs");
const HOLD: Brief = ("hold", "Renew the clients' leases for this long");
const ON_OPEN: Brief = ("on-open", "Your command that moves the clients");
const ABORT: Brief = ("abort", "Abort an unfinished attempt");
const TO_STANDBY: Brief = ("to", "Site that becomes the standby");
const TO_PRIMARY: Brief = ("to", "Site that becomes the primary");
const JSON: Brief = ("json", "Print JSON");
const STANDBY: Brief = ("standby-endpoints", "Client URLs of the cluster");
const PRIMARY: Brief = ("primary-endpoints", "Client URLs of the cluster");
const PRINT_VALUES: Brief = ("show-values", "Print the values of keys");
const ARCHIVE: Brief = ("archive", "Read this archive, not the file's");
const KEY_FILE: Brief = ("archive-key-file", "Key of that archive");
const UNTIL_TIME: Brief = ("until-time", "Use the state at this time or age");
const UNTIL_REVISION: Brief = ("until-revision", "Use the state at this revision");
const TIMELINE: Brief = ("timeline", "Choose one of several histories");
const PREFIX: Brief = ("prefix", "Keys that start with P");
const PATTERN: Brief = ("pattern", "Keys that match P, with * for any text");
const NAMESPACE: Brief = ("namespace", "Objects of a Kubernetes namespace");
const SHOW_VALUES: Brief = ("show-values", "Show the values as a diff");
const SNAPSHOT: Brief = ("snapshot", "Read a saved snapshot, not an archive");
const INITIAL_CLUSTER: Brief = ("initial-cluster", "Members of the new cluster");
const OVERWRITE_FILE: Brief = ("force", "Overwrite the file");
const STREAM: Brief = ("stream", "Name of the stream");

/// The help of `run` shows this configuration.
pub(super) const SAMPLE_FILE: &str = "\
A file for a standby and an archive:
  sites:
    paris:
      endpoints: http://10.0.0.1:2379
    berlin:
      endpoints: http://10.1.0.1:2379
  advertise-peer-url: http://10.1.0.9:2390
  archive: file:///var/backups/etcd";

const PROGRAM: Summary = Summary {
    command: "etcd-syncer",
    about: "Replicates an etcd cluster to a standby, a continuous backup, or both",
    options: &[],
    example: "etcd-syncer status",
};

const SUBCOMMANDS: &[Summary] = &[
    Summary {
        command: "attach",
        about: "Check the setup, and add the learner to the primary",
        options: &[
            TO_STANDBY,
            DRY_RUN,
            YES,
            ("replica-peer-urls", "Peer URLs of the other instances"),
            JSON,
        ],
        example: "etcd-syncer attach --to=berlin --dry-run",
    },
    Summary {
        command: "run",
        about: "Start or resume replication and the backup",
        options: &[
            ("advertise-peer-url", "URL at which etcd reaches this host"),
            ("data-dir", "Directory of this instance"),
            ("listen-status", "Address for status and metrics"),
        ],
        example: "etcd-syncer run --config=/etc/etcd-syncer.yaml",
    },
    Summary {
        command: "status",
        about: "Show the state of the standby and the archive",
        options: &[
            ("wait", "Wait until it succeeds, at most TIME"),
            ("watch", "Refresh every second"),
            ("verbose", "Add log indexes, checks and events"),
            JSON,
            ("listen-status", "Status address of another instance"),
            ("cacert", "CA of a status address with TLS"),
        ],
        example: "etcd-syncer status --watch",
    },
    Summary {
        command: "config",
        about: "Print the settings, and where each comes from",
        options: &[JSON],
        example: "etcd-syncer config",
    },
    Summary {
        command: "detach",
        about: "Remove the learner from the primary",
        options: &[DRY_RUN, YES, ("member", "Member ID of the learner"), JSON],
        example: "etcd-syncer detach",
    },
    Summary {
        command: "remove",
        about: "Remove etcd-syncer's learner, keys and users",
        options: &[DRY_RUN, YES, ("force", "Continue although the other site is lost"), JSON],
        example: "etcd-syncer remove",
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
    --endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "seed",
        about: "Create a standby database with the primary's revisions",
        options: &[
            TO_STANDBY,
            ("from", "Use this saved snapshot"),
            INITIAL_CLUSTER,
            OVERWRITE_FILE,
            JSON,
        ],
        example: "etcd-syncer seed --to=berlin seed.db",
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
            ("as-is", "Choose a primary, and copy nothing"),
            CLIENTS_STOPPED,
            ON_OPEN,
            HOLD,
            ABORT,
            VERBOSE,
            JSON,
        ],
        example: "etcd-syncer promote --to=berlin",
    },
    Summary {
        command: "switch",
        about: "Switchover: promote the standby without data loss",
        options: &[TO_PRIMARY, DRY_RUN, YES, CLIENTS_STOPPED, ON_OPEN, HOLD, ABORT, VERBOSE, JSON],
        example: "etcd-syncer switch --to=berlin --dry-run",
    },
    Summary {
        command: "rejoin",
        about: "Overwrite a site, and make it the standby again",
        options: &[
            TO_STANDBY,
            DRY_RUN,
            YES,
            ("force", "Continue although clients use the site"),
            ("dir", "Directory for snapshots"),
            VERBOSE,
            JSON,
        ],
        example: "etcd-syncer rejoin paris",
    },
    Summary {
        command: "drill",
        about: "Rehearse a failover and a restore, on copies",
        options: &[
            ("archive", "URL of a backup to rehearse"),
            ("archive-key-file", "Key that decrypts it"),
            ("etcd-dir", "Directory with etcd and etcdutl"),
            ("dir", "Directory for the copy"),
            JSON,
        ],
        example: "etcd-syncer drill",
    },
    Summary {
        command: "check",
        about: "Verify that the standby matches the primary",
        options: &[
            ("quick", "Do not read the primary's values"),
            ("repair", "Repair the differences"),
            ("members", "Compare the primary's members instead"),
            ("max-rate", "Bytes to read per second"),
            JSON,
        ],
        example: "etcd-syncer check",
    },
    Summary {
        command: "allow-deletions",
        about: "Allow the deletions that a ZooKeeper stream holds back",
        options: &[YES, STANDBY, STREAM],
        example: "etcd-syncer allow-deletions --endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "adopt-keys",
        about: "Decide about shared keys that have no owner",
        options: &[("none", "Leave all of the keys unchanged"), YES, STANDBY, STREAM],
        example: "etcd-syncer adopt-keys --endpoints=http://10.1.0.1:2379",
    },
    Summary {
        command: "confirm-retention",
        about: "Apply a much shorter retention at once",
        options: &[("data-dir", "Data directory of the instance")],
        example: "etcd-syncer confirm-retention --data-dir=/var/lib/etcd-syncer",
    },
    Summary {
        command: "resync",
        about: "Rebuild the standby from a new snapshot",
        options: &[("dir", "Directory for a copy of the standby"), ("yes", "Do not prompt")],
        example: "etcd-syncer resync",
    },
    Summary {
        command: "archive",
        about: "List or verify what the backup can restore",
        options: &[("verify", "Also restore and compare"), JSON, ARCHIVE, KEY_FILE],
        example: "etcd-syncer archive --verify",
    },
    Summary {
        command: "restore",
        about: "Write a snapshot file from the backup",
        options: &[
            UNTIL_TIME,
            UNTIL_REVISION,
            TIMELINE,
            INITIAL_CLUSTER,
            OVERWRITE_FILE,
            JSON,
            ARCHIVE,
            KEY_FILE,
        ],
        example: "etcd-syncer restore restored.db",
    },
    Summary {
        command: "history",
        about: "Show when and by whom keys were changed",
        options: &[
            PREFIX,
            PATTERN,
            NAMESPACE,
            ("since", "Start at this time or age"),
            ("until", "End at this time or age"),
            SNAPSHOT,
            SHOW_VALUES,
            TIMELINE,
            JSON,
        ],
        example: "etcd-syncer history --prefix=/app/",
    },
    Summary {
        command: "show",
        about: "Print past values, and Kubernetes objects as YAML",
        options: &[
            PREFIX,
            NAMESPACE,
            UNTIL_TIME,
            UNTIL_REVISION,
            SNAPSHOT,
            ("raw", "Write the stored bytes"),
            JSON,
        ],
        example: "etcd-syncer show /app/a --until-time=10m",
    },
    Summary {
        command: "undo",
        about: "Put deleted or changed keys back",
        options: &[
            PREFIX,
            PATTERN,
            NAMESPACE,
            ("deletions", "Undo the deletions in these revisions"),
            ("changes", "Undo the updates too"),
            UNTIL_TIME,
            UNTIL_REVISION,
            SNAPSHOT,
            ("overwrite", "Also restore keys that changed later"),
            ("missing-only", "Overwrite no existing key"),
            PRIMARY,
            SHOW_VALUES,
            DRY_RUN,
            YES,
        ],
        example: "etcd-syncer undo --prefix=/app/ --deletions=7-9",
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
        options: &[PRINT_VALUES, JSON],
        example: "etcd-syncer dump snapshot saved.db",
    },
    Summary {
        command: "diff",
        about: "Show the differences between two databases",
        options: &[("values-only", "Compare only keys and values"), PRINT_VALUES, JSON],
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
