// The operations on the package.

import { Trine } from "trine";
import { Missing, type Operations, times } from "./operations.js";

const RESULT_MS_MAX = 120_000;
const trine = new Trine();

export const onTrine: Operations = {
  send({ name }, data) {
    const task = trine.task<unknown>(name, { queue: name });
    return { call: () => task.send(data) };
  },

  burst({ name, units }, data) {
    const task = trine.task<unknown>(name, { queue: name });
    return { call: () => Promise.all(times(units, () => task.send(data))) };
  },

  send_many({ name, units }, data) {
    const task = trine.task<unknown>(name, { queue: name });
    return { call: () => task.sendMany(times(units, () => data)) };
  },

  /** The worker runs throughout, so its start and its end are not timed. The queue is paused while it is filled. */
  async worker({ name, callers }, data) {
    const own = new Trine();
    const queue = own.queue(name);
    let left = 0;
    let finish = () => {};
    const task = own.task<unknown>(name, { queue: name }, () => {
      if (--left === 0) finish();
    });
    const handled = (count: number) =>
      new Promise<void>((resolve) => {
        left = count;
        finish = resolve;
      });
    const worker = own.worker({ concurrency: callers });
    await Promise.all([handled(1), task.send(data)]);
    return {
      async prepare(count) {
        await queue.pause();
        await task.sendMany(times(count, () => data));
      },
      run: (count) => Promise.all([handled(count), queue.resume()]),
      close: () => worker.close(),
    };
  },

  result({ name }, data) {
    const own = new Trine();
    const task = own.task<unknown, number>(name, { queue: name, keep: 60_000 }, () => 17);
    const worker = own.worker({ concurrency: 32 });
    return { call: async () => task.result(await task.send(data), { timeout: RESULT_MS_MAX }), close: () => worker.close() };
  },

  lock: () => ({ call: (caller) => trine.withLock(`lock-${caller}`, () => {}) }),

  put: ({ name }, data) => ({ call: (caller) => trine.cache.set(`${name}${caller}`, data) }),

  async get({ name }, data) {
    await trine.cache.set(name, data);
    return { call: () => trine.cache.get(name) };
  },

  async near({ name }, data) {
    const { near } = trine as { near?: { get(key: string): unknown } };
    if (!near) throw new Missing("the package has no client-side cache");
    await trine.cache.set(name, data);
    return { call: () => near.get(name) };
  },
};
