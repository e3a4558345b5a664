// Numbers, sizes and times in readable form.

const digits = new Intl.NumberFormat("en");

// An index or a revision, which is 0 until it is known.
function known(n) {
  return n > 0 ? digits.format(n) : "unknown";
}

function count(n, singular, plural = `${singular}s`) {
  return `${digits.format(n)} ${n === 1 ? singular : plural}`;
}

function entries(n) {
  return count(n, "entry", "entries");
}

function bytes(n) {
  let unit = "B";
  for (const next of ["KiB", "MiB", "GiB", "TiB"]) {
    if (n < 1024) break;
    [n, unit] = [n / 1024, next];
  }
  return `${n < 10 && unit !== "B" ? n.toFixed(1) : digits.format(Math.round(n))} ${unit}`;
}

function rate(n) {
  return n > 0 && n < 10 ? n.toFixed(1) : digits.format(Math.round(n));
}

function duration(seconds) {
  if (seconds > 0 && seconds < 0.0005) return "under 1 ms";
  if (seconds < 0.0995) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (seconds < 100) return `${Math.round(seconds)} s`;
  const minutes = seconds / 60;
  if (minutes < 60) return `${Math.round(minutes)} min`;
  const hours = minutes / 60;
  return hours < 48 ? `${Math.round(hours)} h` : `${digits.format(Math.round(hours / 24))} days`;
}

function ago(seconds) {
  return `${duration(seconds)} ago`;
}

// Separates the cause in a message from each next step.
const HINT = "; hint: ";

// Formats the cause of a message as a sentence, and keeps its hints.
function sentence(text) {
  const [cause, ...hints] = text.split(HINT);
  const end = /[.!?]$/.test(cause) ? "" : ".";
  // The names of programs and URLs keep their case.
  const start = /^(etcd|https?:)/.test(cause) ? cause : cause.charAt(0).toUpperCase() + cause.slice(1);
  return [start + end, ...hints].join(HINT);
}

// Appends text to the cause of a message, before its hints.
function withDetail(text, detail) {
  const [cause, ...hints] = text.split(HINT);
  return [cause + detail, ...hints].join(HINT);
}

// All times are in UTC, like those in the messages and in the log.
function clock(unixSeconds, withSeconds) {
  const second = withSeconds ? "2-digit" : undefined;
  const parts = { hour: "2-digit", minute: "2-digit", second, hourCycle: "h23", timeZone: "UTC" };
  return `${new Date(unixSeconds * 1000).toLocaleTimeString("en", parts)} UTC`;
}

function day(unixSeconds, year) {
  const parts = { day: "numeric", month: "short", year, timeZone: "UTC" };
  return new Date(unixSeconds * 1000).toLocaleDateString("en-GB", parts);
}
