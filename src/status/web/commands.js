// Renders messages: hints on their own lines, and commands with a button that copies them.

/**
 * The commands that etcd-syncer suggests now. Other text may come from a key or a name, and is never offered.
 * @type {Set<string>}
 */
const suggested = new Set();

/** @param {string[]} commands The field `commands` of the status. */
function suggest(commands) {
  suggested.clear();
  commands.forEach((command) => suggested.add(command));
}

/**
 * @param {string} text A message. Each hint gets its own line.
 * @returns {Node[]}
 */
function message(text) {
  const [cause, ...hints] = text.split(HINT);
  const line = (hint) => element("span", { class: "hint" }, element("b", {}, "Hint: "), ...withCommands(hint));
  return [...withCommands(cause), ...hints.map(line)];
}

/**
 * @param {string} text Text with code between backticks.
 * @returns {Node[]}
 */
function withCommands(text) {
  return text.split("`").flatMap((part, place) => {
    if (place % 2 === 0) return [new Text(part)];
    const code = element("code", {}, part);
    if (!suggested.has(part)) return [code];
    const button = element("button", { type: "button", class: "copy", "aria-label": `Copy ${part}` }, "Copy");
    button.addEventListener("click", () => copy(button));
    return [code, button];
  });
}

/**
 * The Clipboard API needs HTTPS or localhost, which most status addresses are not.
 * @param {HTMLElement} button The one after the command.
 */
function copy(button) {
  getSelection().selectAllChildren(button.previousSibling);
  button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
}
