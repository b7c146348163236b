// The conditions of writes and sends, and their forms on the wire.
//
// JSON drops a member that is `undefined`, so a condition whose value is missing by mistake would vanish, and the write would succeed
// without it. Only an option that is left out means no condition.

import { inspect } from "node:util";
import { TrineError } from "./errors.js";

export interface KeyConditions {
  /** Only if the key has this version. With `undefined` or `null`, only if it is missing, so you can pass `entry?.version`. */
  ifVersion?: string | null;
  /** Only if the key exists, or only if it does not. */
  ifExists?: boolean;
}

/** The options that guard a write, or keep a job from being stored twice. */
const SAFEGUARDS = ["ifToken", "ifDelivery", "unique", "dedupId"];
/** The same in a request of the REST API. */
const RAW_SAFEGUARD = /^(if_.+|unique|dedup_id|token|through_token|receipt|fence|fill|release|ends_with)$/;
/** The members of a request that hold the program's own names. */
const RAW_DATA = ["json", "headers"];

function missingValue(name: string, value: unknown): TrineError {
  return new TrineError("InvalidArgument", "refused", `${name} is ${inspect(value)}: give it a value, or leave it out to do without it`);
}

export function checkSafeguards(options: object): void {
  const given = options as Record<string, unknown>;
  for (const name of SAFEGUARDS) {
    if (name in given && !given[name]) throw missingValue(name, given[name]);
  }
  const { unique } = given;
  if (typeof unique === "object" && !(unique as { key?: string }).key) throw missingValue("unique", unique);
}

export function keyConditions(options: KeyConditions): { if_version?: string; if_exists?: boolean } {
  const { ifVersion, ifExists } = options;
  if (!("ifVersion" in options)) {
    if ("ifExists" in options && ifExists === undefined) throw missingValue("ifExists", ifExists);
    return { if_exists: ifExists };
  }
  const mustBeMissing = ifVersion === undefined || ifVersion === null;
  const agree = mustBeMissing && ifExists === false;
  if (ifExists !== undefined && !agree) {
    throw new TrineError("InvalidArgument", "refused", "ifVersion and ifExists exclude each other: leave one out");
  }
  return mustBeMissing ? { if_exists: false } : { if_version: ifVersion };
}

/** Refuses a request of `trine.request` from which JSON would drop a condition, also inside a batch or a transaction. */
export function checkRawConditions(request: unknown): void {
  if (typeof request !== "object" || request === null) return;
  const members = request as Record<string, unknown>;
  const hasKeyCondition = (members.if_version ?? members.if_exists) !== undefined;
  for (const [name, value] of Object.entries(members)) {
    if (value !== undefined) {
      if (!RAW_DATA.includes(name)) checkRawConditions(value);
      continue;
    }
    // A key has one of its two conditions, so the other may be undefined.
    const isCovered = hasKeyCondition && (name === "if_version" || name === "if_exists");
    if (isCovered || !RAW_SAFEGUARD.test(name)) continue;
    if (name !== "if_version") throw missingValue(name, value);
    const advice = "give a version, send `if_exists: false` for a missing key, or leave it out for no condition";
    throw new TrineError("InvalidArgument", "refused", `if_version is undefined: ${advice}`);
  }
}
