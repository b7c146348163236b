// The errors that the package throws, and those by which a handler says what becomes of its job.

/** What an error says about its request: not executed and pointless to repeat, not executed, or possibly executed. */
export type Outcome = "refused" | "not_done" | "unknown";

/** A request has failed. `code` is that of the node, such as `ConditionFailed`, or `Unreachable`, `NoAnswer` or `Tls`. */
export class TrineError extends Error {
  override name = "TrineError";

  constructor(
    readonly code: string,
    readonly outcome: Outcome,
    readonly detail: string,
    readonly hint?: string,
    readonly retryAfter = 0,
  ) {
    super(`${code}: ${detail}`);
  }
}

/** A job or a lock is no longer this process's, or may not be. */
export class LostError extends Error {
  override name = "LostError";
}

/** A job, or a wait for a result or a signal, has taken too long. */
export class TimeoutError extends Error {
  override name = "TimeoutError";
}

/** A job has ended without a result. */
export class JobError extends Error {
  override name = "JobError";

  constructor(
    /** Such as `dead`, `cancelled` or `gone`; `failed` for a job that a step has called. */
    readonly state: string,
    message: string,
    readonly traceback?: string,
  ) {
    super(message);
  }
}

/** Thrown by a step that ends this run of its job, such as one that will be retried. To catch it changes nothing. */
export class SuspendedError extends Error {
  override name = "SuspendedError";
}

/** Thrown by a handler, it makes the job dead at once. */
export class UnrecoverableError extends Error {
  override name = "UnrecoverableError";
}

/** Thrown by a handler, it puts the job off without using an attempt. `hold` also stops the jobs that share its limit. */
export class Snooze extends Error {
  override name = "Snooze";

  constructor(
    readonly delay: number,
    readonly options: { hold?: boolean } = {},
  ) {
    super(`the job comes again in ${delay} ms`);
    if (!(delay >= 0 && Number.isFinite(delay))) throw new RangeError(`a snooze takes milliseconds from 0, not ${delay}`);
  }
}

export function hasCode(error: unknown, ...codes: string[]): error is TrineError {
  return error instanceof TrineError && codes.includes(error.code);
}

export function isRefusal(error: unknown): error is TrineError & { outcome: "refused" } {
  return error instanceof TrineError && error.outcome === "refused";
}

export const UPGRADE_ADVICE = "upgrade the nodes first, then run `trine cluster upgrade`";

/** The error for a node that lacks a route or a field. */
export function tooOld(sign: string): TrineError {
  const detail = `${sign}, and this package needs Trine 0.6.0, at feature level 6 or higher; ${UPGRADE_ADVICE}`;
  return new TrineError("UnknownCommand", "refused", detail, "needs_level");
}

/** Whether a request is too new for the node or its cluster. */
export function needsLevel({ code, hint }: { code: string; hint?: string }): boolean {
  return code === "UnknownCommand" || (code === "InvalidArgument" && hint === "needs_level");
}
