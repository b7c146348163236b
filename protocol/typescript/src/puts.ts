// The writes of `cache.set`. Those without a condition that begin together share a request: see `batcher.ts`.

import { type Batchable, Batcher, type Item } from "./batcher.js";
import { type Body, encodeRequest } from "./body.js";
import type { Progress } from "./call.js";
import type { Nodes } from "./http.js";
import type * as wire from "./wire.js";

/** More than an entry needs for its time to live and the names of its fields. */
const ENTRY_FRAME_BYTES = 96;
/** JSON may need so many bytes for a character of a key. */
const ESCAPE_BYTES_MAX = 6;

interface Put extends Item {
  request: wire.PutRequest;
}

/** A batch waits for a majority, as `through` asks, and has one mark for eviction. */
function kindOf(request: wire.PutRequest): unknown {
  const { if_exists, if_version, if_token, if_delivery, write_back, keep_ttl, evictable = false } = request;
  const needsOwnRequest = (if_exists ?? if_version ?? if_token ?? if_delivery ?? write_back ?? keep_ttl) !== undefined;
  return needsOwnRequest ? undefined : evictable;
}

export class Puts implements Batchable<Put, wire.WriteResult, string> {
  readonly route = "cache/put-batch";
  readonly once = true;
  readonly #batcher: Batcher<Put, wire.WriteResult, string>;

  constructor(private readonly nodes: Nodes) {
    this.#batcher = new Batcher(nodes, this);
  }

  /** Resolves to the new version. */
  put(request: wire.PutRequest & { value: { text: string } }, signal?: AbortSignal): Promise<string> {
    const bytes = ENTRY_FRAME_BYTES + ESCAPE_BYTES_MAX * String(request.key).length + Buffer.byteLength(request.value.text);
    return this.#batcher.add({ kind: kindOf(request), bytes, signal, request });
  }

  /** Call it before another kind of write, which would otherwise overtake the puts of this turn. */
  flush(): void {
    this.#batcher.flush();
  }

  /** A batch writes a key once in each commit. A node combines the single writes of a key, and keeps their order. */
  separate(puts: Put[]): void {
    const firstOfKey = new Map<string, Put>();
    for (const put of puts) {
      const key = String(put.request.key);
      const first = firstOfKey.get(key);
      if (first) first.kind = put.kind = undefined;
      else firstOfKey.set(key, put);
    }
  }

  compose(puts: Put[]): Body {
    const entries = puts.map(({ request: { key, value, ttl_ms } }) => ({ key, value, ttl_ms }));
    return encodeRequest({ entries, evictable: puts[0]?.request.evictable } satisfies wire.PutBatchRequest);
  }

  resultOf({ version }: wire.WriteResult): string {
    return version as string;
  }

  async sendAlone({ request, signal }: Put, resumes?: Progress): Promise<string> {
    const { version } = await this.nodes.call("cache/put", request, { once: true, signal, resumes });
    return version;
  }
}
