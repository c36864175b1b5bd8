"""Turns the text of a JWT into a ``Token``, each distinct text once."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from symphony_doctor.formats.nats.jwt import JetStreamLimits, Jwt, JwtError, JwtErrorReason, decode
from symphony_doctor.model.evidence import EvidenceState
from symphony_doctor.model.identity import Flaw, Share, Tier, Token
from symphony_doctor.sources.node.stream_configs import Interner


class TokenReader:
    """A caching JWT decoder. Nodes and samples mostly have equal JWTs, and each is verified only once."""

    def __init__(self) -> None:
        self._decoded: dict[bytes, Token | Flaw] = {}
        self.once = Interner()

    def __call__(self, text: bytes | str) -> Token | Flaw:
        """Return the claims, or why the text is not a valid JWT."""
        data = text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text
        digest = hashlib.sha256(data).digest()  # it takes less memory than the text
        if digest not in self._decoded:
            try:
                self._decoded[digest] = token_of(decode(data))
            except JwtError as error:
                # a JWT that the doctor cannot verify counts as not read, so that nothing replaces it
                reason = EvidenceState.NOT_ASKED if error.reason is JwtErrorReason.POST_QUANTUM else error.reason
                self._decoded[digest] = Flaw(reason.value, error.detail)
        return self._decoded[digest]

    def count(self) -> int:
        """Return the number of distinct JWTs so far."""
        return len(self._decoded)

    def accounts(self) -> dict[bytes, Token]:
        """Return the newest JWT so far of each account, by the SHA-256 digest of its text."""
        accounts = [
            (digest, token)
            for digest, token in self._decoded.copy().items()
            if isinstance(token, Token) and token.kind == "account"
        ]
        newest: dict[str, tuple[bytes, Token]] = {}
        for digest, token in sorted(accounts, key=_account_and_issue_time):
            newest[token.subject] = digest, token
        return dict(newest.values())


def _account_and_issue_time(decoded: tuple[bytes, Token]) -> tuple[str, float]:
    _, token = decoded
    return token.subject, token.issued_at or 0


def token_of(jwt: Jwt) -> Token:
    """Convert a decoded JWT to a ``Token``, which has only its public claims.

    ``max_memory`` and ``max_file`` are -1 unless the JWT grants JetStream without tiers.
    """
    has_untiered_limits = jwt.jetstream and jwt.jetstream.grants_jetstream and not jwt.jetstream.tiers
    limits = jwt.jetstream if has_untiered_limits else None
    return Token(
        kind=jwt.kind,
        subject=jwt.subject,
        issuer=jwt.issuer,
        name=" ".join(jwt.name.splitlines()),  # it only labels the key, and must not add lines to a report
        issued_at=jwt.issued_at,
        expires_at=jwt.expires_at,
        not_before=jwt.not_before,
        token_id=jwt.jti,
        signing_keys=jwt.signing_keys,
        strict_signing=jwt.strict_signing_key_usage,
        system_account=jwt.system_account,
        grants_jetstream=jwt.jetstream.grants_jetstream if jwt.jetstream else None,
        signature_valid=jwt.signature_valid,
        digest=hashlib.sha256(jwt.text.encode()).hexdigest(),
        max_memory=limits.mem_storage if limits else -1,
        max_file=limits.disk_storage if limits else -1,
        max_connections=jwt.max_connections,
        tiers=tuple(_tiers(jwt.jetstream)) if jwt.jetstream else (),
        account=jwt.effective_account if jwt.kind == "user" else None,
        revocations=jwt.revocations,
        **_share_fields(jwt.shares),
        scoped_keys=jwt.scoped_keys,
        key_salt=jwt.key_salt,
        temporary_keys=jwt.temporary_keys,
    )


@lru_cache(maxsize=64)
def _share_fields(shares: tuple[Share, ...]) -> dict[str, Any]:
    """Return the export and import fields of a ``Token``. They are cached, because all user accounts share them."""
    exports = {share.type for share in shares if not share.account}
    imports = {(share.account, share.type) for share in shares if share.account}
    return {"shares": shares, "exports": tuple(sorted(exports)), "imports": tuple(sorted(imports))}


def _tiers(limits: JetStreamLimits) -> Iterator[Tier]:
    """Yield the JetStream tiers of an account. Limits without tiers become tier 0, which covers all streams."""
    for name, tier in limits.tiers or (("R0", limits),):
        replicas = name.removeprefix("R")  # the tier R3 is for streams with 3 replicas
        is_valid_name = replicas.isdecimal() and len(replicas) == 1
        if tier.grants_jetstream and is_valid_name:
            yield Tier(
                int(replicas),
                tier.mem_storage,
                tier.disk_storage,
                tier.streams,
                tier.consumer,
                tier.mem_max_stream_bytes,
                tier.disk_max_stream_bytes,
                tier.max_bytes_required,
            )
