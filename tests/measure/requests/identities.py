"""The keys of a trial's accounts and users, the JWTs of a plan, and the values of its placeholders."""

from __future__ import annotations

import itertools
import re
import time
from typing import Any

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed

from .baselines import Plan

_NUMBERS = itertools.count(1)
_AGE = 5000
"""Seconds since the first JWT was issued. A new JWT could still be propagating."""
_RELATIVE_TIME = re.compile(r"@(time|date|clock)([+-]\d+)")


class Identities:
    def __init__(self, operator_seed: str) -> None:
        number = next(_NUMBERS)
        self.names = {"account": f"team{number}", "provider": f"vendor{number}", "user": f"extension{number}"}
        self._seeds = {
            f"@{name}": create_seed(NkeyKind.ACCOUNT) for name in ("account", "provider", "signer", "stranger")
        }
        self._seeds |= {f"@{name}": create_seed(NkeyKind.USER) for name in ("user", "admin", "stranger-user")}
        self._placeholders = {name: public_of_seed(seed) for name, seed in self._seeds.items()}
        self._placeholders |= {f"@{role}-name": name for role, name in self.names.items()}
        self._seeds["@operator"] = operator_seed
        self._issue_times = itertools.count(int(time.time()) - _AGE)

    def resolve(self, value: Any) -> Any:
        """Return a copy of a JSON value without placeholders."""
        if isinstance(value, dict):
            return {self.resolve(name): self.resolve(entry) for name, entry in value.items()}
        if isinstance(value, list):
            return [self.resolve(entry) for entry in value]
        if not isinstance(value, str):
            return value
        if relative := _RELATIVE_TIME.fullmatch(value):
            return _time_value(relative[1], int(time.time()) + int(relative[2]))
        if value.startswith(("@token ", "@expired-token ", "@foreign-token ")):
            return self._activation(*value.split())
        return self._placeholders.get(value, value)

    def account_jwt(self, claims: dict[str, Any]) -> str:
        return self._sign(claims, "@operator")

    def user_credentials(self, plan: Plan) -> str:
        return jwt_make.credentials_file(self._sign(plan["user"], "@account"), self._seeds["@user"])

    def admin_credentials(self, role: str) -> str:
        """Return credentials with permissions of their own, so that the account's defaults do not apply."""
        claims = jwt_make.user_claims("@admin", "admin", publish=[">"], subscribe=[">"])
        return jwt_make.credentials_file(self._sign(claims | {"iat": "@time+0"}, f"@{role}"), self._seeds["@admin"])

    def _sign(self, claims: dict[str, Any], default_signer: str) -> str:
        body = self.resolve(claims)
        seed = self._seeds[claims.get("iss", default_signer)]
        return jwt_make.encode(body, seed, issued_at=body.get("iat") or next(self._issue_times))

    def _activation(self, variant: str, kind: str, subject: str) -> str:
        claims = {
            "sub": "@stranger" if variant == "@foreign-token" else "@account",
            "nats": {"subject": subject, "kind": kind, "type": "activation", "version": 2},
        }
        if variant == "@expired-token":
            claims["exp"] = "@time-60"
        return self._sign(claims, "@provider")


def account_claims(plan: Plan) -> dict[str, Any]:
    """Return the claims of the client's account, with the plan's scope, tier and mapping in their places."""
    nats = dict(plan["account"]["nats"])
    if "scope" in plan:
        nats["signing_keys"] = [*nats.get("signing_keys", ()), plan["scope"]]
    tiers = nats["limits"].get("tiered_limits", {})
    if (tier := f"R{plan['replicas']}") in tiers:
        nats["limits"] = nats["limits"] | {"tiered_limits": tiers | {tier: plan["tier"]}}
    destination = dict(plan.get("mapping", {}))
    if source := destination.pop("mappings", None):
        nats["mappings"] = {source: [destination]}
    return plan["account"] | {"nats": nats}


def _time_value(form: str, seconds: int) -> int | str:
    if form == "date":
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
    if form == "clock":
        return time.strftime("%H:%M:%S", time.localtime(seconds))
    return seconds
