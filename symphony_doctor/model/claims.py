"""Statements of findings about clients and data, in a form that can be tried on the cluster."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class ClaimKind(StrEnum):
    """What a finding states to be so now. A prediction, such as the effect of the next start, is not a claim."""

    LOGIN_FAILS = "login-fails"
    """users cannot log in through the nodes"""
    WRITE_FAILS = "write-fails"
    """clients cannot write through the nodes"""
    LOST = "lost"
    """messages that the streams had are on no disk"""
    ONLY_COPY = "only-copy"
    """only the nodes have the data of the streams, which would be lost with them"""


class Claim(Struct, frozen=True):
    """A statement of a finding. An empty ``nodes``, ``accounts`` or ``streams`` stands for all of them.

    ``accounts`` are public keys. Each of the ``streams`` is the public key of its account and its name.
    """

    kind: ClaimKind
    nodes: tuple[str, ...] = ()
    accounts: tuple[str, ...] = ()
    streams: tuple[tuple[str, str], ...] = ()
