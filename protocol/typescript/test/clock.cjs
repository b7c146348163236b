// A clock for the package. It keeps running, because the nodes and the network do, and also jumps ahead when a test says so.

exports.testClock = () => {
  const pending = new Map();
  let aheadMs = 0;
  const now = () => Number(process.hrtime.bigint()) / 1e6 + aheadMs;

  function cancel(timer) {
    clearTimeout(timer);
    pending.delete(timer);
  }

  function fire(timer) {
    const call = pending.get(timer)?.call;
    cancel(timer);
    call?.();
  }

  return {
    now,
    clearTimeout: cancel,
    setTimeout(call, ms) {
      const timer = setTimeout(() => fire(timer), ms);
      pending.set(timer, { call, dueAt: now() + ms });
      return timer;
    },
    /** Fires the timers that become due, in their order. The others keep their real time, unless a later jump reaches them. */
    advance(ms) {
      aheadMs += ms;
      const due = [...pending].filter(([, { dueAt }]) => dueAt <= now());
      due.sort(([, one], [, other]) => one.dueAt - other.dueAt);
      for (const [timer] of due) fire(timer);
    },
  };
};

/** Covers the pauses between the tries of a call. */
const SHORT_MS = 100;

/**
 * A clock that moves only when a test says so. However slow the machine is, no deadline passes, and no try is joined by another. Only short
 * timers also fire by themselves.
 */
exports.stoppedClock = () => {
  const pending = new Map();
  let nowMs = 0;

  function cancel(timer) {
    clearTimeout(timer);
    pending.delete(timer);
  }

  function fire(timer) {
    const { call } = pending.get(timer);
    cancel(timer);
    call();
  }

  return {
    now: () => nowMs,
    isWaiting: () => pending.size > 0,
    clearTimeout: cancel,
    setTimeout(call, ms) {
      const timer = ms <= SHORT_MS ? setTimeout(() => fire(timer), ms) : setTimeout(() => {}, 0);
      pending.set(timer, { call, dueAt: nowMs + ms });
      return timer;
    },
    /** Fires each timer at its time, including those that are set on the way. */
    advance(ms) {
      const end = nowMs + ms;
      for (;;) {
        const [first] = [...pending].sort(([, one], [, other]) => one.dueAt - other.dueAt);
        if (!first || first[1].dueAt > end) break;
        nowMs = first[1].dueAt;
        fire(first[0]);
      }
      nowMs = end;
    },
  };
};
