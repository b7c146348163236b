// The frames of a call stream, as protocol/docs/http-stream.md specifies them.

import type { Body } from "./body.js";

export const KIND = { call: 1, answer: 2, cancel: 3, ping: 4, pong: 5, notice: 6, closing: 7 } as const;

/** The positions of the fields that begin each frame. */
const AT = { length: 0, kind: 4, id: 5, head: 9, json: 11 } as const;
const LENGTH_BYTES = 4;
const FIELDS_BYTES = 15;
/** Far above any answer of a node. It keeps a broken peer from filling the memory. */
const FRAME_BYTES_MAX = 64 << 20;

export interface Outgoing {
  kind: number;
  id: number;
  /** Only a call has these two. A route is ASCII. */
  route?: string;
  body?: Body;
}

export interface Incoming {
  kind: number;
  id: number;
  status: number;
  text: string;
  data: Buffer;
}

export function frameBytes({ route = "", body }: Outgoing): number {
  return FIELDS_BYTES + route.length + (body?.bytes ?? 0);
}

export function writeFrames(frames: Outgoing[]): Uint8Array {
  const buffer = Buffer.allocUnsafe(frames.reduce((sum, frame) => sum + frameBytes(frame), 0));
  let end = 0;
  for (const frame of frames) {
    const { kind, id, route = "", body } = frame;
    const start = end;
    end += FIELDS_BYTES;
    const textBytes = body ? buffer.write(route + body.json, end) : 0;
    end += textBytes;
    end += body?.payloads.write(buffer, end) ?? 0;
    buffer.writeUInt32BE(end - start - LENGTH_BYTES, start + AT.length);
    buffer.writeUInt8(kind, start + AT.kind);
    buffer.writeUInt32BE(id, start + AT.id);
    buffer.writeUInt16BE(route.length, start + AT.head);
    buffer.writeUInt32BE(textBytes - route.length, start + AT.json);
  }
  return buffer as Uint8Array;
}

/** Finds the frames in the chunks that a socket delivers. */
export class FrameReader {
  /** The chunks of an incomplete frame. They are joined only once it is complete, so that a large frame is copied once. */
  #chunks: Uint8Array[] = [];
  #bytes = 0;
  #neededBytes = FIELDS_BYTES;

  /** Throws if the bytes are not frames. */
  read(chunk: Buffer, onFrame: (frame: Incoming) => void): void {
    this.#chunks.push(chunk as Uint8Array);
    this.#bytes += chunk.length;
    if (this.#bytes < this.#neededBytes) return;
    const buffer = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks, this.#bytes);
    let start = 0;
    this.#neededBytes = FIELDS_BYTES;
    while (buffer.length - start >= FIELDS_BYTES) {
      const bytes = LENGTH_BYTES + buffer.readUInt32BE(start + AT.length);
      const dataStart = start + FIELDS_BYTES + buffer.readUInt32BE(start + AT.json);
      const end = start + bytes;
      if (dataStart > end || bytes > FRAME_BYTES_MAX) throw new Error("a frame of the stream is not valid");
      if (end > buffer.length) {
        this.#neededBytes = bytes;
        break;
      }
      onFrame({
        kind: buffer.readUInt8(start + AT.kind),
        id: buffer.readUInt32BE(start + AT.id),
        status: buffer.readUInt16BE(start + AT.head),
        text: buffer.toString("utf8", start + FIELDS_BYTES, dataStart),
        data: buffer.subarray(dataStart, end),
      });
      start = end;
    }
    this.#bytes = buffer.length - start;
    this.#chunks = this.#bytes === 0 ? [] : [buffer.subarray(start) as Uint8Array];
  }
}
