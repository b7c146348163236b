"""Runs tasks: `trine-worker app:t`.

    supervisor --> child, keeper      start and replace the processes, and report on the jobs of one that has ended
        | journal                     the jobs of a process, in shared memory
    process --> runner --> intake     takes as many jobs as can start
                       --> crons      keeps the program's schedules in the cluster
                       --> pool --> attempt --> execution, threads    run the function to a verdict
                                            --> reports               acknowledges the job, or returns it with the reason

SIGTERM and SIGINT stop it: it takes no new jobs and finishes those that run. What is not done after `grace` is cancelled and given back, and so is
everything after a second signal.
"""

from .command import configure, load, main, work
from .logs import Lines
from .runner import Worker

__all__ = ["Lines", "Worker", "configure", "load", "main", "work"]
