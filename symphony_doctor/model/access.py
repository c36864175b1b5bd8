"""Access to the servers of a cluster: the means that a run has used, and the keys that can sign users."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.identity import Token

SYSTEM_FILE: Final = "system.creds"
REPAIR_FILE: Final = "repair.creds"
"""The files that ``symphony-doctor credentials`` writes by default, without and with ``--repair``."""


class Means(StrEnum):
    """A way to query the state of the servers, in order of preference."""

    SYSTEM_CREDENTIALS = "system credentials"
    SYSTEM_SEED = "system seed"
    MONITORING_PORT = "monitoring port"
    SYMPHONY_SEED = "symphony seed"
    ACCOUNT_CREDENTIALS = "account credentials"
    META_LOG = "meta log"

    @property
    def is_system(self) -> bool:
        """Tell whether this means is a user of the system account."""
        return self in {Means.SYSTEM_CREDENTIALS, Means.SYSTEM_SEED}


class UsedAccess(Struct, frozen=True):
    """A means that a run has used. ``source`` is its file, and ``account`` the public key of the user's account.

    ``failure`` is the reason why the supplied credentials could not be used.
    """

    means: Means
    source: str = ""
    account: str = ""
    failure: Missing | None = None


class RefusedLogin(Struct, frozen=True):
    """A login of the doctor that a server refused. ``account`` is the public key of the user's account, if known."""

    server_name: str
    account: str
    refusal: Missing
    is_accepted_elsewhere: bool = False
    """another server has let the same user in"""


def user_signers(account: Token, operators: Iterable[Token]) -> frozenset[str]:
    """Return the public keys that can sign users of an account and choose their permissions.

    A scoped signing key dictates the permissions. The account's own key counts unless an operator demands signing keys.
    """
    keys = frozenset(account.signing_keys).difference(account.scoped_keys)
    if any(operator.strict_signing for operator in operators):
        return keys
    return keys | {account.subject}


def account_signers(operators: Iterable[Token]) -> frozenset[str]:
    """Return the public keys that can sign the JWTs of accounts."""
    keys: set[str] = set()
    for operator in operators:
        keys.update(operator.signing_keys)
        if not operator.strict_signing:
            keys.add(operator.subject)
    return frozenset(keys)
