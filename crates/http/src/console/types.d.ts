// The types that the comments of the modules name. Only the type checker reads this file.
// The answers have the members that the console uses; /openapi.json has all.

type Props = Record<string, any>;
type Tree = { tag: string; props: Props; children: Child[] };
type Child = Tree | string | number | boolean | null | undefined | Child[];
/** What an action has done. */
type Done = string | { text: string; warning?: string };

type Figures = Record<string, number | undefined>;
type Sample = { atMs: number; figures: Figures };
type Series = { everyMs: number; samples: Sample[] };
/** The last answer and its time, and the error if a later request has failed. A stale answer belongs to an earlier request. */
type Live<T> = { data?: T; atMs: number; error?: import("./lib/api.js").ApiError; isStale: boolean; samples: Sample[] };

type Page<T, Cursor = string> = { items: T[]; next?: Cursor };
type Data = { text?: string; base64?: string };
type Granted = { action: string; name?: string; prefix?: string };

type ClusterNode = {
  node: string;
  standing: string;
  zone?: string;
  http: string;
  answers: boolean;
  version?: string;
  uptime_ms?: number;
  not_ready?: string;
  replicas: { group: number; role: string; applied: number }[];
  cache_reads?: { found: number; missing: number };
};
type Group = { group: number; leader?: string; term: number; committed: number };
type Finding = { severity: "problem" | "warning" | "unchecked"; check: string; text: string; advice: string };
type Cluster = {
  cluster_id: string;
  node: string;
  findings: Finding[];
  problems: string[];
  warnings: string[];
  nodes: ClusterNode[];
  groups: Group[];
  troubles: Trouble[];
  dead_letters: number;
};
type Trouble = { kind: string; loss?: string; queue: string; count: number; for_ms?: number; id?: number; sentence: string };
type ClusterSample = Traffic &
  Record<"at_ms" | "queue" | "lock" | "cache" | "found" | "missing", number> & { median_us?: number; slowest_us?: number };
type ClusterEvent = { at_ms: number; kind: string; node: string; sentence: string };
type Timeline = { every_ms: number; samples: ClusterSample[]; events: ClusterEvent[] };

type State = "ready" | "in_flight" | "scheduled" | "retrying" | "dead";
type Traffic = { sent: number; acknowledged: number; failed: number };
type Counts = Record<Exclude<State, "scheduled"> | "delayed", number> &
  Traffic & { bytes: number; oldest_ready_ms: number; waiting: number };
type QueueLine = Counts & {
  queue: string;
  kind: "queue" | "topic";
  declared: boolean;
  flow: string;
  failing?: Failing;
  looping?: Looping;
  paused_ms?: number;
};
type Failing = { failed: number; attempts: number; for_ms: number; reason: string };
type Looping = { id: number; attempts: number; for_ms: number; reason: string };
type Move = {
  task: number;
  state: string;
  started_ms: number;
  messages: number;
  moved: number;
  to?: string;
  cause?: string;
  trouble?: string;
};
type Profile = {
  attributes: Record<string, string>;
  dead_to?: string;
  events_to?: string;
  events?: string[];
  trouble?: string;
  moves: Move[];
};
type Feed = { kind: string; name?: string; waiting: number; error?: string; sentence: string };
type Queue = QueueLine & {
  feeds?: Feed[];
  more_feeds?: boolean;
  policy?: Record<string, any>;
  limits?: Record<string, any>;
  profile?: Profile;
};
type Ranking = Page<QueueLine> & { total: number; sums: Counts };
type Cause = { queue: string; name: string; sentence: string };
type QueueTraffic = { since_ms: number; now_ms: number; every_ms: number; samples: (Traffic & { at_ms: number })[] };
type FinishedJob = Sent & {
  task?: string;
  outcome: string;
  task_outcome?: string;
  attempts: number;
  duration_ms?: number;
  age_ms: number;
  ended_ms: number;
};
type TaskFigures = {
  task?: string;
  done: number;
  failed: number;
  dead: number;
  acknowledged?: number;
  mean_ms?: number;
  longest_ms?: number;
};
type Attempt = { end: string; reason?: string; consumer?: string; ended_ms: number };
/** What has happened to a message so far. */
type Course = {
  deliveries: number;
  age_ms: number;
  due_in_ms?: number;
  consumer?: string;
  history: Attempt[];
  dead?: { reason: string; note?: string; since_ms: number };
};
type Content = { body: Data; headers: Record<string, string>; priority: number; key?: string; tenant?: string };
type Message = Course & Content & { id: number };
type Failure = { reason: string; at_ms?: number };
type StepWait = { what: string; since_ms: number };
/** A message from a search. The console copies `as_of` into it from the search's answer. */
type Found = Message & { state: State; partition?: number; task?: string; failure?: Failure; wait?: StepWait; as_of?: string };
type Criteria = { queue: string; state?: State; ids?: number[]; cause?: string; steps?: "begun" | "waiting" };
/** `as_of` marks the moment of a search or a count. An action with it spares the messages that have come since. */
type Selected = Criteria & { as_of: string };
/** How far a search has got. */
type Extent = { examined: number; total: number; next?: string };
/**
 * A page of messages. lib/search.js adds the flags:
 * - `goesOn`: the page is not full yet, and the next request adds to it.
 * - `wasLong`: it took several requests, so it is not refreshed by itself.
 */
type Listing = Extent & { messages: Found[]; goesOn?: boolean; wasLong?: boolean };
type CauseGroup = { cause: string; count: number; first_ms?: number; example: Failure };
type Step = {
  name: string;
  kind: string;
  state: string;
  age_ms: number;
  value?: Data;
  value_bytes?: number;
  left_ms?: number;
  job?: JobLink;
  reason?: string;
};
type Job = {
  state: string;
  summary: string;
  unique?: string;
  message?: Course;
  progress?: Data;
  result?: Data;
  traceback?: string;
  steps?: Step[];
  earlier_steps?: number;
  join?: { members: number; done: number; dead: number };
  moved_to?: JobLink;
  /** The console adds this from a search. */
  content?: Found;
};
/** An event of a job's stream, or the note that the events up to its offset were `missed`. */
type StreamEntry = { offset: number; step?: string; value?: Data; restart?: boolean; missed?: number };
type EventPage = { events: StreamEntry[]; missed: number; after: number; ended: boolean; state: string };
/** What views/events.js keeps of all pages so far. `isCut`: it has dropped the oldest entries. */
type FollowedStream = { entries: StreamEntry[]; after: number; isCut: boolean; ended: boolean; state: string };
type Changed = { messages: number; next?: string };
type Sent = { id: number; partition?: number };

type JobLink = { queue: string; id: number };
type JobFilter = Partial<Record<"queue" | "unique" | "task" | "state" | "text" | "schedule" | "tenant", string>> & {
  ids?: number[];
  since_ms?: number;
  until_ms?: number;
  ended_since_ms?: number;
  ended_until_ms?: number;
  roots?: boolean;
  parent?: JobLink;
};
type JobSummary = JobLink & {
  task?: string;
  state: string;
  arguments?: string;
  error?: string;
  unique?: string;
  key?: string;
  tenant?: string;
  task_id?: string;
  schedule?: string;
  trace_id?: string;
  sent_ms?: number;
  ended_ms?: number;
  attempt_count: number;
  parent?: JobLink;
  parent_task_id?: string;
  moved_to?: JobLink;
  given_up?: boolean;
  recorded: boolean;
  withheld: string[];
};
type Period = { began_ms?: number; ended_ms?: number };
type AttemptRecord = Period & { worker?: string; outcome: string; error?: string; traceback?: string; log?: string };
type StepRecord = Period & { name: string; kind: string; state: string; value?: string; failures?: number; job?: JobLink };
type JobRecord = JobSummary & {
  summary: string;
  result?: string;
  attempts: AttemptRecord[];
  steps: StepRecord[];
  earlier_steps?: number;
  children: JobLink[];
  earlier: JobLink[];
};
type JobShown = { job?: JobRecord; complete_since_ms: number };
/** Where a search may have missed a match, on this page or those before it. */
type Unsearched = { jobs: number; groups: number };
/** A page of jobs. lib/jobs.js adds the time of its requests so far, and whether it `goesOn` with another. */
type JobListing = {
  jobs: JobSummary[];
  next?: string;
  complete_since_ms: number;
  unsearched?: Unsearched;
  tookMs: number;
  goesOn: boolean;
};
type Rerun = { job: JobLink; duplicate?: boolean; given_up?: boolean };
type Reruns = { count: number; sent: number; given_up: number; refused: number; first_refusal?: string };
type ChildCounts = Record<"members" | "sent" | "unfinished" | "dead" | "done", number>;
/** A job or a map in a tree, as a queue knows it. */
type ChildJob = JobLink & {
  state: string;
  step?: string;
  place?: number;
  task?: string;
  age_ms?: number;
  children?: ChildCounts;
  map?: boolean;
  detached?: boolean;
  unseen?: boolean;
};
type Family = { parent: ChildJob; children: ChildJob[] };
/** A child with what the history adds. */
type Branch = ChildJob & Pick<JobSummary, "error" | "sent_ms" | "ended_ms">;
/**
 * One level of a tree, from lib/children.js.
 * - `counts`: of all children, if a queue has listed them.
 * - `isCut`: there are more than `children`.
 * - `isMixed`: some may belong to another step.
 * - `found`: its search of the history.
 */
type Level = { children: Branch[]; counts?: ChildCounts; isCut: boolean; isMixed?: boolean; found?: Live<JobListing> };
type Descendants = { count: number; at_least?: boolean };
type TaskSample = { at_ms: number; done: number; failed: number; duration_ms?: number; wait_ms?: number };
type WorkerProcess = {
  instance: string;
  name: string;
  version: string;
  identity?: string;
  queues: string[];
  concurrency?: number;
  uptime_ms: number;
  silent_ms: number;
  running: (JobLink & { task?: string; for_ms: number })[];
};

type Loss = { queue: string; kind: string; expected: boolean; sentence: string };
type TopicLine = { topic: string; subscriptions_total: number; blocked: number; backlog: number; backlog_max: number };
type Subscription = {
  queue: string;
  filters: string[];
  lease_left_ms?: number;
  temporary: boolean;
  delivered: number;
  backlog: number;
  error?: string;
};
type Topic = TopicLine & { subscriptions: Subscription[]; refuse_unrouted: boolean; adopted: number };

type Schedule = {
  schedule: string;
  queue: string;
  cron?: string;
  zone?: string;
  every_ms?: number;
  start_ms?: number;
  end_ms?: number;
  jitter_ms?: number;
  source?: string;
  paused: boolean;
  ended?: boolean;
  next_ms?: number;
  last_ms?: number;
  last_id?: number;
  sent: number;
  skipped: number;
  missed: number;
  trouble?: string;
};

type Claimant = { client: string; identity?: string; mode?: string; permits?: { count: number; of: number } };
type Holder = Claimant & { token: number; held_ms: number; lease_left_ms: number; note?: string };
type Waiter = Claimant & { waited_ms: number; gives_up_in_ms?: number; locks: string[] };
type LockLine = { lock: string; holder?: Holder; holders_total: number; waiters_total: number };
type LockState = {
  holders: Holder[];
  waiters: Waiter[];
  holders_total: number;
  waiters_total: number;
  delayed_ms: number;
  previous?: { client: string; token: number; ending: string };
};

type Change = { ago_ms: number; from: string; to: string; why: string };
type Line = {
  node: string;
  answers: boolean;
  state?: string;
  version?: string;
  dirty?: boolean;
  waiting?: number;
  lease_ms?: number;
  changes: Change[];
};
type Home = {
  node: string;
  version?: string;
  bytes: number;
  writer?: string;
  owner?: string;
  owner_away: boolean;
  busy?: string;
  waiting: number;
  expires_in_ms?: number;
  filling: number;
  in_redis: boolean;
};

type Answers = {
  "access/show": { identity?: string; restricted: boolean; granted: Granted[] };
  "cluster/show": Cluster;
  "cluster/timeline": Timeline;
  "queue/rank": Ranking;
  "queue/show": Queue;
  "queue/explain": { causes: Cause[] };
  "queue/consumers": { items: { consumer: string; in_flight: number; waiting: number }[]; more: boolean };
  "queue/search": Listing & { as_of?: string };
  "queue/causes": Extent & { groups: CauseGroup[]; steps?: number };
  "queue/count": Extent & { messages: number; as_of: string };
  "queue/traffic": QueueTraffic;
  "queue/finished": { since_ms: number; jobs: FinishedJob[]; tasks: TaskFigures[] };
  "queue/sources": { queues: string[] };
  "queue/state": Job;
  "queue/step-value": { value?: Data };
  "queue/children": Family;
  "queue/descendants": Descendants;
  "queue/holdup": { way: ChildJob[] };
  "queue/events": EventPage;
  "queue/send": Sent;
  "queue/run": unknown;
  "queue/signal": { duplicate: boolean; late: boolean };
  "queue/cancel": unknown;
  "queue/set-flow": { warning?: string };
  "queue/amend": unknown;
  "queue/remove": Changed;
  "queue/retry": Changed;
  "queue/bury": Changed;
  "queue/losses": { losses: Loss[] };
  "queue/start-move": unknown;
  "queue/cancel-move": { moved: number };
  "job/search": JobListing;
  "job/show": JobShown;
  "job/rerun": Rerun;
  "job/rerun-all": Reruns;
  "job/tasks": { since_ms: number; now_ms: number; every_ms: number; tasks: { task: string; samples: TaskSample[] }[] };
  "job/retention": { keep_ms: number; messages: boolean; values: boolean };
  "job/workers": { workers: WorkerProcess[]; more: boolean };
  "topic/list": Page<TopicLine>;
  "topic/show": Topic;
  "topic/declare": unknown;
  "topic/publish": { id: number; subscriptions?: number };
  "topic/subscribe": { made: boolean; warning?: string };
  "topic/unsubscribe": { dropped: number };
  "schedule/list": Page<Schedule, { schedule: string; queue: string }>;
  "schedule/show": Schedule & { message: Content; upcoming: { at_ms: number }[]; catch_up?: string; skip_if_unfinished?: boolean };
  "schedule/run": Sent;
  "schedule/pause": unknown;
  "schedule/resume": unknown;
  "lock/list": Page<LockLine> & { pages?: number };
  "lock/explain": LockState;
  "lock/force-release": { clients: string[]; token: number; spared?: number };
  "cache/list": Page<{ key: string }>;
  "cache/explain": { nodes: Line[]; home?: Home };
  "cache/get": { entry?: { value: Data; version: string } };
  "cache/delete": unknown;
};
/** What a source of lib/live.js holds for a route. */
type Kept<R extends keyof Answers> = R extends "queue/events" ? FollowedStream : Answers[R];
