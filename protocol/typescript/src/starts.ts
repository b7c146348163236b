// Decides whether the main thread starts a job, or the background thread gives it back.
//
// When the event loop is blocked, the background thread gives back the jobs that have not started. If it said so in a message, the main
// thread could wake up and start such a job before it reads that, and the job would run here and in another worker. So each job that is
// handed over has a cell in shared memory, which holds the job's id until one of the threads claims it.

/** The cells of one intake: one for each slot. */
export type StartCells = Int32Array;

export function newStartCells(slots: number): StartCells {
  return new Int32Array(new SharedArrayBuffer(slots * Int32Array.BYTES_PER_ELEMENT));
}

export function offer(cells: StartCells, cell: number, id: number): void {
  Atomics.store(cells, cell, id);
}

/** Returns true at most once for each offer. */
export function claim(cells: StartCells, cell: number, id: number): boolean {
  // A cell has only the low 32 bits of an id.
  const offered = id | 0;
  // Any value but the id would do.
  const claimed = ~offered;
  return Atomics.compareExchange(cells, cell, offered, claimed) === offered;
}
