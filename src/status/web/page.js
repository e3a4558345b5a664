// Polls the instance and renders its status.

const POLL_EVERY = 2000;
const RATES_OVER = 10;
const EVENTS_SHOWN = 10;
const samples = [];
let respondedAt = null;

const at = (id) => document.getElementById(id);

function element(name, attributes, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== null) node.setAttribute(key, value);
  }
  node.append(...children);
  return node;
}

// Replaces only the nodes that differ, so that a selection survives a refresh.
function fill(parent, children) {
  children.forEach((child, place) => {
    const old = parent.childNodes[place];
    if (!old) parent.append(child);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

// Rates per second, from the samples of the last seconds.
function flows(status) {
  const { raft, batches, revision, transport } = status;
  const received = Object.values(transport.received_bytes).reduce((sum, some) => sum + some, 0);
  const sample = {
    at: status.unix_time, bytes: received, entries: raft.applied, batches: batches.written, writes: revision.primary,
  };
  const last = samples.at(-1);
  if (last && (sample.entries < last.entries || sample.bytes < last.bytes)) samples.length = 0;
  // The first figures are a jump from nothing, and no rate.
  if (!raft.applied) return null;
  samples.push(sample);
  while (sample.at - samples[0].at > RATES_OVER) samples.shift();
  const first = samples[0];
  const seconds = sample.at - first.at;
  if (seconds < 1) return null;
  const per = (key) => Math.max(sample[key] - first[key], 0) / seconds;
  return { bytes: per("bytes"), entries: per("entries"), batches: per("batches"), writes: per("writes") };
}

function showDataFlow(status, rates) {
  // Only the active instance of a standby has figures.
  const isActive = status.phase !== "waiting" && !status.promotion && hasStandby(status);
  for (const section of document.querySelectorAll(".if-active")) section.hidden = !isActive;
  const shown = stations(status, rates).flatMap(({ name, address, flow, isStill, state, index, indexLabel, rows }) => {
    const values = rows.flatMap(([what, value]) => [element("dt", {}, what), element("dd", {}, value)]);
    const station = element("li", { class: "station", "data-state": state },
      element("h3", {}, name, element("small", {}, address ?? "")),
      element("span", { class: "at" }, element("small", {}, indexLabel), known(index)),
      element("dl", {}, ...values));
    if (flow === undefined) return [station];
    const arrow = element("li", { class: isStill ? "flow is-still" : "flow", "data-state": state }, flow ?? "");
    return [arrow, station];
  });
  fill(at("way"), shown);
}

function showProgress({ phase, snapshot }) {
  const isShown = phase === "installing" && snapshot;
  at("progress").hidden = !isShown;
  if (!isShown) return;
  const bar = at("bar");
  if (snapshot.keys) bar.value = snapshot.keys_compared / snapshot.keys;
  else bar.removeAttribute("value");
  const done = snapshot.keys
    ? `${digits.format(snapshot.keys_compared)} of ${count(snapshot.keys, "key")} compared`
    : `${bytes(snapshot.received_bytes)} received, ${bytes(snapshot.received_bytes_per_second)}/s`;
  const left = snapshot.seconds_left === null ? "" : `, about ${duration(snapshot.seconds_left)} left`;
  setText(at("left"), done + left);
}

function showEvents(events) {
  const rows = events.map(({ time, level, sentence: worded, times }) => {
    const text = sentence(times > 1 ? withDetail(worded, ` (${digits.format(times)} times)`) : worded);
    const seconds = Date.parse(time) / 1000;
    const isToday = Date.now() / 1000 - seconds < 86400;
    const word = { warn: "Warning: ", error: "Error: " }[level];
    const state = { warn: "busy", error: "bad" }[level];
    const words = word ? [element("strong", {}, word), ...message(text)] : message(text);
    return element("li", {},
      element("time", { datetime: time, title: time }, isToday ? clock(seconds, true) : day(seconds)),
      element("span", { "data-state": state }, ...words));
  });
  const none = [element("li", {}, element("span", {}, ""), element("span", { class: "quiet" }, "None yet"))];
  fill(at("events"), rows.length ? rows.slice(0, EVENTS_SHOWN) : none);
  const earlier = rows.slice(EVENTS_SHOWN);
  at("earlier").hidden = !earlier.length;
  setText(at("earlier").querySelector("summary"), `${digits.format(earlier.length)} earlier`);
  fill(at("earlier").querySelector("ol"), earlier);
}

// Label, text and a state if it needs attention.
function details(status) {
  const { check, revision, standby_users: users, members = [] } = status;
  const rows = status.source.rows.map(({ label, text, is_warning: isWarning }) => (
    [capital(label), text, isWarning ? "busy" : null]));
  if (status.is_voter) {
    rows.push(["The learner was promoted to a voter", "Remove it from the primary, and add it again as a learner", "bad"]);
  }
  if (status.archive) {
    const { url, summary, problem } = status.archive;
    rows.push(["Archive", `${url}: ${summary}`, problem ? "busy" : null]);
  }
  if (check) {
    const found = check.differed ? `${digits.format(check.differed)} changed by other clients` : "no difference";
    const left = check.left ? `, ${digits.format(check.left)} not repaired` : check.differed ? ", all repaired" : "";
    const text = `${ago(check.seconds_ago)}: ${count(check.keys, "key")}, ${found}${left}`;
    rows.push(["Check", text, check.left ? "bad" : check.differed ? "busy" : null]);
  }
  const { primary, standby } = status.scope_keys ?? {};
  const isEmptyScope = standby === 0 && !primary;
  if (status.phase === "streaming" && !isEmptyScope && !isZooKeeper(status) && hasStandby(status)) {
    const owed = revision.primary - revision.standby;
    const later = owed > 0 ? ` (${count(owed, "padding revision")} still to write)` : "";
    const last = revision.merged?.[1];
    const merged = last >= revision.primary_compact
      ? `aligned: a move cancels watches that have not passed the merged revision ${last}; no action is needed`
      : "aligned: watches survive a move; keys of merged revisions get a new revision";
    const aligned = revision.merged ? merged : `aligned${later}: a switchover keeps watches and locks`;
    const own = revision.is_too_far_below
      ? "not aligned, and far below the primary's: a move refuses until ALL CLIENTS ARE STOPPED"
      : "not aligned: after a move, clients must re-list and watch again";
    rows.push(["Revisions", revision.is_aligned ? aligned : own]);
  }
  if (status.headroom) rows.push(["Headroom", describeHeadroom(status.headroom)]);
  if (status.ordered_writes) {
    const { fallback } = status.ordered_writes;
    const text = fallback ? `fell back to the client API: ${fallback}` : "through the standby's peer port";
    rows.push(["Ordered writes", text, fallback ? "busy" : null]);
  }
  for (const { link, expires, alarm, is_verified: isVerified } of status.certificates) {
    const until = expires ? `certificates valid until ${day(expires, "numeric")}` : "encrypted";
    const doubt = isVerified || link === "status" ? null : "certificate verification is disabled";
    rows.push([`TLS, ${link}`, alarm ?? doubt ?? until, alarm || doubt ? "busy" : null]);
  }
  if (users) {
    const missing = users.not_carried.map(({ user, why }) => `${user}: ${why}`);
    const text = `${count(users.users, "user")}, ${count(users.roles, "role")}, auth `
      + (users.auth_enabled ? "enabled" : users.enable_pending ?? "disabled");
    rows.push(["Users of the standby", text, users.enable_pending ? "busy" : null]);
    rows.push(...missing.map((text) => ["User that cannot log in to the standby", text, "busy"]));
    const kept = users.ownership_warnings ?? [];
    rows.push(...kept.map((text) => ["Users that are not replicated", text, "busy"]));
  }
  const learner = members.find((member) => member.is_us);
  if (learner?.peer_urls.length > 1) rows.push(["Instances", learner.peer_urls.join(", ")]);
  const counts = standby === null || standby === undefined ? "" : `: ${digits.format(standby)}`;
  rows.push(["Keys in scope", `${status.scope || "all"}${counts}`, isEmptyScope ? "busy" : null]);
  const named = (id, host) => (id && host ? `${id} (${host})` : id ?? host ?? "unknown");
  const isMoved = status.phase === "promoted";
  rows.push([isMoved ? "Old primary" : "Primary", isZooKeeper(status) ? "ZooKeeper" : named(status.primary_cluster_id, status.primary_host)]);
  rows.push([isMoved ? "New primary" : "Standby", hasStandby(status) ? named(status.standby_cluster_id, status.standby_host) : "none"]);
  if (status.member_id) rows.push(["Learner", status.member_id]);
  return rows;
}

function show(status) {
  const { state, word, why } = verdict(status);
  const rates = flows(status);
  suggest(status.commands);
  document.title = `${word} \u2013 ${status.stream} \u2013 etcd-syncer`;
  at("page").setAttribute("aria-busy", "false");
  at("verdict").dataset.state = state;
  setText(at("stream"), `Stream ${status.stream}`);
  setText(at("process"), `etcd-syncer ${status.version}, up ${duration(status.uptime_seconds)}`);
  setText(at("word"), word);
  fill(at("why"), why.map((text) => element("p", {}, ...message(text))));
  showProgress(status);
  fill(at("facts"), facts(status, rates && rates.writes).map(([label, value, remark]) => element("div", {},
    element("dt", {}, label), element("dd", {}, value, element("small", {}, ...message(remark))))));
  showDataFlow(status, rates);
  showEvents(status.events ?? []);
  fill(at("care"), details(status).map(([label, text, needs]) => element("div", {},
    element("dt", {}, label), element("dd", { "data-state": needs }, ...message(text)))));
}

function showHistory(history) {
  const lag = { title: "Lag", values: history.lag_seconds, inSync: history.in_sync, show: duration, scaleMin: 1, history };
  const writes = {
    title: "Writes that reached the standby", values: history.writes_per_second, show: (n) => `${rate(n)}/s`, scaleMin: 1, history,
  };
  at("charts").replaceChildren(chart(lag), chart(writes));
}

async function fetchJson(path) {
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(5000) })
    .catch(() => { throw new Error("no connection"); });
  if (!response.ok) throw new Error(`HTTP status ${response.status}`);
  return response.json();
}

// Marks the figures as outdated while the instance does not respond.
function showStale(why) {
  document.body.classList.toggle("is-stale", why !== null);
  at("stale").hidden = why === null;
  if (why === null) return;
  document.title = "No response \u2013 etcd-syncer";
  setText(at("stale"), respondedAt
    ? `etcd-syncer has not responded since ${clock(respondedAt / 1000, true)}: ${why}. The figures below are from that time.`
    : `etcd-syncer does not respond: ${why}.`);
}

async function follow() {
  let drawn = null;
  for (;;) {
    try {
      show(await fetchJson("status"));
      respondedAt = Date.now();
      showStale(null);
      const history = await fetchJson("history");
      if (history.until !== drawn) showHistory(history);
      drawn = history.until;
    } catch (error) {
      showStale(error.message);
    }
    await new Promise((done) => setTimeout(done, POLL_EVERY));
  }
}

follow();
