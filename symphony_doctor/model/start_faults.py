"""Faults that findings predict for the next start of a node. The gate refuses to stop such a node."""

from __future__ import annotations

from enum import Enum, auto

from msgspec import Struct


class StartFaultKind(Enum):
    """The kind of fault that a node would have after its next start."""

    CONFIGURATION = auto()
    """it would not start, or could not hold its data"""
    CERTIFICATE = auto()
    """it could not open its routes"""
    UNKNOWN = auto()
    """a check that decides this has failed"""


class StartFault(Struct, frozen=True):
    """A reason why a node would not start, rejoin or hold its data. The engine sets the ``code`` of the check.

    ``reason`` is a clause about the files that the next start loads, and not about the running server: the repair of
    these files must end the fault.
    """

    node: str
    reason: str
    kind: StartFaultKind = StartFaultKind.CONFIGURATION
    code: str = ""
