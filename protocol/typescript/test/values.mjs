// The JSON of values: what stays exact, and what is refused.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { internalPath } from "./setup.mjs";

const { parse, stringify } = createRequire(import.meta.url)(internalPath("json.js"));
const LONG = "12345678901234567890";
const NUMBERS = [0, 0.5, 2 ** 53 - 1, 2 ** 53, -1e20, 1e300, 0.1234567890123456, 1_800_000_000_000_000, 2n ** 53n, -(10n ** 30n)];
const LEAVES = [...NUMBERS, null, true, "", LONG, `: ${LONG},`, `[-${LONG}]`, `\\", ${LONG}}`, "\\", "\ud83d"];

function randomValue(pick, depth) {
  const shape = depth === 0 ? "leaf" : pick(["leaf", "list", "object"]);
  if (shape === "leaf") return pick(LEAVES);
  const items = Array.from({ length: pick([0, 1, 3]) }, () => randomValue(pick, depth - 1));
  return shape === "list" ? items : Object.fromEntries(items.map((item) => [pick(["a", "__proto__", "constructor", ` ${LONG},`]), item]));
}

describe("JSON", () => {
  test("brings any value back, and leaves the original as it was", () => {
    let seed = 1;
    const pick = (list) => list[(seed = (seed * 48_271) % 2_147_483_647) % list.length];
    for (let round = 0; round < 2_000; round++) {
      const value = randomValue(pick, 4);
      const before = structuredClone(value);
      assert.deepEqual(parse(stringify(value)), before);
      assert.deepEqual(value, before);
    }
  });

  test("reads long numbers in any spacing, and refuses invalid text around them", () => {
    assert.deepEqual(parse(` [ ${LONG} ,\n-${LONG}\n, ${LONG}.5, 0.${LONG}, 1e-${LONG} ] `), [
      BigInt(LONG),
      -BigInt(LONG),
      Number(LONG),
      Number(`0.${LONG}`),
      0,
    ]);
    for (const text of [`{"a": 1, ${LONG}: 1}`, `[0${LONG}]`, `[${LONG}`, `["a, ${LONG}]`, `[--${LONG}]`])
      assert.throws(() => parse(text), SyntaxError);
  });

  test("is that of JSON.stringify for `toJSON`, inherited members and what has no form", () => {
    const named = { toJSON: (name) => `${typeof name} ${name}` };
    const twice = { toJSON: () => ({ n: 1, toJSON: assert.fail }) };
    const heir = Object.create({ inherited: Number.NaN }, { own: { value: new Date(0), enumerable: true } });
    const map = Object.assign(new Map(), { toJSON: () => "map" });
    const lacking = { none: undefined, call() {}, symbol: Symbol(), boxed: Object("text") };
    const value = { named, list: [named, twice, heir, map, undefined, () => {}, lacking, lacking], bare: Object.create(null) };
    assert.equal(stringify(value), JSON.stringify(value));
  });

  test("names what it refuses, at any depth", () => {
    const cycle = { list: [] };
    cycle.list.push(cycle);
    assert.throws(() => stringify(cycle), { name: "TypeError", message: /circular/ });
    const refused = [Number.NaN, -Infinity, new Set(), new Map(), Promise.resolve(), new ArrayBuffer(1), Buffer.of(1), new Int8Array(1)];
    for (const bad of refused) {
      for (const inner of [bad, { toJSON: () => ({ inner: bad }) }]) {
        assert.throws(() => stringify([{ inner }]), { name: "TypeError", message: /^'inner' is .*which JSON does not have/ });
      }
    }
  });
});
