// Keeps jobs apart that may have crashed a worker, so that the next crash shows which of them is to blame.
//
// A node does that within each queue or partition. This file adds what a node cannot see: the other queues and partitions of the process,
// and the limits of its tasks. It protects the jobs in their last attempt, which one more crash would make dead:
//
// 1. A round begins when the process admits a suspect. The suspect waits for the running last attempts to end.
// 2. During the round, a last attempt that arrives is held back: it is declined, which uses no attempt.
//    Its slot then rests, but not for the whole round, or the jobs behind it would wait too.
// 3. After the round comes a turn for the jobs that were held back, during which the next suspects wait.
//
// protocol/conformance/README.md has the exact rules, which are the same in Go and Rust.
//
// A job is a *suspect* if its last two deliveries have timed out, or the last one has and only one attempt is left. Its node *clears* it
// once it has run for long enough.

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import type { Nodes } from "./http.js";
import { DECLINE_MS } from "./messages.js";
import { processClock as clock, sleep } from "./timers.js";
import type { QueueReceipt } from "./wire.js";

/** Lets the declines of a job's neighbours reach the cluster before that job can crash the process. */
const PAUSE_MS = 250;
/** A cluster that does not answer must not hold up a job for long. */
const ASK_MS = 5_000;
/** During a round, the slots of declined last attempts stay empty for so long. */
const SLOT_REST_MS = 10_000;
/** Then they decline one job after another for so long, to reach the jobs behind those, and rest again. */
const SLOT_PASS_MS = 2_000;
/** Bounds the time that last attempts get in return for their wait. */
const TURN_MS_MAX = 30_000;
/** What a turn allows for the delivery of a job that has returned. */
const FETCH_MS = 1_000;
/** How often a job that waits looks again. Such waits follow only a crash, so polling will do. */
const CHECK_MS = 50;
/** Bounds a suspect's wait for the last attempts, one of which may run for hours. */
const LAST_ATTEMPTS_WAIT_MS = 30_000;
/** How often a running suspect asks whether its node has cleared it. */
const ASK_INTERVAL_MS = 5_000;

/** Containers can share both a host name and a process id, so the name has a random part. */
const random = randomBytes(4).toString("hex");

export function consumerName(): string {
  return `${hostname().slice(0, 40)}-${process.pid}-${random}`;
}

/** A delivery that is about to start. */
export interface Candidate extends QueueReceipt {
  attempt: number;
  beganAsLastAttempt: boolean;
}

/** A job whose previous delivery has timed out. */
interface TimedOutJob {
  /** Its queue or partition. */
  source: string;
  isLast: boolean;
  /** Ends when the node clears the job. */
  isSuspect: boolean;
  hasRunAsSuspect?: boolean;
}

/** Lasts for as long as the process has admitted any suspect. */
interface Round {
  suspects: number;
  /** Whether one of them has ended its wait for the last attempts. */
  hasWaited?: boolean;
  /** When the round first held back a last attempt. */
  heldBackSince?: number;
  /** When a suspect has last entered or started, because a crash is likeliest soon after that. */
  restsBegin: number;
}

/** What follows the decline of a job that has to wait for a suspect. */
export interface HeldBack {
  /** Timed-out last attempts get no turn after a conflict: they run one by one anyway, and the process would stand idle between them. */
  getsTurn: boolean | Promise<boolean>;
  /** The slot stays taken meanwhile. A free one would fetch and decline a whole backlog again and again. */
  restsDuring?: Round;
}

/** The timed-out jobs that run, or are about to. */
const admitted = new Map<Candidate, TimedOutJob>();
/**
 * The jobs in their last attempt, except those in `admitted`. Each stays until the node has its report, even if that is a decline, because
 * a crash before then would still kill it.
 */
export const lastAttempts = new Set<Candidate>();
/** Those of them beside which no suspect starts. */
export const startedInTurn = new Set<Candidate>();
/** Doubles with each wait that ends in a decline, or a stream of long jobs would starve the suspects. */
let longerWaitMs = 0;
let round: Round | undefined;
/** Until then, the next suspects wait for the jobs that were held back. */
let turnEnd = -Infinity;
/** Makes it likely that the crashes came from outside. */
let hasSurvivedSuspect = false;
/** Tells the background threads whether there is a round: 1 or 0. */
export const suspectFlag: Int32Array = new Int32Array(new SharedArrayBuffer(4));

/** Admits a job that needs no question to a node, as most do. After `false`, call `admit`. */
export function admitAtOnce(job: Candidate): boolean {
  // This comes before any request. Otherwise a suspect could find no last attempt meanwhile, start, and crash the process under this job.
  if (job.beganAsLastAttempt) lastAttempts.add(job);
  const mayHaveTimedOut = job.attempt > 1;
  if (mayHaveTimedOut) return false;
  return !job.beganAsLastAttempt || admitLastAttempt(job);
}

function admitLastAttempt(job: Candidate): boolean {
  if (round) return false;
  if (clock.now() < turnEnd + FETCH_MS) startedInTurn.add(job);
  return true;
}

/** Resolves to nothing when a job may start. The signal ends the wait, and the job must then not start. */
export async function admit(nodes: Nodes, candidate: Candidate, signal: AbortSignal): Promise<HeldBack | undefined> {
  const job = await askIfTimedOut(nodes, candidate);
  if (job) return admitTimedOut(nodes, candidate, job, signal);
  if (signal.aborted || !candidate.beganAsLastAttempt || admitLastAttempt(candidate)) return undefined;
  if (round) round.heldBackSince ??= clock.now();
  return { getsTurn: true, restsDuring: round };
}

/** Takes the place of `admit` for a last attempt that the background thread has declined, which asks no question. */
export function noteDeclined(nodes: Nodes, candidate: Candidate): HeldBack {
  lastAttempts.add(candidate);
  const getsTurn = askIfTimedOut(nodes, candidate).then((job) => {
    if (!job && round) round.heldBackSince ??= clock.now();
    return !job;
  });
  return { getsTurn, restsDuring: round };
}

async function admitTimedOut(nodes: Nodes, candidate: Candidate, job: TimedOutJob, signal: AbortSignal): Promise<HeldBack | undefined> {
  const arrived = clock.now();
  while (!signal.aborted && !hasConflict(job) && job.isSuspect && mustWaitForHeldBack(job)) await sleep(CHECK_MS, { clock });
  if (signal.aborted) return undefined;
  // Nothing is awaited between the check and the entry, so of two conflicting jobs that arrive together, exactly one passes.
  if (hasConflict(job)) return { getsTurn: !job.isLast };
  const ownRound = enter(candidate, job);
  await sleep(PAUSE_MS, { clock });
  if (!ownRound) return undefined;

  const limitMs = Math.max(LAST_ATTEMPTS_WAIT_MS, longerWaitMs);
  const deadline = clock.now() + limitMs;
  while (!signal.aborted && lastAttempts.size > 0 && clock.now() < deadline) await sleep(CHECK_MS, { clock });
  if (signal.aborted) return undefined;
  ownRound.hasWaited = true;
  if (startedInTurn.size > 0) {
    // A job that has waited for its turn is still running, so the suspect must not start.
    longerWaitMs = 2 * limitMs;
    return { getsTurn: true };
  }
  // Any last attempts that still run are forgotten, or one long job would hold up every later suspect too.
  lastAttempts.clear();
  longerWaitMs = 0;
  ownRound.restsBegin = clock.now();
  job.hasRunAsSuspect = true;
  void watchSuspect(nodes, candidate, job, clock.now() - arrived);
  return undefined;
}

/** Takes a job out of its round once the node has cleared it, or one that hangs would never end the round. */
async function watchSuspect(nodes: Nodes, candidate: Candidate, job: TimedOutJob, waitedMs: number): Promise<void> {
  do {
    await sleep(ASK_INTERVAL_MS, { ref: false, clock });
    if (!job.isSuspect) return;
  } while ((await askSuspicion(nodes, candidate)) !== "none");
  // The node clears a job that has run for long enough, but has counted the wait before its start too.
  await sleep(waitedMs, { ref: false, clock });
  leaveRound(job);
}

/**
 * Takes a job out before its report is sent. The report lets the node deliver the next suspect, which may arrive before the answer does, and
 * would be declined for a conflict with a job that has ended.
 */
export function beginReport(candidate: Candidate): void {
  const job = admitted.get(candidate);
  if (!job) return;
  leaveRound(job);
  admitted.delete(candidate);
  if (job.hasRunAsSuspect) hasSurvivedSuspect = true;
  if (job.isLast) lastAttempts.add(candidate);
}

export function endReport(candidate: Candidate): void {
  lastAttempts.delete(candidate);
  startedInTurn.delete(candidate);
}

/** Makes the next suspects wait for a declined job. */
export async function expectBack({ getsTurn }: HeldBack, delayMs = DECLINE_MS): Promise<void> {
  if (await getsTurn) extendTurn(delayMs);
}

/** Resolves at the end of a round, or when its slots stop resting. */
export async function restSlot(during: Round): Promise<void> {
  const isResting = () => (clock.now() - during.restsBegin) % (SLOT_REST_MS + SLOT_PASS_MS) < SLOT_REST_MS;
  while (round === during && isResting()) await sleep(CHECK_MS, { ref: false, clock });
}

function hasConflict(job: TimedOutJob): boolean {
  for (const other of admitted.values()) {
    const areSuspectsOfTwoSources = job.isSuspect && other.isSuspect && job.source !== other.source;
    if (job.isLast || other.isLast || (areSuspectsOfTwoSources && !hasSurvivedSuspect)) return true;
  }
  return false;
}

/** Whether a suspect has to wait for jobs that were held back. */
function mustWaitForHeldBack(job: TimedOutJob): boolean {
  // If suspects kept joining a round, the jobs that it holds back would never get their turn.
  if (round) return round.hasWaited === true && round.heldBackSince !== undefined;
  // Other suspects go first, because a last attempt would hold them back again.
  return clock.now() < turnEnd + (job.isLast ? PAUSE_MS : 0);
}

/** Returns the round of a suspect. */
function enter(candidate: Candidate, job: TimedOutJob): Round | undefined {
  admitted.set(candidate, job);
  // Otherwise the job would wait for itself.
  lastAttempts.delete(candidate);
  if (!job.isSuspect) return undefined;
  round ??= { suspects: 0, restsBegin: 0 };
  round.suspects++;
  round.restsBegin = clock.now();
  Atomics.store(suspectFlag, 0, 1);
  return round;
}

function leaveRound(job: TimedOutJob): void {
  if (!job.isSuspect || !round) return;
  job.isSuspect = false;
  round.suspects--;
  if (round.suspects > 0) return;
  // A backlog may have grown behind the declined jobs, so they get as much time as they have lost.
  if (round.heldBackSince !== undefined) extendTurn(Math.min(clock.now() - round.heldBackSince, TURN_MS_MAX));
  round = undefined;
  Atomics.store(suspectFlag, 0, 0);
}

function extendTurn(lengthMs: number): void {
  turnEnd = Math.max(turnEnd, clock.now() + lengthMs + FETCH_MS);
}

async function askIfTimedOut(nodes: Nodes, candidate: Candidate): Promise<TimedOutJob | undefined> {
  const { queue, receipt, attempt, beganAsLastAttempt: isLast } = candidate;
  const suspicion = attempt > 1 ? await askSuspicion(nodes, candidate) : "none";
  if (suspicion !== "suspect" && suspicion !== "timed_out") return undefined;
  const [, partition = ""] = receipt.split("#");
  return { source: `${queue}#${partition}`, isLast, isSuspect: isLast || suspicion === "suspect" };
}

/** Resolves to `undefined` after any error. */
async function askSuspicion(nodes: Nodes, { queue, receipt }: QueueReceipt): Promise<string | undefined> {
  try {
    const answer = await nodes.call("queue/suspicion", { queue, receipt }, { deadline: ASK_MS });
    return answer.suspicion;
  } catch {
    return undefined;
  }
}
