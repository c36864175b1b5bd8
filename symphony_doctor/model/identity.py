"""Cryptographic identity: the public claims of JWTs, and references to seeds without their secrets."""

from __future__ import annotations

from typing import Generic, TypeVar

from msgspec import Struct

from symphony_doctor.model.reason import EvidenceState

T_co = TypeVar("T_co", covariant=True)

_UNREAD = frozenset(
    map(str, (EvidenceState.TIMED_OUT, EvidenceState.INTERRUPTED, EvidenceState.DENIED, EvidenceState.NOT_ASKED))
)


class Located(Struct, Generic[T_co], frozen=True):
    """A value and its location, as ``FILE:LINE:COLUMN``."""

    value: T_co
    where: str


class Tier(Struct, frozen=True):
    """An account's limits for streams with this number of replicas. -1 is unlimited; so is 0 streams or consumers."""

    replicas: int
    max_memory: int
    max_file: int
    max_streams: int
    max_consumers: int
    max_stream_memory: int = 0
    max_stream_file: int = 0
    """the largest ``max_bytes`` of one stream; no limit unless it is positive"""
    max_bytes_required: bool = False


class Share(Struct, frozen=True, order=True, gc=False):
    """An export, or an import from ``account``, of ``type`` service or stream. ``subject`` is the exporter's."""

    type: str = ""
    subject: str = ""
    account: str = ""
    activation: tuple[str, int, int] | None = None
    """of an import: the issuer of its token, and the times of issue and expiry (0 for never)"""
    is_private: bool = False
    revocations: tuple[tuple[str, int], ...] = ()


class Token(Struct, frozen=True):
    """The public claims of an operator, account or user JWT.

    Times are Unix seconds, ``None`` if the claim is not set. ``digest`` is the SHA-256 of the encoded JWT.
    ``grants_jetstream`` is ``None`` except in account JWTs. ``signature_valid`` covers the signature by ``issuer``, not
    the chain. ``max_memory`` and ``max_file`` are the bytes that an account may store, counting each replica; -1 means
    unlimited, or limited by tiers. ``tiers`` are the JetStream limits by number of replicas; a tier with 0 replicas
    applies to all streams. ``max_connections`` limits the clients on all servers together; -1 is unlimited. ``account``
    is the account of a user. ``revocations`` are pairs of a user, or ``*``, and a time: JWTs issued up to that time are
    revoked. ``exports`` are the kinds of the account's exports, service and stream. ``imports`` are pairs of an
    exporting account and a kind. Both are ``None`` if unknown, as in older bundles.
    """

    kind: str
    subject: str
    issuer: str
    name: str
    issued_at: int | None
    expires_at: int | None
    not_before: int | None
    token_id: str
    signing_keys: tuple[str, ...]
    strict_signing: bool
    system_account: str | None
    grants_jetstream: bool | None
    signature_valid: bool
    digest: str
    max_memory: int = -1
    max_file: int = -1
    max_connections: int = -1
    tiers: tuple[Tier, ...] = ()
    account: str | None = None
    revocations: tuple[tuple[str, int], ...] = ()
    exports: tuple[str, ...] | None = None
    imports: tuple[tuple[str, str], ...] | None = None
    scoped_keys: tuple[str, ...] = ()
    """those of the ``signing_keys`` that dictate the permissions of their users"""
    key_salt: str = ""
    """the salt of the signing key that ``credentials`` or ``--lasting-keys`` has added to an account"""
    shares: tuple[Share, ...] | None = None
    """each export and import, with ``OWN_NAME`` for the account's key in imported subjects; ``None`` if unknown"""
    temporary_keys: tuple[tuple[str, str], ...] = ()
    """the doctor's temporary signing keys, each with the id of the process that has added it"""

    def has_revoked(self, user: Token) -> bool:
        """Tell whether the account has revoked the JWT of one of its users."""
        return any(
            subject in {user.subject, "*"} and (user.issued_at or 0) <= until for subject, until in self.revocations
        )


class Flaw(Struct, frozen=True):
    """The reason why a text is not a valid JWT, and a description of the content found."""

    reason: str
    detail: str

    @property
    def is_unread(self) -> bool:
        """Tell whether the JWT was not read or cannot be verified, so that no check may report it as invalid."""
        return self.reason in _UNREAD


class SeedReference(Struct, frozen=True):
    """A seed in a configuration file, identified by its public key."""

    kind: str
    public_key: str
    where: str


class OperatorIdentity(Struct, frozen=True):
    """The trust root of a node: the operator keys its server trusts."""

    keys: tuple[str, ...]
    tokens: tuple[Token, ...]


class Preloaded(Struct, frozen=True):
    """One entry of ``resolver_preload``."""

    account: str
    token: Token | Flaw
    where: str
