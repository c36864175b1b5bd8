"""Permissions of users, users from seeds, and entries of the journal."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.logs.journald import journald_lines
from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.formats.nats.permissions import Subjects
from symphony_doctor.formats.nats.seeds import derived_seed, make_user, signer_in
from symphony_doctor.model.access import user_signers
from symphony_doctor.testing import token

OWN, SIGNING, SCOPED, OTHER = (nkey.create_seed(nkey.NkeyKind.ACCOUNT) for _ in range(4))
OPERATOR = nkey.create_seed(nkey.NkeyKind.OPERATOR)
KEY = nkey.public_of_seed(OWN)
ACCOUNT = replace(
    token("account", KEY, nkey.public_of_seed(OPERATOR)),
    signing_keys=tuple(map(nkey.public_of_seed, (SIGNING, SCOPED))),
    scoped_keys=(nkey.public_of_seed(SCOPED),),
)


@pytest.mark.parametrize(
    ("allow", "deny", "permitted"),
    [
        (None, None, True),
        (("$SYS.>",), None, True),
        (("$SYS.REQ.*.INFO",), None, True),
        (("$SYS.REQ.USER.INFO queue",), None, True),
        (("$SYS.REQ.*",), None, False),
        (("$SYS.REQ.USER.INFO.>",), None, False),
        ((">",), ("$SYS.>",), False),
    ],
)
def test_permissions(allow: tuple[str, ...] | None, deny: tuple[str, ...] | None, *, permitted: bool) -> None:
    assert Subjects(allow, deny).permits("$SYS.REQ.USER.INFO") is permitted


@pytest.mark.parametrize(
    ("seeds", "is_strict", "expected"),
    [
        ((OTHER, OWN), False, OWN),
        ((OWN, SIGNING), False, SIGNING),
        ((OWN,), True, None),
        ((SCOPED, OTHER, OPERATOR), False, None),
    ],
    ids=["own", "signing key first", "strict operator", "no usable one"],
)
def test_a_seed_is_found_by_its_key_under_any_name(
    seeds: tuple[str, ...], expected: str | None, *, is_strict: bool
) -> None:
    content = json.dumps({"any": {"names": list(seeds)}}).encode()
    operator = replace(token("operator", ACCOUNT.issuer, ACCOUNT.issuer), strict_signing=is_strict)
    assert signer_in(content, ACCOUNT, user_signers(ACCOUNT, [operator])) == expected


def test_the_added_key_follows_from_the_operator_and_the_salt() -> None:
    seed = derived_seed(OPERATOR, KEY, "salt")
    content = json.dumps({"seed": OPERATOR}).encode()
    keys = frozenset({nkey.public_of_seed(seed)})
    assert signer_in(content, replace(ACCOUNT, key_salt="salt"), keys) == seed
    assert signer_in(content, replace(ACCOUNT, key_salt="other"), keys) is None


def test_a_made_user_expires_and_shows_no_key() -> None:
    user = make_user(KEY, SIGNING, ("a",), ("b.>",), 1000, 60)
    claims = jwt.decode(user.jwt, kind="user")
    assert (claims.effective_account, claims.expires_at) == (KEY, 1060)
    assert claims.permissions is not None
    assert (claims.permissions.publish.allow, claims.permissions.subscribe.allow) == (("a",), ("b.>",))
    assert user.seed not in repr(user)


def test_entries_of_the_journal_become_lines_with_the_oldest_first() -> None:
    entries = [(3, None), (2, list(b"bytes \xff")), (1, "one\ntwo")]
    texts = [json.dumps({"__REALTIME_TIMESTAMP": f"{at}000000", "MESSAGE": text, "_PID": "7"}) for at, text in entries]
    lines = journald_lines("\n".join((*texts, '{"cut off')).encode()).decode().splitlines()
    assert lines == [
        f"1970-01-01T00:00:0{at}.000+00:00 localhost unknown[7]: {text}"
        for at, text in ((1, "one"), (1, "two"), (2, "bytes \N{REPLACEMENT CHARACTER}"))
    ]
