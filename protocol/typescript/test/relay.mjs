// A proxy that passes call streams on, frame by frame, so that a test can look at frames, hold them back, or put its own in their place.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { url } from "./setup.mjs";

export const KIND = { call: 1, answer: 2, cancel: 3, ping: 4, pong: 5, notice: 6, closing: 7 };
const FIELDS_BYTES = 15;

function readFrames(socket, onFrame) {
  let unread = Buffer.alloc(0);
  socket.on("data", (chunk) => {
    unread = Buffer.concat([unread, chunk]);
    while (unread.length >= FIELDS_BYTES && unread.length >= 4 + unread.readUInt32BE(0)) {
      const bytes = unread.subarray(0, 4 + unread.readUInt32BE(0));
      unread = unread.subarray(bytes.length);
      const kind = bytes[4];
      const jsonStart = FIELDS_BYTES + (kind === KIND.call ? bytes.readUInt16BE(9) : 0);
      const dataStart = jsonStart + bytes.readUInt32BE(11);
      const [route, json, data] = [[FIELDS_BYTES, jsonStart], [jsonStart, dataStart], [dataStart]].map((part) =>
        bytes.toString("utf8", ...part),
      );
      onFrame({ bytes, kind, id: bytes.readUInt32BE(5), route, body: json && JSON.parse(json), data });
    }
  });
}

function frameOf(kind, id = 0, status = 0, json = "") {
  const bytes = Buffer.concat([Buffer.alloc(FIELDS_BYTES), Buffer.from(json)]);
  bytes.writeUInt32BE(bytes.length - 4, 0);
  bytes.writeUInt8(kind, 4);
  bytes.writeUInt32BE(id, 5);
  bytes.writeUInt16BE(status, 9);
  bytes.writeUInt32BE(bytes.length - FIELDS_BYTES, 11);
  return bytes;
}

/** A promise with its own `open`. */
export function gate() {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return Object.assign(opened, { open });
}

/**
 * `toNode` and `toClient` get each frame, with its `stream`, and the `route` of its call. They may resolve to "drop", or to a body with
 * which the proxy answers the call itself. `onUpgrade` may resolve to a status, or to "hang up".
 */
export async function relay({ toNode, toClient, onUpgrade } = {}) {
  const proxy = { streams: [], calls: [], requests: [], upgrades: 0, to: (route) => proxy.calls.filter((call) => call.route === route) };

  function join(client, node) {
    const routes = new Map();
    const stream = { client, node, send: (kind) => client.write(frameOf(kind)) };
    proxy.streams.push(stream);
    const pass = async (frame, hook, to) => {
      const fault = await hook?.({ ...frame, stream, route: routes.get(frame.id) });
      if (!fault) to.write(frame.bytes);
      else if (fault !== "drop") client.write(frameOf(KIND.answer, frame.id, fault.code ? 503 : 200, JSON.stringify(fault)));
    };
    readFrames(client, (frame) => {
      if (frame.kind === KIND.call) {
        routes.set(frame.id, frame.route);
        proxy.calls.push({ ...frame, stream });
      }
      void pass(frame, toNode, node);
    });
    readFrames(node, (frame) => pass(frame, toClient, client));
    const close = () => [client, node].map((socket) => socket.destroy());
    for (const socket of [client, node]) socket.unref().setNoDelay().on("error", close).on("end", close).on("close", close);
  }

  const server = createServer((asked, answer) => {
    if (asked.method === "POST") proxy.requests.push(asked.url);
    const passed = request(url + asked.url, { method: asked.method, agent: false }, (got) => got.pipe(answer.writeHead(got.statusCode)));
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
  server.on("connection", (socket) => socket.unref());
  server.on("upgrade", async (asked, client) => {
    proxy.upgrades++;
    client.on("error", () => {});
    const fault = await onUpgrade?.();
    if (fault) return fault === "hang up" ? client.destroy() : client.end(`HTTP/1.1 ${fault} No\r\nconnection: close\r\n\r\n`);
    const passed = request(url + asked.url, { headers: asked.headers, agent: false }).on("upgrade", (_, node) => {
      client.write("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: trine-calls\r\n\r\n");
      join(client, node);
    });
    return passed.end();
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return Object.assign(proxy, { url: `http://127.0.0.1:${server.address().port}` });
}
