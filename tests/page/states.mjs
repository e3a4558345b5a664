// The status of an instance in several states: the first in full, the others as differences.

const now = Date.now() / 1000;

const event = (secondsAgo, level, sentence, times = 1) => ({
  time: new Date((now - secondsAgo) * 1000).toISOString().replace(/\.\d+/, ""),
  seconds_ago: secondsAgo,
  level,
  text: "the log line seconds=0.010493325",
  sentence,
  times,
});

const member = (number, more) => ({
  id: `8e9e05c52164694${number}`,
  name: `etcd-${number}`,
  peer_urls: [`https://10.0.0.${number}:2380`],
  is_learner: false,
  is_leader: false,
  is_us: false,
  reaches_us: true,
  is_reached: true,
  ...more,
});

const site = (name, role, state, revision = 604311) => ({ name, role, state, revision, error: null });

const streams = {
  version: "0.8.0",
  stream: "orders",
  verdict: { state: "in_sync", severity: "good", headline: "In sync" },
  sites: [site("paris", "primary", "accepts_writes"), site("berlin", "standby", "has_checkpoint")],
  failover_risks: [],
  primary_host: "10.0.0.1:2379",
  standby_host: "10.1.0.1:2379",
  source: { name: "raft", evidence: "", rows: [], figures: {} },
  scope: "all keys",
  scope_keys: { primary: 41877, standby: 41877 },
  phase: "streaming",
  waiting_for: null,
  commands: [],
  halted: null,
  not_ready: null,
  not_in_sync: null,
  proof: { index: 812044, revision: 604311, member: "8e9e05c521646942", seconds_ago: 0.4 },
  certificates: [
    { link: "peer", is_verified: true, expires: Math.round(now) + 7_300_000, alarm: null },
    { link: "standby", is_verified: true, expires: Math.round(now) + 7_300_000, alarm: null },
  ],
  unix_time: now,
  uptime_seconds: 273_000,
  primary_cluster_id: "cdf818194e3a8c32",
  standby_cluster_id: "b0f7f0b3ad5c8c11",
  primary_releases: ["3.6.14"],
  member_id: "a1c9f3e25b7d1f08",
  url: "https://10.1.0.8:2390",
  members: [
    member(1),
    member(2, { is_leader: true }),
    member(3),
    {
      ...member(4, { is_learner: true, is_us: true }),
      id: "a1c9f3e25b7d1f08",
      name: "etcd-syncer",
      peer_urls: ["https://10.1.0.8:2390", "https://10.1.0.9:2390"],
    },
  ],
  is_voter: false,
  is_frozen: false,
  raft: {
    received: 812044,
    committed: 812044,
    leader_commit: 812044,
    applied: 812044,
    durable: 812044,
    covered: 812044,
    acknowledged: 812044,
    term: 7,
    leader: "8e9e05c521646942",
    last_heard_seconds: 0.04,
    primary_index: 812044,
  },
  lag: { entries: 0, seconds: 0, unknown: null },
  loss: { entries: 0, bytes: 0, seconds: 0, unknown: null },
  headroom: { entries: 5000, seconds: 38.2, entries_per_second: 131 },
  revision: { primary: 604311, primary_compact: 598000, standby: 604311, standby_compact: 598000, is_aligned: true },
  batches: {
    written: 390112,
    attempts: 390113,
    last: { entries: 1, ops: 1, bytes: 612, txn_seconds: 0.0021 },
    largest: { entries: 911, ops: 1000, bytes: 901223, txn_seconds: 0.31 },
  },
  entries: { put: { with_effect: 500123, without_effect: 0 }, txn: { with_effect: 104188, without_effect: 2101 } },
  disagreements: [],
  check: { keys: 41877, differed: 0, left: 0, seconds_ago: 1260 },
  check_every_seconds: 3600,
  primary_state: { keys: 41877, leases: 312, queued_entries: 0, ledger_bytes: 2100877 },
  snapshot: null,
  transport: {
    held_bytes: 0,
    received_bytes: { msgapp: 871220113, message: 12000, post: 901, snapshot: 0 },
    streams_dialled: 6,
    streams_served: 6,
    rejects_sent: 1,
    appends_dropped: 0,
    messages_stale: 0,
    messages_malformed: 0,
    messages_refused: 0,
  },
  standby_trouble: null,
  standby_users: {
    auth_enabled: true,
    enable_pending: null,
    users: 4,
    roles: 3,
    not_carried: [],
    permissions_not_carried: [],
    our_name_is_taken: false,
  },
  events: [
    event(1260, "info", "checked all keys of the standby (41,877 keys, 0 differed, 0 not repaired)"),
    event(9400, "info", "the primary has a leader (leader 8e9e05c521646942, term 7)"),
    event(9402, "warn", "cannot reach a member of the primary (member 8e9e05c521646941): connection refused", 3),
    event(273000, "info", "acquired the lock"),
    event(273001, "info", "started (status 0.0.0.0:2391, peer 0.0.0.0:2390, stream orders, scope all keys)"),
  ],
};

const trouble = "the standby at https://10.1.0.1:2379 rejects the batch: etcdserver: mvcc: database space "
  + "exceeded; hint: compact and defragment it, and disarm the alarm, or raise its --quota-backend-bytes";

const lags = {
  ...streams,
  verdict: { state: "standby_full", severity: "bad", headline: "Standby full" },
  not_ready: trouble,
  not_in_sync: trouble,
  standby_trouble: trouble,
  raft: { ...streams.raft, received: 818903, applied: 812211, acknowledged: 812044, leader_commit: 818903, primary_index: 818911 },
  lag: { entries: 6867, seconds: 52.6, unknown: null },
  loss: { entries: 6867, bytes: 4_300_000, seconds: 52.6, unknown: null },
  headroom: { entries: 0, seconds: 0, entries_per_second: 131 },
  primary_state: { ...streams.primary_state, queued_entries: 6692 },
  transport: { ...streams.transport, held_bytes: 4_311_220 },
  events: [event(52, "warn", `the standby rejects the batch, retrying: ${trouble}`), ...streams.events],
};

const needed = "the standby needs a snapshot of the primary (writing, 734003200 bytes, 1210000 of 4187700 keys)";

const installs = {
  ...streams,
  verdict: { state: "installing", severity: "busy", headline: "Copying the primary" },
  not_in_sync_id: "snapshot-needed",
  phase: "installing",
  not_ready: needed,
  not_in_sync: needed,
  proof: null,
  raft: { ...streams.raft, durable: 790112, covered: 790112, applied: 790112, acknowledged: 790112 },
  lag: { entries: 21932, seconds: 41, unknown: needed },
  loss: {
    entries: null,
    bytes: null,
    seconds: null,
    is_everything: true,
    unknown: "everything: the standby is inconsistent and cannot be promoted until the snapshot is installed",
  },
  headroom: null,
  primary_state: { ...streams.primary_state, keys: 4187700 },
  snapshot: {
    index: 812044,
    from: "8e9e05c521646942",
    stage: "writing",
    received_bytes: 734003200,
    received_bytes_per_second: 88000000,
    keys: 4187700,
    keys_compared: 1210000,
    puts: 310233,
    deletes: 1211,
    same_value: 0,
    value_bytes: 62001233,
    seconds: 41,
    seconds_left: 101,
  },
  events: [event(33, "info", "received a snapshot (member 8e9e05c521646942, index 812044, 700.00 MiB)"), ...streams.events],
};

const reason = "entry 812045 (txn) compares the value of \"registry/leases/a\" by order, and that key is not in the scope "
  + "of the stream; hint: include it with --include-prefix, and run `etcd-syncer resync`";

const halts = {
  ...streams,
  verdict: { state: "halted", severity: "bad", headline: "Halted" },
  phase: "halted",
  halted: { reason, exit_code: 19 },
  not_ready: `halted: ${reason}`,
  not_in_sync: `halted: ${reason}`,
  proof: { ...streams.proof, seconds_ago: 1833 },
  raft: { ...streams.raft, last_heard_seconds: 1833, primary_index: 1052117 },
  lag: { entries: 240073, seconds: 1833, unknown: "halted: replication is paused" },
  loss: { entries: 240073, bytes: 150_000_000, seconds: 1833, unknown: null },
  headroom: { entries: 0, seconds: 0, entries_per_second: 131 },
  events: [event(1833, "error", `replication halted: ${reason}`), ...streams.events],
};

const holder = "waiting: the lock is held by https://10.1.0.9:2390 since 2026-12-14T16:20:11Z";

const waits = {
  ...streams,
  phase: "waiting",
  waiting_for: "the lock is held by https://10.1.0.9:2390 since 2026-12-14T16:20:11Z",
  verdict: { state: "in_sync", severity: "busy", headline: "In sync, but a failover is at risk" },
  failover_risks: [{
    check: "peer_port",
    text: "members of the primary cannot connect to the active instance, so no snapshot could arrive after an outage; "
      + "hint: check firewalls, --advertise-peer-url and the members' logs",
  }],
  proof: null,
  primary_cluster_id: null,
  standby_cluster_id: null,
  primary_releases: [],
  member_id: null,
  members: [],
  raft: {
    received: 0,
    committed: 0,
    leader_commit: 0,
    applied: 0,
    durable: 0,
    covered: 0,
    acknowledged: 0,
    term: 0,
    leader: null,
    last_heard_seconds: null,
    primary_index: null,
  },
  lag: { entries: 1, seconds: 273_000, unknown: holder },
  loss: { entries: null, bytes: null, seconds: null, unknown: "unknown on a passive instance; hint: query the active instance" },
  headroom: null,
  revision: { primary: 0, primary_compact: 0, standby: 0, standby_compact: 0, is_aligned: false },
  check: null,
  primary_state: { keys: 0, leases: 0, queued_entries: 0, ledger_bytes: 0 },
  standby_users: null,
  events: streams.events.slice(-1),
};

const add = "no member of the primary cdf818194e3a8c32 has the peer URL https://10.1.0.8:2390; hint: run "
  + "`etcdctl --endpoints=https://10.0.0.1:2379 member add etcd-syncer-orders --learner --peer-urls=https://10.1.0.8:2390`";

const joins = {
  ...waits,
  verdict: { state: "starting", severity: "busy", headline: "Starting" },
  failover_risks: [],
  sites: [],
  phase: "joining",
  waiting_for: add,
  commands: [add.split("`")[1]],
  not_ready: `joining: ${add}`,
  not_in_sync: `joining: ${add}`,
  loss: { ...waits.loss, unknown: "unknown until replication resumes" },
  batches: { ...streams.batches, written: 0 },
};

const rejoin = "etcd-syncer rejoin paris";

const promoted = {
  ...waits,
  verdict: { state: "promoted", severity: "busy", headline: "No standby" },
  sites: [site("berlin", "primary", "accepts_writes", 604526), site("paris", "replaced", "frozen")],
  failover_risks: [],
  phase: "promoted",
  waiting_for: null,
  promotion: { old_primary: "frozen", summary: "frozen; no lease renewals were seen there", warnings: [], leases: [] },
  commands: [rejoin],
  not_in_sync: `berlin is the primary, and paris has not rejoined; hint: once paris runs and has no clients, run \`${rejoin}\``,
};

const choose = "etcd-syncer promote --force --to=berlin";

const undecided = {
  ...joins,
  verdict: { state: "roles_undecided", severity: "bad", headline: "Roles undecided" },
  sites: [site("paris", "undecided", "empty", 1), site("berlin", "undecided", "has_checkpoint")],
  waiting_for: "reading the roles of the sites",
  commands: [choose],
  not_ready: "joining: reading the roles of the sites",
  not_in_sync: "the records show no primary: paris is empty, and berlin is a standby at revision 604311; "
    + `hint: to continue with the data of berlin, run \`${choose}\``,
};

// The entries after index 27 are logins, which change no key.
const idle = {
  ...streams,
  raft: {
    ...streams.raft,
    received: 45, committed: 45, leader_commit: 45, primary_index: 45, applied: 45, covered: 45, durable: 27, acknowledged: 27,
  },
  events: [event(5, "warn", "stray write (key <b>a</b>): run `rm x`; hint: stop that client", 2), ...streams.events],
};

const archives = {
  ...streams,
  verdict: { state: "in_sync", severity: "good", headline: "Archiving" },
  sites: [],
  standby_host: null,
  standby_cluster_id: null,
  archive: {
    url: "s3://backups/orders",
    has_standby: false,
    restorable_from: now - 3 * 86400,
    restorable_until: now - 2,
    summary: "restorable until 2026-12-14T16:20:11Z (2 s ago), without a gap since 2026-12-11T16:20:13Z",
  },
};

export const states = { streams, idle, archives, lags, installs, halts, waits, joins, promoted, undecided };

// An hour of it, with a lag that ends as the state says.
export function history(name) {
  const points = Array.from({ length: 360 }, (_, at) => at);
  const wave = (at) => Math.abs(Math.sin(at * 12.9898) * 43758.5453) % 1;
  const isIdle = ["waits", "joins", "promoted", "undecided"].includes(name);
  const late = { lags: 355, installs: 352, halts: 176 }[name] ?? 360;
  return {
    until: Math.round(now),
    interval_seconds: 10,
    points_max: 360,
    lag_seconds: points.map((at) => {
      if (isIdle || (at >= late && name !== "lags")) return null;
      return at >= late ? (at - late + 1) * 10.5 : 0.002 + wave(at) ** 6 * 0.8;
    }),
    in_sync: points.map((at) => (isIdle ? null : at < late)),
    writes_per_second: points.map((at) => {
      if (isIdle || (at >= late && name !== "lags")) return null;
      return at >= late ? 0 : 120 + 40 * Math.sin(at / 40) + 25 * wave(at);
    }),
  };
}
