// The form in which messages travel between the threads. Cloning an object costs much more than cloning a number or a list.

import { ACK, type Command, type EventOf, type ThreadEvent } from "./messages.js";

/** A bare id stands for a plain acknowledgement. */
export type PackedCommands = (Command | number)[];
/** A bare id stands for a report that the cluster has accepted, with nothing more to tell. */
export type PackedEvents = (ThreadEvent | PackedJob | number)[];
type PackedJob = ReturnType<typeof packJob>;

export function packCommands(commands: Command[]): PackedCommands {
  return commands.map((command) => (command.type === "report" && command.report === ACK && !command.log ? command.id : command));
}

export function unpackCommands(packed: PackedCommands): Command[] {
  return packed.map((item) => (typeof item === "number" ? { type: "report", id: item, report: ACK, keepsSlot: false } : item));
}

/** A list spares the names of the fields. It leaves out what only the background thread needs. */
function packJob({ id, cell, worker, queue, until, isDeclined, delivery }: EventOf<"job">) {
  const { id: jobId, receipt, token, deliveries, attempt, max_attempts, excused, keep_ms, priority, key, tenant } = delivery;
  const headers = Object.keys(delivery.headers).length > 0 ? delivery.headers : undefined;
  const fields = [jobId, receipt, token, deliveries, attempt, max_attempts, excused, keep_ms, priority, key, tenant] as const;
  return [id, cell, worker, queue, until, isDeclined, delivery.body.text, headers, fields] as const;
}

function unpackJob([id, cell, worker, queue, until, isDeclined, text, headers = {}, fields]: PackedJob): EventOf<"job"> {
  const [jobId, receipt, token, deliveries, attempt, max_attempts, excused, keep_ms, priority, key, tenant] = fields;
  const body = { text };
  const delivery = { id: jobId, receipt, token, deliveries, attempt, max_attempts, excused, keep_ms, priority, key, tenant, body, headers };
  return { type: "job", id, cell, worker, queue, until, isDeclined, delivery };
}

export function packEvents(events: ThreadEvent[]): PackedEvents {
  return events.map((event) => {
    if (event.type === "job") return packJob(event);
    const isAccepted = event.type === "reported" && event.refusal === undefined && !event.hasFallenBack && !event.isWithdrawn;
    return isAccepted && event.delayMs === undefined ? event.id : event;
  });
}

export function unpackEvents(packed: PackedEvents): ThreadEvent[] {
  return packed.map((item) => {
    if (typeof item === "number") return { type: "reported", id: item };
    return "type" in item ? item : unpackJob(item);
  });
}
