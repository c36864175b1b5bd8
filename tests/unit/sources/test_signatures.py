"""The signatures of the JWTs in a resolver's directory are verified, each of them once."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.nkey import NkeyKind
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.identity import Token
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.accounts import ResolverDirectory
from symphony_doctor.sources.node.tokens import TokenReader

OPERATOR = nkey.encode_seed(NkeyKind.OPERATOR, bytes(range(32)))


def account(number: int) -> tuple[str, str]:
    key = nkey.public_of_seed(nkey.encode_seed(NkeyKind.ACCOUNT, number.to_bytes(32)))
    return key, jwt_make.encode(jwt_make.account_claims(key, "user"), OPERATOR, issued_at=1_790_000_000)


def test_invalid_signatures_are_found_and_known_jwts_are_not_verified_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = dict(map(account, range(8)))
    forged, cut, *_ = tokens
    tokens[forged] = tokens[forged].rpartition(".")[0] + "." + tokens[cut].rpartition(".")[2]
    tokens[cut] = tokens[cut][:100]
    for key, token in tokens.items():
        (tmp_path / f"{key}.jwt").write_text(token)
    reader = TokenReader()

    def read() -> tuple[AccountFile, ...]:
        directory = ResolverDirectory(tmp_path, reader, LOCAL)
        directory.read()
        return directory.found().get()

    first = read()

    invalid = {each.account for each in first if not (isinstance(each.token, Token) and each.token.signature_valid)}
    assert invalid == {forged, cut}
    monkeypatch.setattr(nkey, "verify", lambda *_: pytest.fail("a known JWT was verified again"))
    assert read() == first
