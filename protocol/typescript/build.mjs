// Compiles the package with the `tsc` of the path: `node build.mjs [FOLDER]`, by default into `dist`.
//
// Node.js loads the CommonJS form for `import` too, so that a program has each class once. Bundlers take the ES modules.

import { execSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

const here = fileURLToPath(new URL(".", import.meta.url));
const dist = resolve(process.argv[2] ?? join(here, "dist"));
const cjs = join(dist, "cjs");
const esm = join(dist, "esm");

function compile(folder, type, flags) {
  rmSync(folder, { recursive: true, force: true });
  execSync(`tsc --outDir "${folder}" ${flags}`, { cwd: here, stdio: "inherit" });
  writeFileSync(join(folder, "package.json"), JSON.stringify({ type, sideEffects: false }));
}

/** Joins a compiled module and all that it requires into one script. */
function script(entry) {
  const modules = new Map();
  const add = (name) => {
    if (modules.has(name)) return;
    const code = readFileSync(join(cjs, name), "utf8");
    modules.set(name, code);
    for (const [, required] of code.matchAll(/require\("(\.\/.+?)"\)/g)) add(required);
  };
  add(entry);
  const table = [...modules].map(([name, code]) => `"${name}": (exports, require) => {\n${code}}`);
  return `const modules = {${table}}, loaded = {};
function load(name) {
  if (!modules[name]) return require(name);
  if (!loaded[name]) modules[name](loaded[name] = {}, load);
  return loaded[name];
}
load("${entry}");`;
}

compile(cjs, "commonjs", "--declaration");
compile(esm, "module", "--module es2022 --moduleResolution bundler --noCheck");
const source = JSON.stringify(script("./thread.js"));
writeFileSync(join(cjs, "thread-source.js"), `exports.source = ${source};\n`);
writeFileSync(join(esm, "thread-source.js"), `export const source = ${source};\n`);
