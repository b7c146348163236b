// Asks an address to turn a connection into a call stream.

import type { Socket } from "node:net";
import { type Address, showsRunningNode } from "./addresses.js";
import { giveUpAfter } from "./exchange.js";
import { awaitConnection } from "./post.js";
import { clearTimeout } from "./timers.js";

const PROTOCOL = "trine-calls";
const UPGRADE_MS = 3_000;

/**
 * Why there is no stream. A refusal is `lasting` if a program has answered that does not pass upgrades on. It is `passing` if that may be
 * over soon, as when a proxy's node is down. With `error`, an ordinary request to this address would not fare better right now.
 */
export interface NoStream {
  refusal?: "lasting" | "passing";
  error?: Error;
}

export interface UpgradeEvents {
  /** `head` has the first bytes of the stream. */
  onStream(socket: Socket, head: Buffer): void;
  onNoStream(why: NoStream): void;
}

/** Calls one of the events, unless the returned function ends the attempt before. Only an awaited attempt keeps the process alive. */
export function upgrade(address: Address, isAwaited: boolean, events: UpgradeEvents): () => void {
  const request = address.open("GET", "/v1/stream");
  request.setHeader("connection", "upgrade").setHeader("upgrade", PROTOCOL);
  let timer: NodeJS.Timeout | undefined;
  let isConnected = false;
  let isOver = false;
  const end = () => {
    const isFirstEnd = !isOver;
    isOver = true;
    clearTimeout(timer);
    return isFirstEnd;
  };
  const abandon = () => {
    if (end()) request.destroy();
  };
  const fail = (why: NoStream) => {
    if (end()) events.onNoStream(why);
  };

  awaitConnection(address, request, () => {
    isConnected = true;
    if (!isAwaited) request.socket?.unref();
    // Either the node is frozen, or a proxy swallows upgrades.
    timer = giveUpAfter(UPGRADE_MS, () => {
      if (isOver) return;
      fail({ refusal: "passing", error: new Error(`no answer in ${UPGRADE_MS} ms`) });
      request.destroy();
    }).unref();
  });
  // Some proxies hang up on an upgrade. Any other cause, such as a refused certificate, shows again in an ordinary request.
  request.on("error", (error) => fail(isConnected ? { refusal: "passing" } : { error }));
  request.on("response", (response) => {
    response.resume();
    // By the time of `close`, the connection is free for an ordinary request.
    response.on("close", () => fail({ refusal: showsRunningNode(response) ? "lasting" : "passing" }));
  });
  request.on("upgrade", (response, socket, head) => {
    const isStream = response.headers.upgrade?.toLowerCase() === PROTOCOL;
    if (isStream && end()) {
      events.onStream(socket, head);
      return;
    }
    socket.destroy();
    fail({ refusal: "lasting" });
  });
  request.end();
  return abandon;
}
