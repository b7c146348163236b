"""Lists the part of the wire contract that the deprecated in-memory cluster models.

That cluster is frozen. A newer command, field or case raises `UnknownCommand` there, since ignoring it would let a wrong test pass.
"""

from ..errors import UnknownCommand

# By type, the number of its first fields or cases that are known. The contract only appends.
KNOWN = {
    "About": 3, "Ack": 3, "AckAndDequeue": 2, "AckBatch": 5, "AckMany": 3, "AckWhich": 2, "Acquire": 10, "Add": 4, "AddExpiring": 4,
    "Amend": 3, "BackOff": 4, "BatchJob": 4, "BatchMessage": 4, "CacheWrite": 3, "CancelJob": 2, "CatchUp": 2, "ChangeSchedule": 3,
    "DeadReason": 4, "Declare": 2, "Delete": 4, "DeletePrefix": 1, "DeleteQueue": 3, "Dequeue": 5, "Enqueue": 4, "EnqueueBatch": 6,
    "EnqueueOptions": 9, "Expired": 2, "ExplainQueue": 2, "Extend": 3, "Fence": 2, "FenceFor": 3, "Flow": 3, "ForceRelease": 1,
    "Get": 1, "GetOrFill": 2, "GiveBack": 2, "HandOff": 3, "Header": 2, "Hold": 4, "IfQueue": 3, "IfToken": 2, "Inspect": 1, "Join": 4,
    "KeyWrite": 2, "LimitBy": 3, "ListFences": 3, "ListKeys": 3, "ListMembers": 3, "ListSchedules": 5, "LockStep": 2, "Member": 3,
    "MessageState": 4, "Mode": 3, "MultiGet": 1, "MultiPut": 1, "Nack": 6, "Observe": 2, "OnCancelled": 2, "OnDead": 3, "OnlyIf": 4,
    "Overflow": 2, "Peek": 4, "Policy": 14, "Purge": 2, "Put": 8, "PutSchedule": 3, "PutScheduleWithin": 2, "QueueReceipt": 2, "Rate": 2, "Receipt": 2,
    "Redrive": 4, "RedriveFilter": 4, "Release": 5, "Renew": 5, "RunJob": 2, "Schedule": 8, "ScheduleChange": 3, "ScheduleWindow": 3, "SetFlow": 2,
    "Setting": 22, "ShowJob": 4, "ShowQueue": 1, "ShowSchedule": 2, "Snooze": 4, "Status": 0, "Submit": 7, "TenantWeight": 2,
    "Timing": 3, "Transact": 7, "Undeclare": 1, "Unfence": 2, "UnfencePrefix": 2, "Unique": 3, "Version": 2, "WhichJob": 2,
    "WriteKey": 4, "WriteKeys": 3,
}
# The exceptions among those.
NEED_A_SERVER = {"if_queue", "in_time", "keeps_declaration", "DeadTo", "Attribute", "NoAttribute"}


def unknown(name: str) -> UnknownCommand:
    return UnknownCommand(f"{name} is not there without a server: test it with the pytest fixture `trine_node`")


def check_known(kind: str, index: int, name: str) -> None:
    """Refuses a field or case that would be ignored. A type that is not listed can only be within such a one."""
    if name in NEED_A_SERVER or (kind in KNOWN and index >= KNOWN[kind]):
        raise unknown(name)
