"""The claims that several updates of an account would have led to, had the doctor not overwritten one of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from symphony_doctor.formats.nats.jwt import DOCTOR_TAG, Jwt
from symphony_doctor.formats.nats.jwt_change import SIGNING_CLAIMS, claims_of

_ABSENT: Final = object()


def merged_claims(base: Jwt | None, overwritten: Sequence[Jwt], last: Jwt) -> dict[str, Any]:
    """Return the claims of the ``last`` update, and the changes of the ``overwritten`` ones. ``base`` preceded all.

    A writer that starts from the resolvers' copy can have read the doctor's JWT in place of its last update. The
    doctor's tags in its updates show that. Any other writer's last update is whole, but no revocation is given up.
    """
    reads_resolvers = any(DOCTOR_TAG in str(claims_of(update)["nats"].get("tags")) for update in (*overwritten, last))
    claims = claims_of(last)
    signing = {name: claims[name] for name in SIGNING_CLAIMS if name in claims}
    for earlier in reversed(overwritten):
        if base is not None and reads_resolvers:
            claims = _merged(claims_of(base), claims_of(earlier), claims)
        for user, revoked_at in set(earlier.revocations) - set(base.revocations if base else ()):
            revocations = claims["nats"].get("revocations") or {}
            claims["nats"]["revocations"] = revocations | {user: max(revoked_at, revocations.get(user, 0))}
    return claims | signing


def _merged(original: Any, earlier: Any, later: Any) -> Any:  # noqa: ANN401 - JSON
    """Merge two changes of one value. In a conflict, the later one wins."""
    if earlier == original:
        return later
    if later == original:
        return earlier
    if isinstance(earlier, dict) and isinstance(later, dict):
        before = original if isinstance(original, dict) else {}
        merged = {}
        for name in {**later, **earlier}:
            value = _merged(before.get(name, _ABSENT), earlier.get(name, _ABSENT), later.get(name, _ABSENT))
            if value is not _ABSENT:
                merged[name] = value
        return merged
    if isinstance(earlier, list) or isinstance(later, list):
        return _merged_list(*(value if isinstance(value, list) else [] for value in (original, earlier, later)))
    return later


def _merged_list(original: list[Any], earlier: list[Any], later: list[Any]) -> object:
    kept = [entry for entry in later if entry in earlier or entry not in original]
    added = [entry for entry in earlier if entry not in original and entry not in later]
    return kept + added or _ABSENT
