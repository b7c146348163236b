"""The package against the contract: its generated modules, the golden messages, and the placement of names."""

from __future__ import annotations

import re
import subprocess
import sys
import unittest
from pathlib import Path
from typing import Any

from trine import errors, wire
from trine._client import codec

from .golden import Named, Sample, samples

PACKAGE = Path(__file__).resolve().parents[1]
CONTRACT = PACKAGE.parent / "README.md"


def as_sent(value: Any) -> Any:
    """The value as nodes send it: they leave out the last fields of these while they are empty."""
    growing = (wire.Attributes, wire.QueueLine, wire.QueueShown, wire.ExplainedQueue, wire.HolderView, wire.WaiterView, wire.PeekedMessage)
    requests = (wire.EnqueueBatch, wire.AckBatch, wire.Amend, wire.DeleteQueue, wire.Dequeue, wire.ChangeMessages, wire.EnqueueOptions)
    others = (wire.JobShown, wire.ScheduleLine, wire.Runs, wire.QueueLimits, wire.MoveTask, wire.Delivery, wire.JobSent, wire.Profile)
    with_steps = (wire.MessageFilter, wire.FoundMessage, wire.DeliveryTerms, wire.StepLine, wire.StepEntry, wire.JobRun, wire.JobRecord)
    with_history = (wire.SearchMessages, wire.JobBrief, wire.EraseHistory, wire.AttemptReport, wire.AttemptRecord, wire.JobsFound)
    with_a_flag = (wire.ShowJob, wire.WriteKey)
    if isinstance(value, wire.DeclareTopic) and value.refuse_unrouted is None:
        return (value.topic,)
    if isinstance(value, wire.JobFilter):  # It has all fields of feature level 7, or none.
        level_7_at = value._fields.index("lineage")
        return value if any(value[level_7_at:]) else value[:level_7_at]
    if isinstance(value, (*growing, *others, *requests, *with_steps, *with_history, *with_a_flag)):
        counts = {wire.QueueLine: 2, wire.QueueShown: 2, wire.DeleteQueue: 3, wire.JobShown: 4, wire.ScheduleLine: 2, wire.EnqueueBatch: 2}
        for _ in range(counts.get(type(value), 1)):
            value = value if value[-1] else value[:-1]
    return tuple.__new__(type(value), map(as_sent, value)) if isinstance(value, tuple) else value


def is_said(value: Any, said: Any) -> bool:
    """Whether a value of this package is what the golden file says."""
    if isinstance(said, Named):
        name, content = said
        if name == "Magic":
            return bool(value == "TRNE")
        if isinstance(value, int):  # an error's code
            return errors.CODES[value].__name__ == name
        if isinstance(value, str):
            return value == name and not content
        if isinstance(value, dict):
            ((case, inner),) = value.items()
            # One unnamed value stands for itself.
            return bool(case == name) and (is_said(inner, content) or (len(content) == 1 and is_said(inner, content[0])))
        if type(value) is tuple:  # a struct in a case
            return is_said(value, content)
        return type(value).__name__ == name and is_said(tuple(value), content)
    if isinstance(said, tuple):
        return isinstance(value, tuple) and len(value) == len(said) and all(map(is_said, value, said))
    return bool(value == said) or (said is None and value == "None")


class Golden(unittest.TestCase):
    def read(self, sample: Sample) -> tuple[int, list[Any], list[Any]]:
        """The kind of the frame, what this package reads from its body, and what the golden file says."""
        length, kind, _, command = codec.HEAD.unpack_from(sample.frame)
        self.assertEqual(length + 4, len(sample.frame))
        if length == codec.HEAD_BYTES:
            return kind, [], []
        body = codec.unpack(sample.frame[codec.HEAD.size :])
        of_code: dict[int, Any] = {found.code: message for message, found in wire.COMMANDS.items()}
        said = sample.values
        if kind == wire.REQUEST:
            assert isinstance(body, tuple)
            body = body[-2:]  # a feature level may stand before them
            return kind, [wire.READERS[wire.RequestHeader](body[0]), wire.READERS[of_code[command]](body[1])], [said[0], said[1].values[0]]
        if kind == wire.RESPONSE:
            return kind, [of_code[command].answer(None, body)], [said[0].values[0]]
        if kind == wire.PUSH:
            return kind, [wire.READERS[getattr(wire, said[0].name)](body)], [said[0].values[0]]
        return kind, [wire.READERS[getattr(wire, said[0].name)](body)], said

    def check(self, file: str, least: int) -> None:
        count = 0
        for sample in samples(file):
            if sample.name in ("peer", "push of a newer node"):
                continue  # their bodies are nobody's business
            if sample.name.partition(":")[0].endswith(("apply transfer", "read transfer")):
                continue  # only nodes send these
            with self.subTest(sample.name):
                count += 1
                kind, values, said = self.read(sample)
                self.assertTrue(is_said(tuple(values), tuple(said)), f"{values}\n{said}")
                if sample.name in ("answer to status", "answer to survey", "answer to backup read, the last"):
                    continue  # nodes leave out a field of it
                values = [as_sent(value) for value in values]
                _, _, identity, command = codec.HEAD.unpack_from(sample.frame)
                body = ... if not values else values if kind == wire.REQUEST else values[0]
                if kind == wire.REQUEST and sample.frame[codec.HEAD.size] == 0x93:
                    body = [sample.frame[codec.HEAD.size + 1], *values]
                self.assertEqual(codec.pack(kind, identity, command, body), sample.frame)
        self.assertGreaterEqual(count, least)

    def test_frames(self) -> None:
        self.check("frames", 7)

    def test_handshake(self) -> None:
        self.check("handshake", 4)

    def test_cluster(self) -> None:
        self.check("cluster", 15)

    def test_queue(self) -> None:
        self.check("queue", 40)

    def test_lock(self) -> None:
        self.check("lock", 20)

    def test_cache(self) -> None:
        self.check("cache", 30)


class Generated(unittest.TestCase):
    def test_modules_are_what_the_contract_says(self) -> None:
        ended = subprocess.run([sys.executable, PACKAGE / "generate.py", "--check"], capture_output=True, text=True, check=False)
        self.assertEqual(ended.returncode, 0, ended.stderr)

    def test_bodies_grow_at_their_end(self) -> None:
        read = wire.READERS[wire.Enqueued]
        self.assertEqual(read((41,)), wire.Enqueued(41, False, None))
        self.assertEqual(read((41, True, None, "new", 7)), wire.Enqueued(41, True, None))
        for wrong in [(), ("41",), (True,), 41, None, (41, 0)]:
            with self.subTest(wrong), self.assertRaises(codec.Malformed):
                read(wrong)

    def test_every_shorter_body_is_malformed(self) -> None:
        for sample in samples("queue"):
            body = sample.frame[codec.HEAD.size :]
            for end in range(len(body)):
                with self.assertRaises(codec.Malformed):
                    codec.unpack(body[:end])

    def test_an_unknown_error_is_internal(self) -> None:
        error = errors.error_of((12345, "news", 0, ""))
        self.assertIsInstance(error, errors.Internal)
        self.assertIsInstance(error, errors.Unknown)


class Placement(unittest.TestCase):
    def test_names_are_where_the_contract_says(self) -> None:
        from trine.placement import Ring, hashed, placement_key

        table = CONTRACT.read_text(encoding="utf-8").split("<!-- begin placement -->")[1].split("<!-- end placement -->")[0]
        rows = re.findall(r"^\| (queue|key|lock) \| `(.*?)` \| (.*?) \| `(\w+)` \| (\d+) \| (\d+) \|$", table, re.MULTILINE)
        self.assertEqual(len(rows), len(table.strip().splitlines()) - 2)
        of_3, of_16 = Ring(3), Ring(16)
        for kind, name, *said in rows:
            with self.subTest(name):
                key = placement_key(kind, name)
                found = [f"`{key}`" if key else "(empty)", f"{hashed(key):016x}", str(of_3.group(kind, name)), str(of_16.group(kind, name))]
                self.assertEqual(found, said)


if __name__ == "__main__":
    unittest.main()
