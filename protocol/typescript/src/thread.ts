// The program of the background thread, which takes jobs and renews leases whatever the main thread does.
//
// It executes the commands of `messages.ts`, with an `Intake` for each queue and a `Renewal` for each lock. It also steps in when the main
// event loop is blocked: it withdraws the jobs that have not started, fails a blocking job that is past its timeout, and at last evicts the
// running jobs and ends the process. The option `exitIfBlocked` in `worker.ts` has the times.

import { type MessagePort, threadId, workerData } from "node:worker_threads";
import { Announcer } from "./announcer.js";
import { endProcess, warn } from "./blocked.js";
import { TIMER_MS_MAX } from "./check.js";
import { now } from "./clock.js";
import { Elections } from "./elections.js";
import { type Connection, Nodes } from "./http.js";
import { type HeldJob, heldJobs, Intake, mainThread } from "./intake.js";
import { ACTIVE_JOB, type Command, type CommandOf, type IntakeConfig, Outbox, type ThreadEvent } from "./messages.js";
import { type PackedCommands, packEvents, unpackCommands } from "./packing.js";
import { Renewal } from "./renewal.js";
import { COUNT_MS } from "./restarts.js";
import { patience } from "./timers.js";
import { applyTlsDefaults, type TlsDefaults } from "./tls.js";
import { TICK_MS, Watchdog } from "./watchdog.js";

/** Stands in for `exitIfBlocked` in a process that must not be ended, which would otherwise hold its running jobs for ever. */
const EVICT_MS = 60_000;
/** The time for the cluster to take the last reports before the process ends. */
const REPORTS_MS = 2 * COUNT_MS + 10_000;

interface Setup {
  connection: Connection;
  port: MessagePort;
  activeJob: Float64Array;
  suspectFlag: Int32Array;
  tlsDefaults?: TlsDefaults;
  patienceMs: number;
}

const { connection, port, activeJob, suspectFlag, tlsDefaults, patienceMs } = workerData as Setup;
patience.ms = patienceMs;
if (tlsDefaults) applyTlsDefaults(tlsDefaults);
mainThread.holdsSuspect = () => Atomics.load(suspectFlag, 0) === 1;
const nodes = new Nodes(connection);
/** Logs have connections and slots of their own, so that no renewal or report waits behind them, or moves to another node for them. */
const logNodes = new Nodes(connection);
const elections = new Elections(nodes);
const outbox = new Outbox<ThreadEvent>((events) => port.postMessage(packEvents(events)));
const intakes = new Set<Intake>();
/** By the ids of their workers. */
const announcers = new Map<number, Announcer>();
const locks = new Map<number, Renewal>();
/** Is set while a job that has timed out blocks the event loop. */
let giveUpTimer: NodeJS.Timeout | undefined;
const watchdog = new Watchdog({ ping: () => outbox.add({ type: "ping" }), withdrawJobs, evictJobs });
mainThread.isBlocked = () => watchdog.isBlocked;

function withdrawJobs(): boolean {
  let hasWithdrawn = false;
  for (const job of heldJobs.values()) {
    if (job.intake.withdraw(job)) hasWithdrawn = true;
  }
  return hasWithdrawn;
}

/** The job that blocks the loop stays. Without a timeout it may compute for as long as it likes, and it would only block the next worker. */
function evictJobs(): void {
  warn(`the event loop has been blocked for ${Math.round(watchdog.silentMs / 1_000)} s, so the jobs that wait for it go back`);
  for (const job of heldJobs.values()) {
    if (!hasEventLoop(job)) void job.intake.evict(job);
  }
}

function startIntake(config: IntakeConfig): void {
  const intake = new Intake(nodes, logNodes, config, (event) => {
    if (event.type === "stopped") void endIntake(intake).then(() => outbox.add(event));
    else outbox.add(event);
  });
  intakes.add(intake);
}

/** The process may exit once the main thread knows that a worker's last intake has stopped, so the worker leaves the list before. */
async function endIntake(intake: Intake): Promise<void> {
  const { worker } = intake.config;
  await intake.logs.finish();
  intakes.delete(intake);
  if ([...intakes].some(({ config }) => config.worker === worker)) return;
  await announcers.get(worker)?.leave();
  announcers.delete(worker);
}

function serveQueues(command: CommandOf<"serveQueues">): void {
  const own = [...intakes].filter(({ config }) => config.worker === command.worker);
  for (const intake of own) intake.mayTake = command.queues.includes(intake.config.queue);
  const announcer = announcers.get(command.worker);
  if (announcer) announcer.config = command;
  else if (own.length > 0) announcers.set(command.worker, new Announcer(nodes, command));
}

function stopWorker(worker: number): void {
  for (const intake of intakes) {
    if (intake.config.worker === worker) intake.stop();
  }
}

function holdLock({ id, renew, asked }: CommandOf<"holdLock">): void {
  const renewal = new Renewal({
    leaseMs: renew.lease_ms,
    renew: (options) => nodes.call("lock/renew", renew, options),
    onHeld: (until) => outbox.add({ type: "held", id, until }),
    onUnserved: () => outbox.add({ type: "unserved", id }),
    onLost: (why) => outbox.add({ type: "lost", id, why }),
  });
  locks.set(id, renewal);
  renewal.start(asked);
}

function dropLock(id: number): void {
  locks.get(id)?.stop();
  locks.delete(id);
}

/** Whether this job's code is what the main thread runs right now. `activeJob` is memory that both threads share. */
function hasEventLoop(job: HeldJob): boolean {
  return activeJob[ACTIVE_JOB.id] === job.id && activeJob[ACTIVE_JOB.threadId] === threadId;
}

/** Notes the start of a job with a timeout. Fails the job if the main thread cannot enforce that, because its timers do not run. */
function watchTimeout({ id, timeoutMs, overdueMs, report, exitAfterMs }: CommandOf<"watchTimeout">): void {
  const job = heldJobs.get(id);
  if (!job) return;
  const began = elections.beginAttempt();
  job.wasGroupAway = () => elections.wasGroupAway(began);
  const limitMs = Math.min(timeoutMs + overdueMs, TIMER_MS_MAX);
  const check = () => {
    // Code outside any job may still work for this one, such as the listener of a shared connection.
    const isBlockedByProgram = watchdog.programBlockMs >= limitMs;
    const isBlocker = hasEventLoop(job) && now() >= (activeJob[ACTIVE_JOB.timeoutAt] as number) + overdueMs;
    // The check repeats, because the blocks of other jobs postpone the timeout.
    job.overdueTimer = setTimeout(check, isBlocker ? limitMs : TICK_MS);
    if (isBlocker || isBlockedByProgram) job.intake.failOverdue(job, report);
    if (!isBlocker) return;
    warn(`${describeBlock(job)}; this process takes no jobs until it returns`);
    // The other running jobs stay until `giveUp`. If each block restarted them, a long one might never end.
    const mayExit = exitAfterMs !== Infinity;
    giveUpTimer ??= setTimeout(() => giveUp(job, { mayExit }), mayExit ? exitAfterMs : EVICT_MS);
  };
  job.overdueTimer = setTimeout(check, limitMs);
}

function describeBlock(blocker: HeldJob): string {
  return `a job of '${blocker.intake.config.queue}' has timed out and still blocks the event loop`;
}

/** Leaves all jobs to other workers, and ends the process once the cluster knows that. */
function giveUp(blocker: HeldJob, { mayExit }: { mayExit: boolean }): void {
  giveUpTimer = undefined;
  if (!hasEventLoop(blocker)) return;
  evictJobs();
  if (!mayExit) return;
  const deadline = now() + REPORTS_MS;
  giveUpTimer = setInterval(() => {
    if (now() < deadline && [...intakes].some((intake) => intake.hasReports)) return;
    clearInterval(giveUpTimer);
    endProcess(`${describeBlock(blocker)}, so the process ends; see the worker's option exitIfBlocked`);
  }, TICK_MS);
}

function endJob({ id, report, keepsSlot, log }: CommandOf<"report">): void {
  const job = heldJobs.get(id);
  job?.intake.end(job, report, { keepsSlot, log });
}

function execute(command: Command): void {
  switch (command.type) {
    case "startIntake":
      startIntake(command.config);
      break;
    case "serveQueues":
      serveQueues(command);
      break;
    case "stopWorker":
      stopWorker(command.worker);
      break;
    case "holdLock":
      holdLock(command);
      break;
    case "dropLock":
      dropLock(command.id);
      break;
    case "watchTimeout":
      watchTimeout(command);
      break;
    case "report":
      endJob(command);
      break;
    case "freeSlot":
      for (const intake of intakes) intake.freeSlot(command.id);
      break;
    case "pong":
      // The watchdog takes any message for an answer.
      break;
  }
}

port.on("message", (commands: PackedCommands) => {
  // Any message shows that the event loop turns again.
  watchdog.onMessage();
  clearTimeout(giveUpTimer);
  giveUpTimer = undefined;
  for (const command of unpackCommands(commands)) execute(command);
  // Requests start only after all commands, so that the acknowledgements among them share a batch.
  for (const intake of intakes) intake.pump();
});
setInterval(() => {
  if (intakes.size > 0) watchdog.tick(activeJob[ACTIVE_JOB.id] as number);
}, TICK_MS);
outbox.add({ type: "ready" });
