import { readdirSync, readFileSync } from "node:fs";

import js from "@eslint/js";
import globals from "globals";

// The scripts of the status page are served as one, so each sees the others' top-level names.
const web = new URL("../../src/status/web/", import.meta.url);
const shared = readdirSync(web)
  .filter((file) => file.endsWith(".js"))
  .map((file) => readFileSync(new URL(file, web), "utf8"))
  .flatMap((text) => [...text.matchAll(/^(?:const|let|class|(?:async )?function) (\w+)/gm)])
  .map(([, name]) => [name, "writable"]);

export default [
  js.configs.recommended,
  {
    files: ["src/status/web/*.js"],
    languageOptions: {
      sourceType: "script",
      globals: { ...globals.browser, ...Object.fromEntries(shared) },
    },
    rules: {
      "no-redeclare": ["error", { builtinGlobals: false }],
      "no-unused-vars": ["error", { vars: "local" }],
    },
  },
  {
    // Some of their functions are sent to the browser.
    files: ["tests/**/*.mjs"],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
