// What the status means: a state (good, busy, bad or calm), a headline, and one or more messages.

const isLearner = (status) => status.source.name === "raft";
const isZooKeeper = (status) => status.source.name === "zookeeper";
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

function verdict(status) {
  const { phase, halted, proof, waiting_for: waitsFor, not_in_sync: why } = status;
  if (halted) {
    const what = ["Replication is stopped until an operator intervenes.", sentence(halted.reason)];
    return { state: "bad", word: "Halted", why: what };
  }
  if (phase === "promoting") return { state: "busy", word: "Promoting", why: sentence(why) };
  if (phase === "promoted") {
    const { summary, warnings, old_primary: oldPrimary } = status.promotion;
    const what = [`the old primary is ${summary}`, ...warnings].map(sentence);
    const word = oldPrimary === "writable" ? "Split brain" : "Promoted";
    return { state: warnings.length ? "bad" : "calm", word, why: what };
  }
  if (phase === "waiting" && status.not_ready) {
    return { state: "bad", word: "Passive, cannot take over", why: sentence(status.not_ready) };
  }
  if (phase === "waiting") {
    const what = `This instance takes over if the active instance fails: ${waitsFor}`;
    return { state: "calm", word: "Passive, ready to take over", why: sentence(what) };
  }
  if (!why) {
    const { primary, standby } = status.scope_keys ?? {};
    return standby === 0 && !primary
      ? { state: "busy", word: "In sync, but no keys", why: `No key of the primary is in scope: ${status.scope}.` }
      : { state: "good", word: "In sync", why: isLearner(status) ? evidence(proof) : sentence(status.source.evidence) };
  }
  if (phase === "installing" && !isLearner(status)) {
    return { state: "busy", word: "Comparing", why: sentence(waitsFor ?? why) };
  }
  if (phase === "installing") {
    // Nothing else is wrong.
    const isUnderWay = status.snapshot && !waitsFor && why === status.lag.unknown;
    const what = status.snapshot?.stage.startsWith("replaying")
      ? "The snapshot's history is being replayed. The standby can be promoted."
      : "The standby is inconsistent and cannot be promoted until the installation finishes.";
    return { state: "busy", word: "Installing a snapshot", why: isUnderWay ? what : sentence(why) };
  }
  if (phase === "joining" || phase === "contacting") {
    const word = phase === "joining" ? "Joining the primary" : "Contacting the standby";
    return { state: "busy", word, why: sentence(`not in sync: ${waitsFor}`) };
  }
  if (status.source.figures.holding) return { state: "bad", word: "Holding back deletions", why: sentence(why) };
  const isLate = !status.lag.unknown && status.lag.entries > 0 && !status.not_ready;
  return isLate
    ? { state: "busy", word: "Behind", why: sentence(why) }
    : { state: "bad", word: "Not in sync", why: sentence(why) };
}

function evidence(proof) {
  if (!proof) {
    return `According to the leader; revisions are not verified.${HINT}set --primary-endpoints, with a user that `
      + "may read the members' status";
  }
  const { index, revision, member, seconds_ago: seconds } = proof;
  return `Verified ${ago(seconds)}: at index ${digits.format(index)} member ${member} of the primary had the `
    + `standby's revision ${digits.format(revision)}.`;
}

// Label, value and a remark each.
function facts(status, writes) {
  if (status.phase === "waiting" || status.promotion) return [];
  const { lag, loss, headroom } = status;
  const shown = [
    lag.unknown ? ["Lag", "Unknown", ""] : ["Lag", lag.entries ? duration(lag.seconds) : "None", `${entries(lag.entries)} behind`],
  ];
  if (loss) shown.push(["At risk", ...lost(loss, status.phase)]);
  if (headroom) {
    const { entries: left, seconds } = headroom;
    const size = count(left, "log entry", "log entries");
    const [value, basis] = seconds === null ? [size, ""] : [`About ${duration(seconds)}`, `${size} at this write rate; `];
    shown.push(left
      ? ["Headroom", value, `${basis}a longer outage needs a snapshot`]
      : ["Headroom", "None", "resuming after a restart may need a snapshot"]);
  }
  if (writes !== null) shown.push(["Writes", `${rate(writes)}/s`, isZooKeeper(status) ? "node changes replicated" : "revisions replicated"]);
  return shown;
}

function lost(loss, phase) {
  if (phase === "installing" && loss.unknown?.startsWith("everything")) {
    return ["Everything", "until the snapshot is installed"];
  }
  if (loss.unknown) {
    const [, head, rest] = loss.unknown.match(/^(unknown|[^:]*):? ?(.*)$/s);
    return [capital(head), rest];
  }
  if (loss.entries === null) {
    return ["Unknown", loss.seconds === null ? "" : `any writes of the last ${duration(loss.seconds)}`];
  }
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
  const leader = status.members?.find((member) => member.is_leader)?.name || raft.leader;
  return [
    {
      name: isZooKeeper(status) ? "ZooKeeper" : "Primary",
      state: state(isSilent && isJoined, isSilent),
      index: committed,
      indexLabel: `committed ${unit}${isSilent && committed && !raft.primary_index ? ", last known" : ""}`,
      rows: [
        ...ofLearner(["leader", leader ?? "unknown"]),
        ["last contact", heard === null ? "never" : ago(heard)],
        ...ofLearner(["etcd version", status.primary_releases.join(", ") || "unknown"]),
      ],
    },
    {
      name: isLearner(status) ? "Learner" : "Watch",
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
      flow: flows && `${rate(flows.batches)} txn/s`,
      isStill: !flows?.batches,
      state: state(status.standby_trouble, status.phase !== "streaming"),
      index: raft.durable,
      indexLabel: `replicated ${unit}`,
      rows: [
        ["revision", known(revision.standby)],
        ["last write took", batches.written ? duration(batches.last.txn_seconds) : "none yet"],
      ],
    },
  ];
}
