"""The facts that a client needs of each command. Written by generate.py from protocol/schema.json: do not edit."""

from typing import Literal, NamedTuple, TypeAlias

from . import wire

Path: TypeAlias = tuple[str, ...]
"""The fields and cases that lead to a part of a request, and `*` for each element of a list."""


class Spec(NamedTuple):
    answered_by: Literal["Connection", "Node", "Cache", "Leader", "Log"]
    writes: bool
    """Whether it changes more than which locks and deliveries its client holds."""
    wait: Path
    """The milliseconds that add to its deadline."""
    group: int | Literal["group"] | None = None
    """Its group, or the field that has it."""
    names: tuple[tuple[str, Path], ...] = ()
    """Otherwise the names that choose its group, each with its kind."""


SPECS: dict[type, Spec] = {
    wire.Status: Spec("Node", False, (), None),
    wire.OpenSession: Spec("Log", False, (), "group"),
    wire.KeepAlive: Spec("Log", False, (), "group"),
    wire.Reshape: Spec("Log", True, (), 0),
    wire.Transfer: Spec("Leader", True, (), "group"),
    wire.Backup: Spec("Leader", False, (), "group"),
    wire.BackupRead: Spec("Node", False, (), None),
    wire.ListRefusals: Spec("Node", False, (), None),
    wire.BackupReplica: Spec("Node", False, (), "group"),
    wire.Survey: Spec("Node", False, (), None),
    wire.Examine: Spec("Node", False, (), None),
    wire.NoteBackup: Spec("Node", False, (), None),
    wire.HoldMoves: Spec("Node", False, (), None),
    wire.Enqueue: Spec("Log", True, (), names=(("queue", ("queue",)), ("lock", ("if_token", "lock")))),
    wire.Dequeue: Spec("Log", False, ("wait_ms",), names=(("queue", ("queue",)),)),
    wire.Ack: Spec("Log", True, (), names=(("queue", ("queue",)), ("lock", ("if_token", "lock")))),
    wire.Extend: Spec("Log", False, (), names=(("queue", ("queue",)),)),
    wire.Nack: Spec("Log", False, (), names=(("queue", ("queue",)), ("lock", ("if_token", "lock")))),
    wire.AckMany: Spec("Log", True, (), names=(("queue", ("queue",)), ("lock", ("if_token", "lock")))),
    wire.Declare: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Undeclare: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.SetFlow: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Purge: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Redrive: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Peek: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.ListQueues: Spec("Leader", False, (), "group"),
    wire.ShowQueue: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.ExplainQueue: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.HandOff: Spec("Log", True, (), names=(("queue", ("ack", "queue")), ("queue", ("enqueue", "queue")), ("lock", ("enqueue", "if_token", "lock")), ("lock", ("lock", "Release", "lock")), ("lock", ("lock", "Release", "also", "*")), ("lock", ("lock", "Renew", "lock")), ("lock", ("lock", "Renew", "also", "*")))),
    wire.Subscribe: Spec("Connection", False, (), names=(("queue", ("queue",)),)),
    wire.Credit: Spec("Connection", False, (), None),
    wire.Unsubscribe: Spec("Connection", False, (), None),
    wire.GiveBack: Spec("Log", False, (), names=(("queue", ("queue",)),)),
    wire.Transact: Spec("Log", True, (), names=(("queue", ("if_delivery", "queue")), ("queue", ("ack", "queue")), ("queue", ("enqueue", "queue")), ("lock", ("enqueue", "if_token", "lock")), ("lock", ("lock", "Release", "lock")), ("lock", ("lock", "Release", "also", "*")), ("lock", ("lock", "Renew", "lock")), ("lock", ("lock", "Renew", "also", "*")), ("lock", ("fence", "resource")), ("key", ("write", "Put", "key")), ("lock", ("write", "Put", "if_token", "lock")), ("key", ("write", "Delete", "key")), ("lock", ("write", "Delete", "if_token", "lock")), ("key", ("write", "Add", "key")), ("lock", ("write", "Add", "if_token", "lock")))),
    wire.Repartition: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Submit: Spec("Log", True, (), names=(("queue", ("enqueue", "queue")), ("lock", ("enqueue", "if_token", "lock")), ("queue", ("if_delivery", "queue")), ("queue", ("member", "queue")))),
    wire.ShowJob: Spec("Leader", False, ("wait_ms",), names=(("queue", ("queue",)),)),
    wire.CancelJob: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.RunJob: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.ListMembers: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.Amend: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Snooze: Spec("Log", False, (), names=(("queue", ("queue",)),)),
    wire.Hold: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.DeleteQueue: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.PutSchedule: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.ChangeSchedule: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.ShowSchedule: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.ListSchedules: Spec("Leader", False, (), "group"),
    wire.EnqueueBatch: Spec("Log", True, (), names=(("queue", ("queue",)), ("queue", ("messages", "*", "job", "member", "queue")), ("lock", ("if_token", "lock")), ("queue", ("if_delivery", "queue")))),
    wire.AckBatch: Spec("Log", True, (), names=(("queue", ("queue",)), ("lock", ("if_token", "lock")))),
    wire.AckAndDequeue: Spec("Log", True, (), names=(("queue", ("ack", "queue")), ("lock", ("ack", "if_token", "lock")), ("queue", ("dequeue", "queue")))),
    wire.RankQueues: Spec("Leader", False, (), "group"),
    wire.CountDead: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.FindDead: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.RedriveNoted: Spec("Log", True, (), names=(("queue", ("redrive", "queue")),)),
    wire.ListConsumers: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.Receive: Spec("Log", False, ("dequeue", "wait_ms"), names=(("queue", ("dequeue", "queue")),)),
    wire.Retime: Spec("Log", False, (), names=(("queue", ("queue",)),)),
    wire.StartMove: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.CancelMove: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.SettleMove: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.ListSources: Spec("Leader", False, (), "group"),
    wire.PeekMove: Spec("Leader", False, (), names=(("queue", ("queue",)),)),
    wire.RecordMove: Spec("Log", True, (), names=(("queue", ("queue",)),)),
    wire.Acquire: Spec("Log", False, (), names=(("lock", ("lock",)), ("lock", ("also", "*")))),
    wire.Release: Spec("Log", False, (), names=(("lock", ("lock",)), ("lock", ("also", "*")))),
    wire.Renew: Spec("Log", False, (), names=(("lock", ("lock",)), ("lock", ("also", "*")))),
    wire.Inspect: Spec("Leader", False, (), names=(("lock", ("lock",)),)),
    wire.Cancel: Spec("Log", False, (), names=(("lock", ("lock",)), ("lock", ("also", "*")))),
    wire.ForceRelease: Spec("Log", True, (), names=(("lock", ("lock",)),)),
    wire.Fence: Spec("Log", True, (), names=(("lock", ("resource",)),)),
    wire.ExplainLock: Spec("Leader", False, (), names=(("lock", ("lock",)),)),
    wire.ExplainClient: Spec("Leader", False, (), "group"),
    wire.ListLocks: Spec("Leader", False, (), "group"),
    wire.Observe: Spec("Leader", False, (), names=(("lock", ("lock",)),)),
    wire.FenceFor: Spec("Log", True, (), names=(("lock", ("resource",)),)),
    wire.Unfence: Spec("Log", True, (), names=(("lock", ("resource",)),)),
    wire.UnfencePrefix: Spec("Log", True, (), "group"),
    wire.ListFences: Spec("Leader", False, (), "group"),
    wire.Get: Spec("Cache", False, (), names=(("key", ("key",)),)),
    wire.Put: Spec("Cache", True, (), names=(("key", ("key",)), ("lock", ("if_token", "lock")))),
    wire.Delete: Spec("Cache", True, (), names=(("key", ("key",)), ("lock", ("if_token", "lock")))),
    wire.WriteBack: Spec("Cache", False, (), names=(("key", ("key",)),)),
    wire.WriteBackAll: Spec("Cache", False, (), "group"),
    wire.Add: Spec("Cache", True, (), names=(("key", ("key",)), ("lock", ("if_token", "lock")))),
    wire.GetOrFill: Spec("Cache", False, (), names=(("key", ("key",)),)),
    wire.MultiGet: Spec("Cache", False, (), None),
    wire.MultiPut: Spec("Cache", True, (), None),
    wire.ListKeys: Spec("Leader", False, (), "group"),
    wire.DeletePrefix: Spec("Cache", True, (), None),
    wire.Explain: Spec("Cache", False, (), names=(("key", ("key",)),)),
    wire.Evacuate: Spec("Leader", True, (), "group"),
    wire.GetCopy: Spec("Cache", False, (), names=(("key", ("key",)),)),
    wire.KeepCopies: Spec("Cache", False, (), "group"),
    wire.DropCopies: Spec("Cache", False, (), "group"),
    wire.AddExpiring: Spec("Cache", True, (), names=(("key", ("key",)), ("lock", ("if_token", "lock")))),
    wire.WriteKeys: Spec("Log", True, (), names=(("key", ("writes", "*", "Put", "key")), ("lock", ("writes", "*", "Put", "if_token", "lock")), ("key", ("writes", "*", "Delete", "key")), ("lock", ("writes", "*", "Delete", "if_token", "lock")))),
    wire.EndFills: Spec("Leader", False, (), "group"),
    wire.ReportCopies: Spec("Cache", False, (), "group"),
}
