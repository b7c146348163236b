// The public API. A program makes a `Trine`, and gets tasks, workers, queues and topics from it, so most classes are exported only as types.

export type { AddOptions, Cache, Conditions, DeleteOptions, FillOptions, Keeping, SetOptions, UpdateOptions, WriteMode } from "./cache.js";
export type { Guards, Span, Tracing } from "./context.js";
export { type DateText, type Stored, toDate } from "./dates.js";
export { JobError, LostError, type Outcome, Snooze, SuspendedError, TimeoutError, TrineError, UnrecoverableError } from "./errors.js";
export type { EventsOptions, JobEvent } from "./events.js";
export type { Abortable } from "./http.js";
export type { Job } from "./job.js";
export type { Gap, Listener, TopicMessage } from "./listener.js";
export type { LockOptions, Tried } from "./lock.js";
export { jobLogStream } from "./logs.js";
export type { CallOptions, MapOptions, MapOutcome } from "./map.js";
export type { Near, NearStats } from "./near.js";
export type { Backoff, JobOptions } from "./options.js";
export type { SqlConnection } from "./outbox.js";
export type { FailedJob, FailedOptions, JobCounts, Queue } from "./queue.js";
export type { JobRef } from "./refs.js";
export type { SendOptions, Sent } from "./send.js";
export type { StepOptions } from "./step-runner.js";
export type { FieldOptions, Handler, JobStatus, OutboxOptions, ScheduleOptions, Task, TaskOptions } from "./task.js";
export type {
  ListenOptions,
  Published,
  PublishOptions,
  SubscribeOptions,
  Topic,
  TopicOptions,
  TopicStatus,
  TopicSubscription,
  TopicSummary,
} from "./topic.js";
export { Trine, type TrineOptions } from "./trine.js";
export type { Worker, WorkerEvents, WorkerOptions } from "./worker.js";
