// A chart of one figure over the last hour.

const SVG = "http://www.w3.org/2000/svg";
const HEIGHT = 100;
const STRIP = 5;
const POINTS_MIN = 30;

function shape(name, attributes) {
  const node = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  return node;
}

// Runs of equal values, as [first, end, value].
function runs(values) {
  const found = [];
  values.forEach((value, at) => {
    const last = found.at(-1);
    if (last && last[2] === value) last[1] = at + 1;
    else found.push([at, at + 1, value]);
  });
  return found;
}

// `values`: one for each point, null where unknown. `inSync`: the same, or none to leave it out.
// `scaleMin` is the least value of the full height, so that a negligible peak looks negligible.
function chart({ title, values, inSync, show, scaleMin, history }) {
  // An instance that has just started has only a few minutes of history.
  const points = Math.min(Math.max(values.length, POINTS_MIN), history.points_max);
  const known = values.filter((value) => value !== null);
  const most = Math.max(...known, 0);
  const time = (at) => clock(history.until - (values.length - 1 - at) * history.interval_seconds);
  const peak = most > 0 ? `peak ${show(most)} at ${time(values.indexOf(most))}` : `peak ${show(0)}`;
  const summary = known.length ? peak : "no data";
  const svg = shape("svg", {
    viewBox: `0 0 ${points} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}: ${summary}`,
  });
  const left = points - values.length;
  const floor = inSync ? HEIGHT - 2 * STRIP : HEIGHT;
  const y = (value) => floor - (value / Math.max(most, scaleMin)) * (floor - 2);
  svg.append(shape("line", { class: "rule", x1: 0, x2: points, y1: floor, y2: floor }));
  for (const [from, end, isKnown] of runs(values.map((value) => value !== null))) {
    if (!isKnown) {
      svg.append(shape("rect", { class: "unknown", x: left + from, width: end - from, y: 0, height: floor }));
      continue;
    }
    const line = values.slice(from, end).flatMap((value, at) => {
      const x = left + from + at;
      return [`${x},${y(value)}`, `${x + 1},${y(value)}`];
    }).join(" L");
    svg.append(shape("path", { class: "area", d: `M${left + from},${floor} L${line} L${left + end},${floor} Z` }));
    svg.append(shape("path", { class: "line", d: `M${line}` }));
  }
  for (const [from, end, is] of runs(inSync ?? [])) {
    if (is === null) continue;
    const place = { x: left + from, width: end - from, y: HEIGHT - STRIP, height: STRIP };
    svg.append(shape("rect", { class: is ? "good" : "bad", ...place }));
  }
  const readout = element("span", { class: "quiet" }, summary);
  svg.addEventListener("pointermove", (event) => {
    const box = svg.getBoundingClientRect();
    const at = Math.floor(((event.clientX - box.left) / box.width) * points) - left;
    if (at < 0 || at >= values.length) return;
    readout.textContent = `${values[at] === null ? "unknown" : show(values[at])} at ${time(at)}`;
  });
  svg.addEventListener("pointerleave", () => { readout.textContent = summary; });
  return element("div", { class: "chart" },
    element("p", {}, element("span", {}, title), readout),
    svg,
    element("p", { class: "axis" }, element("span", {}, ago(points * history.interval_seconds)), ...syncSummary(inSync ?? [], time, history), element("span", {}, "now")));
}

// A percentage is shown only for a full hour: over a few minutes, the start would dominate it.
function syncSummary(inSync, time, history) {
  const known = inSync.filter((is) => is !== null);
  if (!known.length) return [];
  const [from, , isInSync] = runs(inSync).findLast(([, , is]) => is !== null);
  const state = isInSync ? "in sync" : "not in sync";
  if (known.every((is) => is === isInSync)) return [element("span", {}, `${state} throughout`)];
  const percent = Math.min((known.filter(Boolean).length / known.length) * 100, 99.9).toFixed(1);
  const share = known.length === history.points_max ? ` (in sync ${percent}% of the hour)` : "";
  return [element("span", {}, `${state} since ${time(from - 1)}${share}`)];
}
