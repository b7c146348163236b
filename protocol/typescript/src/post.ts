// Carries an exchange as an ordinary HTTP request, on a connection that it has to itself. This serves addresses that have no streams.

import type { ClientRequest } from "node:http";
import type { Address } from "./addresses.js";
import { type Exchange, giveUpAfter } from "./exchange.js";
import { clearTimeout } from "./timers.js";

const CONNECT_MS = 3_000;

/** Calls `onConnected` once the request has a connection. Until then, a failure certainly has no effect. */
export function awaitConnection(address: Address, request: ClientRequest, onConnected: () => void): void {
  request.on("socket", (socket) => {
    if (request.reusedSocket || !socket.connecting) {
      onConnected();
      return;
    }
    const timer = giveUpAfter(CONNECT_MS, () => {
      if (socket.connecting) request.destroy(new Error("no connection"));
    });
    request.on("close", () => clearTimeout(timer));
    socket.once(address.url.startsWith("https:") ? "secureConnect" : "connect", onConnected);
  });
}

export function post(exchange: Exchange): void {
  const { address, route, limitMs } = exchange;
  const request = address.open("POST", `/v1/${route}`);
  const timer = giveUpAfter(limitMs, () => exchange.giveUp(`no answer in ${limitMs} ms`));
  const unwatch = address.watch(() => exchange.giveUp("the node is silent"));
  exchange.carrier = { cancel: () => request.destroy(), hangUp: () => request.socket?.end() };

  awaitConnection(address, request, () => {
    if (exchange.isOver) return;
    try {
      request.end(exchange.takeBody().forHttp());
      exchange.isSent = true;
    } catch (error) {
      exchange.reject(error);
      request.destroy();
    }
  });
  const fail = (error: Error) => exchange.fail(error);
  request.on("error", fail);
  request.on("response", (response) => {
    let text = "";
    response.setEncoding("utf8");
    response.on("error", fail);
    response.on("data", (chunk) => {
      text += chunk;
    });
    response.on("end", () => exchange.resolve({ status: response.statusCode ?? 0, text }));
  });
  const cleanUp = () => {
    clearTimeout(timer);
    unwatch();
  };
  exchange.answered.then(cleanUp, cleanUp);
}
