// An encoded request. On a stream, its payloads follow the JSON as plain bytes, and so do those of the answer. The rest of the package
// sees each payload as `{ text }`, whichever way it has travelled.

import { isUtf8 } from "node:buffer";
import { TrineError } from "./errors.js";
import { stringifyRequest } from "./json.js";

/** The limit of a node. It hangs up on a larger HTTP request, which looks like an outage without end. */
const REQUEST_BYTES_MAX = (3 << 20) + (64 << 10);
/** The members of a request that may be a payload. */
const PAYLOAD_NAMES = new Set<string | number>(["body", "value", "result", "progress"]);
/** No string can contain this, because its quotes would be escaped. */
const RAW_PAYLOAD = /\{"raw":\[\d+,\d+\]\}/g;
const RAW_ENCODING = ',"encoding":"raw"}';

export interface BodyOptions {
  /** The program has written the request, so its payloads stay in the form that it has chosen. */
  isVerbatim?: boolean;
  /** The route takes `encoding`, and the answer may have payloads. */
  asksRaw?: boolean;
}

function checkSize(bytes: number): void {
  if (bytes <= REQUEST_BYTES_MAX) return;
  throw new TrineError("TooLarge", "refused", `the request has ${bytes} bytes, and the limit is ${REQUEST_BYTES_MAX}`);
}

/** The payloads of a request, in their order. */
export class Payloads {
  readonly texts: string[] = [];
  bytes = 0;
  #encoded?: Buffer;

  /** Returns the position of the text among the bytes of all. */
  add(text: string, bytes: number): number {
    this.texts.push(text);
    this.bytes += bytes;
    return this.bytes - bytes;
  }

  /** Does the work of `write` in advance. Call it after the last `add`. */
  encode(): void {
    const encoded = Buffer.allocUnsafe(this.bytes);
    this.write(encoded, 0);
    this.#encoded = encoded;
  }

  /** Returns the number of bytes. */
  write(buffer: Buffer, start: number): number {
    if (this.#encoded) return this.#encoded.copy(buffer as Uint8Array, start);
    let end = start;
    for (const text of this.texts) end += buffer.write(text, end);
    return end - start;
  }
}

export function encodeRequest(request: object, { isVerbatim = false, asksRaw = false }: BodyOptions = {}): Body {
  const payloads = new Payloads();
  if (isVerbatim) return new Body(stringifyRequest(request), payloads);
  const json = stringifyRequest(request, (name, { text }) => {
    if (typeof text !== "string" || !PAYLOAD_NAMES.has(name)) return undefined;
    const bytes = Buffer.byteLength(text);
    return { raw: [payloads.add(text, bytes), bytes] };
  });
  return new Body(json, payloads, asksRaw);
}

export class Body {
  /** The JSON for a stream, in which each payload is `{"raw":[START,LENGTH]}`. */
  readonly json: string;
  /** The size of the JSON and the payloads. */
  readonly bytes: number;

  constructor(
    json: string,
    readonly payloads: Payloads,
    readonly asksRaw = false,
  ) {
    this.json = asksRaw ? json.slice(0, -1) + RAW_ENCODING : json;
    this.bytes = Buffer.byteLength(this.json) + payloads.bytes;
    checkSize(this.bytes);
  }

  /** The body of an ordinary HTTP request. */
  forHttp(): string {
    const json = this.asksRaw ? `${this.json.slice(0, -RAW_ENCODING.length)}}` : this.json;
    const { texts } = this.payloads;
    if (texts.length === 0) return json;
    let index = 0;
    const text = json.replace(RAW_PAYLOAD, () => JSON.stringify({ text: texts[index++] }));
    checkSize(Buffer.byteLength(text));
    return text;
  }
}

/** Gives each payload of an answer, in place, the form that it has over HTTP. */
export function readPayloads(answer: object, data: Buffer): void {
  const members = answer as Record<string, unknown>;
  for (const name in members) {
    const member = members[name];
    if (typeof member !== "object" || member === null) continue;
    const { raw } = member as { raw?: unknown };
    if (Array.isArray(raw)) members[name] = payloadAt(data, raw[0], raw[0] + raw[1]);
    else readPayloads(member, data);
  }
}

function payloadAt(data: Buffer, start: number, end: number): { text: string } | { base64: string } {
  const text = data.toString("utf8", start, end);
  // Bytes that are not UTF-8 turn into the replacement character, but a valid text may have that too.
  const isText = !text.includes("\ufffd") || isUtf8(data.subarray(start, end));
  return isText ? { text } : { base64: data.toString("base64", start, end) };
}
