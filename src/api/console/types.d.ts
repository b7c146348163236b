// The types that the comments of the modules name. Only the type checker reads this file.
// The answers have the members that the console uses; /openapi.json has all.

type Props = Record<string, any>;
type Tree = { tag: string; props: Props; children: Child[] };
type Child = Tree | string | number | boolean | null | undefined | Child[];

type Figures = Record<string, number | undefined>;
type Sample = { atMs: number; figures: Figures };
/** The last answer and its time, and the error if a later request has failed. A stale answer belongs to an earlier request. */
type Live<T> = { data?: T; atMs: number; error?: import("./lib/api.js").ApiError; isStale: boolean; samples: Sample[] };

type Page<T, Cursor = string> = { items: T[]; next?: Cursor };
type Data = { text?: string; base64?: string };
type Granted = { action: string; name?: string; prefix?: string };

type ClusterNode = {
  node: string;
  standing: string;
  http: string;
  answers: boolean;
  version?: string;
  uptime_ms?: number;
  not_ready?: string;
  replicas: { group: number; role: string; applied: number }[];
  requests: { command: string; buckets: number[] }[];
  cache_reads?: { found: number; missing: number };
};
type Group = { group: number; leader?: string; term: number; committed: number; counts?: Traffic & { at_ms: number } };
type Finding = { severity: "problem" | "warning" | "unchecked"; check: string; text: string; advice: string };
type Cluster = {
  cluster_id: string;
  node: string;
  findings: Finding[];
  problems: string[];
  warnings: string[];
  nodes: ClusterNode[];
  groups: Group[];
  buckets_us: number[];
};

type State = "ready" | "in_flight" | "delayed" | "dead";
type Traffic = { sent: number; acknowledged: number; failed: number };
type Counts = Record<State, number> & Traffic & { bytes: number; oldest_ready_ms: number; waiting: number };
type QueueLine = Counts & { queue: string; declared: boolean; flow: string };
type Profile = { attributes: Record<string, string>; dead_to?: string };
type Queue = QueueLine & { policy?: Record<string, any>; limits?: Record<string, any>; profile?: Profile };
type Ranking = Page<QueueLine> & { total: number; sums: Counts };
type Cause = { queue: string; name: string; sentence: string };
type DeadGroup = { reason: string; note?: string; count: number; newest_ms: number };
type Attempt = { end: string; reason?: string; consumer?: string; ended_ms: number };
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
type Job = {
  state: string;
  summary: string;
  unique?: string;
  message?: Course;
  progress?: Data;
  result?: Data;
  traceback?: string;
  join?: { members: number; done: number; dead: number };
  /** The console adds this from a peek. */
  content?: Content;
};
type Progress = { messages: number; more: boolean };
type Sent = { id: number; partition?: number };

type Schedule = {
  schedule: string;
  queue: string;
  cron?: string;
  zone?: string;
  every_ms?: number;
  source?: string;
  paused: boolean;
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
  "queue/rank": Ranking;
  "queue/show": Queue;
  "queue/explain": { causes: Cause[] };
  "queue/consumers": { items: { consumer: string; in_flight: number; waiting: number }[]; more: boolean };
  "queue/dead-reasons": { groups: DeadGroup[]; more: boolean };
  "queue/peek": { messages: Message[]; partition?: number; next?: string };
  "queue/state": Job;
  "queue/send": Sent;
  "queue/run": unknown;
  "queue/cancel": unknown;
  "queue/set-flow": unknown;
  "queue/purge": Progress;
  "queue/redrive": Progress;
  "schedule/list": Page<Schedule, { schedule: string; queue: string }>;
  "schedule/show": Schedule & { message: Content; upcoming: { at_ms: number }[]; catch_up?: string; skip_if_unfinished?: boolean };
  "schedule/run": Sent;
  "schedule/pause": unknown;
  "schedule/resume": unknown;
  "lock/list": Page<LockLine>;
  "lock/explain": LockState;
  "lock/force-release": { clients: string[]; token: number };
  "cache/list": Page<{ key: string }>;
  "cache/explain": { nodes: Line[]; home?: Home };
  "cache/get": { entry?: { value: Data; version: string } };
  "cache/delete": unknown;
};
