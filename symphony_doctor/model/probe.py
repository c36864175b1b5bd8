"""Results of `probe`: what a client could do through each node and each public address."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing

BUCKET_PREFIX: Final = "symphony_doctor_probe_"
"""The start of the name of each bucket of `probe`. 16 random hexadecimal digits follow."""


def is_probe_stream(name: str) -> bool:
    """Tell whether a stream has a name that is reserved for the buckets of `probe`."""
    digits = name.removeprefix(f"KV_{BUCKET_PREFIX}")
    return digits != name and re.fullmatch("[0-9a-f]{16}", digits) is not None


class ProbeStep(Struct, frozen=True):
    """One step of a probe. It took ``seconds``, or ended with ``failure``. With neither, it was not tried.

    With ``is_fault``, a client of the cluster fails too. Otherwise the cause is the doctor's access or its machine.
    """

    seconds: float | None = None
    failure: Missing | None = None
    is_fault: bool = False

    @property
    def is_passed(self) -> bool:
        """Tell whether the step was tried and succeeded."""
        return self.seconds is not None


NOT_TRIED: Final = ProbeStep()


class ProbeClient(Struct, frozen=True):
    """The steps of one connection. ``name`` is that of its node, or the URL of a public address.

    ``node`` is the node that accepted the connection; empty if that is unknown. ``messages`` has the delivery to each
    other client, by its name. ``read`` is of the value that another client wrote.
    """

    name: str
    is_public: bool = False
    node: str = ""
    login: ProbeStep = NOT_TRIED
    messages: tuple[tuple[str, ProbeStep], ...] = ()
    write: ProbeStep = NOT_TRIED
    read: ProbeStep = NOT_TRIED


class ProbeBucket(Struct, frozen=True):
    """The temporary bucket of a probe. ``leftovers`` has the removal of each bucket of an earlier probe."""

    name: str = ""
    replicas: int = 0
    storage: str = "file"
    create: ProbeStep = NOT_TRIED
    remove: ProbeStep = NOT_TRIED
    leftovers: tuple[tuple[str, ProbeStep], ...] = ()


class OidcProvider(Struct, frozen=True):
    """The discovery document at ``url``, of the ``issuer`` that ``nodes`` configure at ``where``.

    The fields from ``reported_issuer`` on are from the document; ``None`` if it omits them.
    """

    issuer: str
    url: str
    where: str
    nodes: tuple[str, ...]
    fetch: ProbeStep = NOT_TRIED
    is_untrusted: bool = False
    """no CA certificate of the doctor's machine has signed the provider's certificate"""
    is_not_found: bool = False
    """the provider responds, but has no document at this path"""
    reported_issuer: str | None = None
    challenge_methods: tuple[str, ...] | None = None
    signing_algorithms: tuple[str, ...] | None = None
    scopes: tuple[str, ...] | None = None


class ProbeResults(Struct, frozen=True):
    """All results of a probe. ``account`` is the public key of the user's account, and ``source`` the user's file."""

    account: str = ""
    source: str = ""
    clients: tuple[ProbeClient, ...] = ()
    bucket: ProbeBucket = ProbeBucket()
    providers: Evidence[tuple[OidcProvider, ...]] = NOT_ASKED
    is_own_user: bool = False
    """the doctor made the user from the seed of the Symphony account"""
