// `npm run lint`: runs ESLint on the repository's JavaScript, and TypeScript on what is not a test.
// It also checks the dashboard's format with Prettier. `npm run format` corrects that.

import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import js from "@eslint/js";
import { ESLint } from "eslint";
import globals from "globals";
import * as prettier from "prettier";
import ts from "typescript";

const PAGE = "crates/hstore-api/page/";
const BROWSER = [PAGE, "crates/hstore-demo/"];

/** These have no type annotations and are not checked. Do not extend the list. */
const EXCLUDED = new Set([
  ..."charts cluster diff dom nodes picture text tree".split(" ").map((name) => `${PAGE}${name}.js`),
  "crates/hstore-demo/src/front/demo.js",
  "testing/interop/clients/node/etcd3_client.js",
  "testing/interop/clients/page/check.mjs",
  "testing/interop/clients/page/load.mjs",
]);

/** These files of the dashboard keep their own layout, as those above do. Do not extend the list. */
const UNFORMATTED = new Set("backups doctor events history lease leases list locks ranges search users".split(" ").map((name) => `${PAGE}${name}.js`));

const modules = path.join(import.meta.dirname, "node_modules");
const cwd = path.join(import.meta.dirname, "../../../..");
process.chdir(cwd);
const listed = execFileSync("git", ["ls-files", "-zco", "--exclude-standard", "*.js", "*.mjs", "*.cjs"], { encoding: "utf8" });
const files = listed.split("\0").filter((file) => existsSync(file) && !EXCLUDED.has(file));

const misformatted = [];
for (const file of files.filter((file) => file.startsWith(PAGE) && !UNFORMATTED.has(file))) {
  const text = readFileSync(file, "utf8");
  const formatted = await prettier.format(text, { filepath: file, printWidth: 120 });
  if (formatted === text) continue;
  if (process.argv.includes("--write")) writeFileSync(file, formatted);
  else misformatted.push(`${file}: not formatted; run \`npm run format\` in ${path.relative(cwd, import.meta.dirname)}\n`);
}
process.stdout.write(misformatted.join(""));

const inBrowser = BROWSER.map((dir) => `${dir}**`);
const eslint = new ESLint({
  cwd,
  overrideConfigFile: true,
  overrideConfig: [
    js.configs.recommended,
    { files: [...inBrowser, "testing/interop/clients/page/**"], languageOptions: { globals: globals.browser } },
    { ignores: inBrowser, languageOptions: { globals: globals.node } },
  ],
});
const results = await eslint.lintFiles(files);
process.stdout.write(await (await eslint.loadFormatter()).format(results));

const sources = files.filter((file) => !file.startsWith("testing/"));
const { options, errors } = ts.convertCompilerOptionsFromJson({
  strict: true, allowJs: true, checkJs: true, noEmit: true, target: "es2023", module: "preserve", moduleDetection: "force",
  typeRoots: [`${modules}/@types`], types: ["node"],
}, cwd);
const program = ts.createProgram(sources, options);
const diagnostics = [...errors, ...sources.flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file)))];
process.stdout.write(ts.formatDiagnostics(diagnostics, ts.createCompilerHost(options)));

const problems = results.flatMap((result) => result.messages).length + diagnostics.length + misformatted.length;
console.log(`lint: ${files.length} files, ${sources.length} with types, ${problems} problems`);
process.exitCode = problems ? 1 : 0;
