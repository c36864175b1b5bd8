"""Causes that checks name in ``explained_by``."""

from __future__ import annotations

from functools import partial

from symphony_doctor.api import Because, Same, Severity


def _causes(same: Same, *codes: str, kind: str | None = None, severity: Severity | None = None) -> tuple[Because, ...]:
    """Return a cause for each check code. ``same`` is what a finding of that check must share with its symptom."""
    return tuple(Because(code, same, kind, severity) for code in codes)


# These functions take codes of checks. Their names say what a cause must share with the finding that it explains.
anywhere = partial(_causes, Same.CLUSTER)
on_same_node = partial(_causes, Same.NODES)
of_same_account = partial(_causes, Same.ACCOUNT)
of_same_subject = partial(_causes, Same.SUBJECT)
of_account_on_node = partial(_causes, Same.NODES | Same.ACCOUNT)
of_subject_on_node = partial(_causes, Same.NODES | Same.SUBJECT)

REPLACED_IDENTITY = anywhere("ID008", "ID009")
"""Files or servers have another identity than the data on their nodes."""

IDENTITY = on_same_node("ID008", "ID009", "ID004", "ID001", "ID002")
"""A node with another identity takes no part in the cluster: whatever else it lacks follows from that."""

DIVIDED = (*REPLACED_IDENTITY, *anywhere("ID004", "ID001", "ID002"))
"""Among nodes of several identities no account and no stream can be compared until that is repaired."""

REJECTED = Because("ID007", Same.CLUSTER)
"""Nodes have several identities, and the files that would show which were not read."""

ISOLATED = (*IDENTITY, REJECTED, *on_same_node("RT001", "RT004", "RT008", "RT007"))
"""A node that the others refuse on their routes."""

FULL_DISK = Because("JS009", Same.NODES, kind="file", severity=Severity.ERROR)
"""A disk without room: a server stops storing, and in the end turns its JetStream off."""

STORE_FAILS = (
    FULL_DISK,
    *on_same_node("JS009", kind="node", severity=Severity.ERROR),
    *on_same_node("DL008", "JS037", "JS038", "JS017"),
    *on_same_node("SV006", kind="node"),
    *on_same_node("SV007"),
    *on_same_node("SV009", kind="node"),
    *on_same_node("SY005"),
)
"""A store that the server of a node cannot use, or not in time."""

STORE_OUTDATED = (*STORE_FAILS, *on_same_node("SV014"))
"""A server that cannot use its store, or no longer applies changes to it."""

SLOW_SERVER = (*anywhere("SV007"), *anywhere("SV009", kind="node"))
"""A server that answers late: leaders move, and the others wait for it."""

DOWN = on_same_node("QU001", "QU002", "QU004")
"""A node that is down."""

LESS_REDUNDANT = anywhere("QU002", "QU004")
"""Some node is down, and the majority is up all the same."""

AT_RISK = (*on_same_node("DL001", "DL003"), *anywhere("DL002", "DL004", "DL005", "DL008", "JS013", "JS020"))
"""Data that the next step could destroy: no stream is changed before it is safe."""

UNCHANGEABLE = (*AT_RISK, *DIVIDED, *anywhere("RT004", "QU001", "JS006", "K8010"))
"""Streams cannot be changed, or a change would copy the wrong data."""

EXPIRED = Because("ID006", Same.ACCOUNT, severity=Severity.ERROR)
"""An account whose JWT has expired: its streams cannot be changed, and a server that starts does not load them."""

DELETED = Because("AC012", Same.ACCOUNT)
"""An account that some nodes have deleted: they have stopped its streams."""

STORED = (EXPIRED, DELETED, *on_same_node("CF004", "AC010"), *of_account_on_node("AC001", "AC003"))
"""The causes that keep a node from storing the streams of its accounts."""

UNUSABLE = (*anywhere("QU001", "JS006", "JS004"), *LESS_REDUNDANT)
"""Clients that cannot reach a stream use no consumer."""

DISCONNECTED = (
    *anywhere("QU001"),
    *DIVIDED,
    *LESS_REDUNDANT,
    *anywhere("JS006", "JS004", "JS005"),
    *of_same_account("AC011"),
    *anywhere("AC011", severity=Severity.ERROR),
    *of_same_account("AC012"),
    *anywhere("RT006", "RT011", "RT001", "RT004", "CF002"),
    *on_same_node("CF003", "CF004"),
    *of_account_on_node("AC001", "AC003"),
    *anywhere("JS007"),
    # a clock that is set forward makes every silence as long
    *on_same_node("SV002"),
)
"""Faults that disconnect a mirror or a source from its origin."""

UNFORMED = anywhere("DL001", "RT002", kind="cluster")
"""A single instance has the data, and the other nodes have not joined it yet."""
