"""A second process verifies the signatures of many JWTs: it changes nothing but the time."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt, jwt_make, nkey
from symphony_doctor.formats.nats.jwt import Signed
from symphony_doctor.formats.nats.nkey import Kind
from symphony_doctor.model.identity import Token
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node import accounts, signatures
from symphony_doctor.sources.node.accounts import ResolverDirectory
from symphony_doctor.sources.node.signatures import verify_all
from symphony_doctor.sources.node.tokens import TokenReader

OPERATOR = nkey.encode_seed(Kind.OPERATOR, bytes(range(32)))


def account(number: int, name: str = "user") -> tuple[str, str]:
    key = nkey.public_of_seed(nkey.encode_seed(Kind.ACCOUNT, number.to_bytes(32)))
    return key, jwt_make.encode(jwt_make.account_claims(key, name), OPERATOR, issued_at=1_790_000_000)


VALID = jwt.decode_unverified(account(0)[1])[1]
CASES = {
    "valid": (VALID, True),
    "longer than a pipe takes at once": (jwt.decode_unverified(account(1, "x" * 70_000)[1])[1], True),
    "changed": (replace(VALID, message=VALID.message + b"x"), False),
    "of another key": (replace(VALID, issuer=account(1)[0]), False),
    "of a seed": (replace(VALID, issuer=OPERATOR), False),
    "not a JWT": (None, False),
}


def test_the_process_verifies_valid_signatures_and_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    results: list[tuple[str, bool]] = []
    here: list[Signed] = []
    verify = signatures._verify

    def noted(signed: Signed) -> bool:
        here.append(signed)
        return verify(signed)

    monkeypatch.setattr(signatures, "_verify", noted)

    def until_the_process_helps() -> Iterator[tuple[str, Signed | None]]:
        deadline = time.monotonic() + 60
        while results.count(("valid", True)) < here.count(VALID) + 20:
            assert time.monotonic() < deadline
            yield from ((name, signed) for name, (signed, _) in CASES.items())
            time.sleep(0.01)

    for each in verify_all(until_the_process_helps()):
        results.append(each)  # noqa: PERF402 - the input depends on the results so far

    assert set(results) == {(name, is_valid) for name, (_, is_valid) in CASES.items()}
    assert len({results.count(each) for each in set(results)}) == 1


@pytest.mark.parametrize("script", ["", "exit 0", "echo error; exec cat >/dev/null", "exec sleep 600"])
def test_a_process_that_fails_or_hangs_is_not_missed(
    script: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "python"
    if script:
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))
    opened = len(os.listdir("/proc/self/fd"))  # noqa: PTH208

    found = verify_all((name, CASES[name][0]) for name in ("valid", "changed") * 60)

    assert sorted(found) == sorted([("valid", True), ("changed", False)] * 60)
    assert len(os.listdir("/proc/self/fd")) == opened  # noqa: PTH208


def test_a_directory_is_the_same_with_the_process_and_needs_it_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = dict(map(account, range(80)))
    forged, cut, *_ = tokens
    tokens[forged] = tokens[forged].rpartition(".")[0] + "." + tokens[cut].rpartition(".")[2]
    tokens[cut] = tokens[cut][:100]
    for key, token in tokens.items():
        (tmp_path / f"{key}.jwt").write_text(token)

    def read(reader: TokenReader) -> ResolverDirectory:
        directory = ResolverDirectory(tmp_path, reader, LOCAL)
        directory.read()
        return directory

    usual, reader = read(TokenReader()).found(), TokenReader()
    monkeypatch.setattr(accounts, "_MANY", 10)

    assert read(reader).found() == usual
    invalid = {
        each.account for each in usual.get() if not (isinstance(each.token, Token) and each.token.signature_valid)
    }
    assert invalid == {forged, cut}
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: pytest.fail("known JWTs were verified again"))
    assert read(reader).found() == usual
