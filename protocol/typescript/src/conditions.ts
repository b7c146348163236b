// The conditions of a cache write, and their forms on the wire.

import { warnOnce } from "./check.js";
import { TrineError } from "./errors.js";

export interface KeyConditions {
  /**
   * Only if the key has this version, or with `null`, only if it is missing: pass `entry?.version ?? null`. `undefined` is no condition.
   *
   * A process's first write with an explicit `undefined` emits the warning `TRINE_UNDEFINED_VERSION`. So does `if_version: undefined` in
   * `trine.request`, where a missing key needs `if_exists: false`.
   */
  ifVersion?: string | null;
  /** Only if the key exists, or only if it does not. */
  ifExists?: boolean;
}

export function keyConditions(options: KeyConditions): { if_version?: string; if_exists?: boolean } {
  const { ifVersion, ifExists } = options;
  if (ifVersion === undefined) {
    if ("ifVersion" in options && ifExists === undefined) warnOfUndefinedVersion("ifVersion", "pass `entry?.version ?? null`");
    return { if_exists: ifExists };
  }
  const agree = ifVersion === null && ifExists === false;
  if (ifExists !== undefined && !agree) {
    throw new TrineError("InvalidArgument", "refused", "ifVersion and ifExists exclude each other: leave one out");
  }
  return ifVersion === null ? { if_exists: false } : { if_version: ifVersion };
}

interface RawWrite {
  if_version?: unknown;
  if_exists?: unknown;
  entries?: RawWrite[];
  steps?: { cache?: { put?: RawWrite; delete?: RawWrite } };
}

/** Warns if JSON would drop the version from a write of `trine.request`: a single one, one of a batch, or one of a transaction. */
export function checkRawConditions(request: RawWrite | undefined): void {
  const batch = Array.isArray(request?.entries) ? request.entries : [];
  const step = request?.steps?.cache;
  for (const write of [request, ...batch, step?.put, step?.delete]) {
    if (!write || !Object.hasOwn(write, "if_version")) continue;
    if (write.if_version === undefined && write.if_exists === undefined) warnOfUndefinedVersion("if_version", "send `if_exists: false`");
  }
}

function warnOfUndefinedVersion(name: string, advice: string): void {
  const what = `trine: ${name} is undefined, so this write has no condition`;
  warnOnce("TRINE_UNDEFINED_VERSION", `${what}. To cover a missing key, use cache.update, or ${advice}. For no condition, leave it out.`);
}
