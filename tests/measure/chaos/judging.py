"""What the doctor may say of a set of faults, and what it must. A pure function of the plan and the report.

The check of scoring. Looked at are the root findings: those above info that no other finding explains.

- A root finding is right if it belongs to an injected fault by its code and by its nodes: every node that it
  names is one that a fault with that code was done to. RT006 is about two nodes: it is right if two nodes that were
  set apart are its two, or one of its two was cut off from all others. CF008 names both of two nodes that differ where
  the symphony.config of all others was made unreadable: by itself none of the two is the odd one.
- Any other root finding is an extra one; one that is critical is a false root at critical.
- A fault is found if a finding of one of its codes names its nodes, as a root or explained by another. Where two faults
  hide each other (``HIDDEN``), the hidden one need not be found. Any other fault that is not found is missed.
- A seed is right if nothing is extra, nothing is missed, and nothing crashed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .plan import DOWN, Fault, Plan

_QUORUM = ("QU001", "QU002", "QU004")
CODES: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(DOWN, _QUORUM),
    "split": ("RT006",),
    "apart": ("RT006",),
    "one-way": ("RT006",),
    "slow-disk": ("JS003", "SV004", "SV006", "SV007"),
    "full-disk": ("JS009", "CF002"),
    "twice": ("RT004",),
    "backup": ("CF008", "AC001"),
    "clock": ("SV002",),
    "jwt-deleted": ("AC001",),
    "jwt-truncated": ("AC003",),
    "stream-deleted": ("JS002",),
    "meta-truncated": ("JS010",),
    "config-deleted": ("CF001",),
    "config-truncated": ("CF001",),
    "symphony-config-deleted": ("CF001",),
    "symphony-config-truncated": ("CF001",),
}
"""The codes under which a fault is told."""

HIDDEN: dict[str, tuple[str, ...]] = {"clock": DOWN}
"""Faults that cannot be seen on a node on which one of the others was made: who does not answer tells no time."""


@dataclass(frozen=True)
class Verdict:
    """Roots and extras are (code, severity, nodes); missed and hidden are (kind, nodes)."""

    roots: tuple[tuple[str, str, tuple[str, ...]], ...]
    extra: tuple[tuple[str, str, tuple[str, ...]], ...]
    missed: tuple[tuple[str, tuple[str, ...]], ...]
    hidden: tuple[tuple[str, tuple[str, ...]], ...]
    crashed: int

    @property
    def right(self) -> bool:
        """Nothing extra, nothing missed, nothing crashed."""
        return not self.extra and not self.missed and not self.crashed

    @property
    def false_critical(self) -> bool:
        """A root finding at critical belongs to no fault."""
        return any(severity == "critical" for _, severity, _ in self.extra)


def judge(what: Plan, report: dict[str, Any]) -> Verdict:
    """Judge a report of version 1 by what was really done."""
    found = [
        (each["code"], each["severity"], tuple(sorted({name.partition(" at ")[0] for name in each["nodes"]})))
        for each in report["findings"]
        if each["severity"] != "info"
    ]
    is_root = [each["cause"] is None for each in report["findings"] if each["severity"] != "info"]
    roots = tuple(item for item, root in zip(found, is_root, strict=True) if root)
    unseen = [fault for fault in what.faults if not any(_tells_of(fault, code, nodes) for code, _, nodes in found)]
    hidden = [fault for fault in unseen if _is_hidden(fault, what)]
    return Verdict(
        roots,
        tuple(item for item in roots if not _belongs(item[0], item[2], what)),
        tuple((fault.kind, fault.nodes) for fault in unseen if fault not in hidden),
        tuple((fault.kind, fault.nodes) for fault in hidden),
        report["summary"]["crashed"],
    )


def _tells_of(fault: Fault, code: str, nodes: tuple[str, ...]) -> bool:
    return code in CODES[fault.kind] and set(fault.nodes) <= set(nodes)


def _belongs(code: str, nodes: tuple[str, ...], what: Plan) -> bool:
    mine = [fault for fault in what.faults if code in CODES[fault.kind]]
    if code == "RT006":
        return any(
            fault.nodes[0] in nodes if fault.kind == "split" else set(fault.nodes) == set(nodes) for fault in mine
        )
    if code == "CF008" and mine:
        unreadable = {node for fault in what.faults if fault.kind.startswith("symphony-") for node in fault.nodes}
        left = {f"node{number}" for number in range(1, what.size + 1)} - unreadable
        if len(left) == 2 and set(nodes) == left:
            return True
    return bool(nodes) and set(nodes) <= {node for fault in mine for node in fault.nodes}


def _is_hidden(fault: Fault, what: Plan) -> bool:
    hiding = HIDDEN.get(fault.kind, ())
    return any(other.kind in hiding and set(other.nodes) & set(fault.nodes) for other in what.faults)
