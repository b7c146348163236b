// The program of the client's own thread, which takes jobs and renews leases whatever the main thread does.

import { type MessagePort, workerData } from "node:worker_threads";
import { type Connection, Nodes } from "./http.js";
import { Intake, main, taken } from "./intake.js";
import { type News, type Order, Outbox } from "./messages.js";
import { Renewal } from "./renewal.js";

const { connection, port, active } = workerData as { connection: Connection; port: MessagePort; active: Int32Array };
const nodes = new Nodes(connection);
const outbox = new Outbox<News>(port);
const intakes = new Set<Intake>();
const locks = new Map<number, Renewal>();

function take(order: Order & { is: "take" }): void {
  const intake = new Intake(nodes, order.taking, (news) => {
    if (news.is === "stopped") intakes.delete(intake);
    outbox.add(news);
  });
  intakes.add(intake);
}

function hold({ id, renew, asked }: Order & { is: "hold" }): void {
  const renewal = new Renewal({
    leaseMs: renew.lease_ms,
    renew: (calling) => nodes.call("lock/renew", renew, calling),
    onHeld: (until) => outbox.add({ is: "held", id, until }),
    onLost: (why) => outbox.add({ is: "lost", id, why }),
  });
  locks.set(id, renewal);
  renewal.start(asked);
}

function obey(order: Order): void {
  if (order.is === "take") take(order);
  else if (order.is === "hold") hold(order);
  else if (order.is === "stop") {
    for (const intake of intakes) if (intake.taking.worker === order.worker) intake.stop();
  } else if (order.is === "drop") {
    locks.get(order.id)?.stop();
    locks.delete(order.id);
  } else {
    const job = taken.get(order.id);
    if (order.is === "report") job?.intake.end(job, order.report);
    else if (job) job.limit = setInterval(() => job.intake.overdue(job, order.report, Atomics.load(active, 0) === (job.id | 0)), order.ms);
  }
}

port.on("message", (orders: Order[]) => {
  main.isBlocked = false;
  orders.forEach(obey);
  for (const intake of intakes) intake.pump();
});
outbox.add({ is: "ready" });
