export type { Cache, Conditions, FillOptions, Keeping } from "./cache.js";
export type { Guards, Tracing } from "./context.js";
export { JobError, LostError, type Outcome, Snooze, TimeoutError, TrineError, UnrecoverableError } from "./errors.js";
export type { Job } from "./job.js";
export type { LockOptions } from "./lock.js";
export type { Backoff, JobOptions } from "./options.js";
export type { Handler, JobRef, JobStatus, ScheduleOptions, SendOptions, Sent, Task, TaskOptions } from "./task.js";
export { Trine, type TrineOptions } from "./trine.js";
export type { Worker, WorkerEvents, WorkerOptions } from "./worker.js";
