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
