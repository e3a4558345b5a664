// Presents the verdict and the figures of the status.

const isLearner = (status) => status.source.name === "raft";
const isZooKeeper = (status) => status.source.name === "zookeeper";
const hasStandby = (status) => status.archive?.has_standby !== false;
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

function verdict(status) {
  const { state, severity, headline } = status.verdict;
  const { primary, standby } = status.scope_keys ?? {};
  const risks = status.failover_risks.map(({ text }) => sentence(text));
  if (status.archive?.problem && hasStandby(status)) risks.push(sentence(status.archive.problem));
  const { warning, lost_history: lostHistory, notices = [] } = status.archive ?? {};
  const warnings = [status.application_endpoint?.warning, status.changed_settings, warning, lostHistory, ...notices];
  risks.push(...warnings.filter(Boolean).map((text) => sentence(text)));
  if (state === "in_sync" && standby === 0 && !primary) {
    const why = `No key of the primary is in scope: ${status.scope}.`;
    return { state: "busy", word: "In sync, but no keys", why: [why, ...risks] };
  }
  return { state: severity, word: headline, why: [...reasons(status), ...risks] };
}

function reasons(status) {
  const { halted, promotion, not_in_sync: why } = status;
  if (status.verdict.state === "roles_undecided") return [sentence(why)];
  if (status.phase === "promoted") {
    return [`the old primary is ${promotion.summary}`, ...promotion.warnings, why].map(sentence);
  }
  if (status.verdict.state === "halted" && halted) {
    return ["Replication is stopped until an operator fixes the cause.", sentence(halted.reason)];
  }
  // The progress bar has the figures.
  if (status.not_in_sync_id === "snapshot-needed") return ["The standby needs a snapshot of the primary."];
  if (why) return [sentence(why)];
  if (!hasStandby(status)) return [sentence(status.archive.summary)];
  if (status.phase === "waiting") return ["According to the active instance."];
  return [isLearner(status) ? evidence(status.proof) : sentence(status.source.evidence)];
}

function evidence(proof) {
  if (!proof) {
    return `According to the leader; revisions are not verified.${HINT}set --primary-endpoints, with a user that `
      + "may read the members' status";
  }
  return `Verified ${ago(proof.seconds_ago)}: the primary had the standby's revision ${digits.format(proof.revision)}.`;
}

// Label, value and a remark each.
function facts(status, writes) {
  const { lag, loss } = status;
  const sites = (status.sites ?? []).map(({ name, role, state }) => (
    [name, capital(role), state === "has_checkpoint" ? "has a copy" : state.replaceAll("_", " ")]));
  const { application_endpoint: endpoint } = status;
  if (endpoint) sites.push(["Applications reach", endpoint.cluster ?? "No cluster", endpoint.url]);
  if (status.promotion || status.verdict.state === "roles_undecided") return [...sites, ...archiveFacts(status)];
  if (status.phase === "waiting") {
    const role = ["This instance", status.not_ready ? "Passive, cannot take over" : "Passive", status.waiting_for];
    const atRisk = status.not_in_sync && !loss.unknown ? [["At risk", ...lost(status)]] : [];
    return [...sites, ...atRisk, role, ...archiveFacts(status)];
  }
  const shown = [
    ...sites,
    lag.unknown ? ["Lag", "Unknown", ""] : ["Lag", lag.entries ? duration(lag.seconds) : "None", `${entries(lag.entries)} behind`],
  ];
  if (loss && hasStandby(status)) shown.push(["At risk", ...lost(status)]);
  shown.push(...archiveFacts(status));
  if (writes !== null) shown.push(["Writes", `${rate(writes)}/s`, isZooKeeper(status) ? "node changes replicated" : "revisions replicated"]);
  return shown;
}

function archiveFacts({ archive, unix_time: now }) {
  if (!archive) return [];
  const { restorable_until: newest, restorable_from: oldest } = archive;
  if (!newest) return [["Archive", archive.problem ? "Not verified" : "Configured", archive.summary]];
  const shown = [["Archive", ago(Math.max(now - newest, 0)), "newest restorable time"]];
  if (oldest) {
    const since = `${day(oldest)} ${clock(oldest)}`;
    shown.push(["Restorable", `${duration(Math.max(now - oldest, 0))} back`, `without a gap since ${since}`]);
  }
  return shown;
}

// How long an outage may last before the standby needs a snapshot.
function describeHeadroom({ entries: left, seconds }) {
  if (!left) return "none: resuming after a restart may need a snapshot";
  const time = seconds === null ? "" : ` (about ${duration(seconds)} at this write rate)`;
  return `${count(left, "log entry", "log entries")}${time}; a longer outage needs a snapshot`;
}

function lost({ loss, not_in_sync: why }) {
  if (loss.is_everything) return ["Everything", "the standby cannot be promoted until the snapshot is installed"];
  if (loss.unknown) return ["Not counted", loss.unknown];
  if (loss.entries === null) {
    return ["Unknown", loss.seconds === null ? "" : `any writes of the last ${duration(loss.seconds)}`];
  }
  if (loss.entries === 0 && why) return ["None known", "no write was unreplicated at the last contact with the primary"];
  if (loss.entries === 0) return ["Nothing", "no unreplicated writes"];
  const size = loss.bytes === null ? [] : [`about ${bytes(loss.bytes)}`];
  const since = loss.seconds === null ? [] : [`from the last ${duration(loss.seconds)}`];
  return [entries(loss.entries), ["not replicated yet", ...size, ...since].join(", ")];
}

// The four stages of the data flow; `flows` are per second.
function stations(status, flows) {
  const { raft, revision, transport, batches, primary_state: held } = status;
  const isIdle = status.phase === "waiting";
  const state = (isBad, isBusy) => (isIdle ? "calm" : isBad ? "bad" : isBusy ? "busy" : "good");
  const heard = raft.last_heard_seconds;
  const isSilent = heard === null || heard > 5;
  const ofLearner = (row) => (isLearner(status) ? [row] : []);
  const committed = Math.max(raft.leader_commit, raft.primary_index ?? 0);
  const received = isLearner(status) ? raft.received : raft.applied + held.queued_entries;
  const isJoined = status.phase === "streaming" || status.phase === "installing";
  const isLoaded = raft.applied > 0;
  // Only a learner counts raft indexes; the other sources count their own updates.
  const unit = isLearner(status) ? "index" : "update";
  const leader = status.members?.find((member) => member.is_leader);
  // Entries that change no key wait for the next write, and are no lag.
  const current = isLearner(status) ? raft.covered : raft.durable;
  return [
    {
      name: isZooKeeper(status) ? "ZooKeeper" : "Primary",
      address: status.primary_host ?? leader?.peer_urls[0],
      state: state(isSilent && isJoined, isSilent),
      index: committed,
      indexLabel: `committed ${unit}${isSilent && committed && !raft.primary_index ? ", last known" : ""}`,
      rows: [
        ...ofLearner(["leader", leader?.name || raft.leader || "unknown"]),
        ["last contact", heard === null ? "never" : ago(heard)],
        ...ofLearner(["etcd version", status.primary_releases.join(", ") || "unknown"]),
      ],
    },
    {
      name: isLearner(status) ? "Learner" : "Watch",
      address: isLearner(status) ? status.url.split("/").at(-1) : null,
      flow: flows && `${bytes(flows.bytes)}/s`,
      isStill: !flows?.bytes,
      state: state(status.is_voter, !isJoined),
      index: received,
      indexLabel: `received ${unit}`,
      rows: [
        ...ofLearner(["acknowledged", known(raft.acknowledged)]),
        ["buffered", received ? bytes(transport.held_bytes) : "nothing"],
      ],
    },
    {
      name: "Pipeline",
      flow: flows && `${rate(flows.entries)} entries/s`,
      isStill: !flows?.entries,
      state: state(status.halted, !isJoined),
      index: raft.applied,
      indexLabel: `evaluated ${unit}`,
      rows: [
        ["queued", isLoaded ? entries(held.queued_entries) : "nothing"],
        ["keys", isLoaded ? digits.format(held.keys) : "unknown"],
        ["leases", isLoaded ? digits.format(held.leases) : "unknown"],
      ],
    },
    {
      name: "Standby",
      address: status.standby_host,
      flow: flows && `${rate(flows.batches)} txn/s`,
      isStill: !flows?.batches,
      state: state(status.standby_trouble, status.phase !== "streaming"),
      index: current,
      indexLabel: `current up to ${unit}`,
      rows: [
        ...(current > raft.durable ? [["last written index", known(raft.durable)]] : []),
        ["revision", known(revision.standby)],
        ["last write took", batches.written ? duration(batches.last.txn_seconds) : "none yet"],
      ],
    },
  ];
}
