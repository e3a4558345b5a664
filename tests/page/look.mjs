// Opens the page in a real browser, in each stored state, two themes and two widths: takes a picture of each, and ends with
// code 1 if axe finds an error of accessibility, or the browser reports one.
//
//   node look.mjs DIR [URL]    pictures go to DIR; URL: a running instance instead of the stored states

import { createHash } from "node:crypto";
import { mkdir, readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";

import puppeteer from "puppeteer-core";

import { history, states } from "./states.mjs";

const web = new URL("../../src/status/web/", import.meta.url);
const axe = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const widths = { wide: 1280, phone: 390 };
const themes = ["light", "dark"];

const read = (name) => readFile(new URL(name, web), "utf8");

// As src/status/web.rs puts it together.
async function assemble() {
  const scripts = ["text.js", "verdict.js", "chart.js", "commands.js", "page.js"];
  const script = `"use strict";\n${(await Promise.all(scripts.map(read))).join("")}`;
  const style = await read("page.css");
  const document = (await read("page.html")).replace("{{style}}", () => style).replace("{{script}}", () => script);
  const hash = (text) => `'sha256-${createHash("sha256").update(text).digest("base64")}'`;
  const policy = `default-src 'none'; script-src ${hash(script)}; style-src ${hash(style)}; connect-src 'self'; img-src data:`;
  return { document, policy };
}

async function serve() {
  const { document, policy } = await assemble();
  const started = Date.now();
  const server = createServer((request, response) => {
    const [, state, path] = request.url.split("/");
    const passed = (Date.now() - started) / 1000;
    if (path === "status") response.end(JSON.stringify(later(states[state], passed)));
    else if (path === "history") response.end(JSON.stringify(history(state)));
    else response.writeHead(200, { "content-type": "text/html", "content-security-policy": policy }).end(document);
  });
  await new Promise((done) => server.listen(0, "127.0.0.1", done));
  return server;
}

// Advances the counters of a stream that is replicating.
function later(status, seconds) {
  const more = status.phase === "streaming" && !status.standby_trouble ? Math.round(seconds * 131) : 0;
  const { raft, revision, batches, transport, proof } = status;
  const moved = Object.keys(raft).filter((key) => raft[key] > 1000).map((key) => [key, raft[key] + more]);
  return {
    ...status,
    unix_time: status.unix_time + seconds,
    proof: proof && { ...proof, index: proof.index + more, revision: proof.revision + more },
    raft: { ...raft, ...Object.fromEntries(moved) },
    revision: { ...revision, primary: revision.primary + more, standby: revision.standby + more },
    batches: { ...batches, written: batches.written + Math.round(more * 0.9) },
    transport: {
      ...transport,
      received_bytes: { ...transport.received_bytes, msgapp: transport.received_bytes.msgapp + more * 612 },
    },
  };
}

// Selects and reads in one call. Between two calls, a refresh can detach the node, whose text then has no line breaks.
async function textOf(page, selector) {
  const text = await page.evaluate(`document.querySelector(${JSON.stringify(selector)}).innerText`);
  return text.replace(/\s+/g, " ");
}

// An instance that has not joined has no figures, and shows a command to copy.
async function checkJoining(page) {
  const errors = [];
  const figures = await page.$$eval("#facts, #way .at, #way dl, #way .flow", (nodes) => nodes.map((node) => node.innerText).join());
  if (/\d/.test(figures)) errors.push(`joins: figures that are not known: ${figures}`);
  await page.browserContext().overridePermissions(new URL(page.url()).origin, ["clipboard-read"]);
  await page.click("#why .hint .copy");
  const copied = await page.evaluate("navigator.clipboard.readText()");
  if (copied !== states.joins.waiting_for.split("`")[1]) errors.push(`joins: the button copies "${copied}"`);
  return errors;
}

// Without a standby, the page shows each site's role and the command that leads on.
async function checkRoles(page, name) {
  const { sites, commands } = states[name];
  const facts = (await textOf(page, "#facts")).toLowerCase();
  const why = (await textOf(page, "#why")).toLowerCase();
  return [
    ...sites.map((site) => `${site.name} ${site.role}`).filter((role) => !facts.includes(role)),
    ...commands.filter((command) => !why.includes(command)),
  ].map((missing) => `${name}: the page omits "${missing}"`);
}

// The texts that each part of the page must show, by state.
const expectedTexts = {
  idle: {
    "#facts": ["0 entries behind"],
    "#way .station:first-child": ["10.0.0.1:2379", "committed index 45"],
    "#way .station:last-child": ["10.1.0.1:2379", "current up to index 45", "last written index 27"],
    "#events": ["Acquired the lock.", "Stray write (key <b>a</b>): run rm x (2 times). Hint: stop that client"],
  },
  archives: { "#facts": ["3 days back without a gap since"] },
  promoted: { "#word": ["No standby"], "#care": ["Old primary 10.0.0.1:2379", "New primary 10.1.0.1:2379"] },
};

async function checkTexts(page, name) {
  const errors = [];
  for (const [selector, texts] of Object.entries(expectedTexts[name])) {
    const shown = await textOf(page, selector);
    const missing = texts.filter((text) => !shown.includes(text));
    errors.push(...missing.map((text) => `${name}: ${selector} omits "${text}": ${shown}`));
  }
  if (await page.$("#events .copy")) errors.push(`${name}: an event offers a command that the status does not suggest`);
  return errors;
}

// One page at a time, as a browser draws only the one in front.
async function look(browser, url, name) {
  const page = await browser.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(`${name}: ${error.message}`));
  page.on("console", (message) => message.type() === "error" && errors.push(`${name}: ${message.text()}`));
  await page.goto(url);
  await page.waitForSelector("#charts svg");
  // The rates come with the second look.
  await new Promise((done) => setTimeout(done, 2500));
  await page.evaluate(axe);
  for (const theme of themes) {
    await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value: theme }]);
    for (const [width, pixels] of Object.entries(widths)) {
      await page.setViewport({ width: pixels, height: 900 });
      const path = `${directory}/${name}-${theme}-${width}.png`;
      await page.screenshot({ path, fullPage: true });
      const isTooWide = await page.evaluate("document.documentElement.scrollWidth > innerWidth");
      if (isTooWide) errors.push(`${path}: wider than the window`);
      const { violations } = await page.evaluate("axe.run()");
      for (const { id, help, nodes } of violations) {
        const where = nodes.map((node) => `${node.target} ${node.any[0]?.message ?? ""}`);
        errors.push(`${path}: ${id}: ${help}: ${where.join("; ")}`);
      }
    }
  }
  if (name === "joins") errors.push(...await checkJoining(page));
  if (name === "promoted" || name === "undecided") errors.push(...await checkRoles(page, name));
  if (name in expectedTexts) errors.push(...await checkTexts(page, name));
  await page.close();
  return errors;
}

const [directory, running] = process.argv.slice(2);
await mkdir(directory, { recursive: true });
const server = await serve();
// Chromium does not start as root with its sandbox.
const sandboxArgs = process.getuid?.() === 0 ? ["--no-sandbox"] : [];
const browser = await puppeteer.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  protocolTimeout: 60_000,
  args: [
    ...sandboxArgs, "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync",
  ],
});
const errors = [];
const base = `http://127.0.0.1:${server.address().port}`;
const pages = running ? { running } : Object.fromEntries(Object.keys(states).map((name) => [name, `${base}/${name}/`]));
for (const [name, url] of Object.entries(pages)) {
  errors.push(...await look(browser, url, name));
}
await browser.close();
server.close();
console.log(errors.length ? errors.join("\n") : `no errors; the pictures are in ${directory}`);
process.exit(errors.length ? 1 : 0);
