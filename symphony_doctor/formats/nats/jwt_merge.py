"""The claims that several updates of an account would have led to, had the doctor not overwritten one of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from symphony_doctor.formats.nats.jwt import DOCTOR_TAG, Jwt
from symphony_doctor.formats.nats.jwt_change import SIGNING_CLAIMS, claims_of

_ABSENT: Final = object()


def merged_claims(base: Jwt | None, overwritten: Sequence[Jwt], last: Jwt) -> dict[str, Any]:
    """Return the claims of an account's ``last`` update, with the lost changes of earlier updates merged in.

    Another program has updated the account several times, starting from ``base``. Meanwhile the doctor pushed its
    own JWT, which replaced the updates in ``overwritten``.

    If that program reads the account from the resolvers before each update, it may have read the doctor's JWT. Its
    last update then lacks its own earlier changes, so these are merged back in. The doctor's tags in its updates
    reveal such a program.

    Any other program has all its changes in its last update. Only the earlier revocations are added to that, because
    a revocation must never be lost.
    """
    updates = (*overwritten, last)
    writer_reads_resolvers = any(DOCTOR_TAG in str(claims_of(update)["nats"].get("tags")) for update in updates)
    claims = claims_of(last)
    # the issuer, the issue time and the id stay those of the last update, whatever the merge does
    signing_claims = {name: claims[name] for name in SIGNING_CLAIMS if name in claims}
    base_revocations = set(base.revocations) if base else set()
    for earlier in reversed(overwritten):
        if base is not None and writer_reads_resolvers:
            # a three-way merge, in which the later update wins a conflict
            claims = _merge(claims_of(base), claims_of(earlier), claims)
        _add_revocations(claims, set(earlier.revocations) - base_revocations)
    return claims | signing_claims


def _add_revocations(claims: dict[str, Any], added: set[tuple[str, int]]) -> None:
    """Add pairs of user and revocation time to the claims. If a user is revoked already, the later time wins."""
    for user, revoked_at in added:
        revocations = claims["nats"].get("revocations") or {}
        claims["nats"]["revocations"] = revocations | {user: max(revoked_at, revocations.get(user, 0))}


def _merge(original: Any, earlier: Any, later: Any) -> Any:  # noqa: ANN401 - JSON
    """Return a JSON value with the changes that two versions have made to the ``original``: a three-way merge.

    Objects are merged key by key, and lists entry by entry. In any other conflict, the later version wins.
    ``_ABSENT`` stands for a key that a version does not have.
    """
    if earlier == original:
        return later
    if later == original:
        return earlier
    if isinstance(earlier, dict) and isinstance(later, dict):
        return _merge_objects(original if isinstance(original, dict) else {}, earlier, later)
    if isinstance(earlier, list) or isinstance(later, list):
        return _merge_lists(_as_list(original), _as_list(earlier), _as_list(later))
    return later


def _merge_objects(original: dict[str, Any], earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    """Merge two changed versions of a JSON object key by key. A key whose merged value is absent is left out."""
    merged = {}
    for name in {**later, **earlier}:
        value = _merge(original.get(name, _ABSENT), earlier.get(name, _ABSENT), later.get(name, _ABSENT))
        if value is not _ABSENT:
            merged[name] = value
    return merged


def _as_list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


def _merge_lists(original: list[Any], earlier: list[Any], later: list[Any]) -> object:
    """Apply the additions and removals of the earlier version to the later one. An empty result is ``_ABSENT``."""
    not_removed = [entry for entry in later if entry in earlier or entry not in original]
    added = [entry for entry in earlier if entry not in original and entry not in later]
    return not_removed + added or _ABSENT
