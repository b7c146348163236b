"""Runs tasks: `trine-worker app:t`.

    supervisor --> child, keeper      start and replace the processes, and report on the jobs of one that has ended
        |      --> retired            the old processes that still finish their jobs
        |      --> replays            in which groups the jobs of a process that has died run again
        | journal                     the jobs of a process, in shared memory
    process --> runner --> intake     takes as many jobs as can start
                       --> crons      keeps the program's schedules in the cluster
                       --> suspects   keeps last attempts away from jobs that may crash the machine
                       --> trine._reporting.attempts   sends tracebacks to the history, and announces the worker
                       --> clock      the time for all of these, which a test can replace
                       --> pool --> attempt --> execution, threads    run the function to a verdict
                                            --> reports               acknowledges the job, or returns it with the reason

SIGTERM and SIGINT stop the worker: it takes no new jobs and finishes those that are running. Jobs that are not done after `grace`, or at a
second signal, are cancelled and given back to their queues.
"""

from .command import configure, load, main, work
from .logs import Lines
from .runner import Worker

__all__ = ["Lines", "Worker", "configure", "load", "main", "work"]
