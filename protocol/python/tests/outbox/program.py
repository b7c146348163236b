"""A program for `trine-worker`. Its task has no effect but the message that says that it has run."""

import trine

t = trine.connect()


@t.task(queue="q", name="note")
async def note(what: object) -> None:
    await t.queue("ran").send({"args": [what]})
