"""A secret in the name of a stream, a file or a server is masked wherever the name stands."""

from __future__ import annotations

import base64
from collections.abc import Callable
from unittest import mock

import pytest

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.jetstream import StreamDirectory
from symphony_doctor.sources.name_redaction import without_secrets
from symphony_doctor.sources.observation import NodeFiles, Snapshot

LOST = Missing(EvidenceState.ABSENT, "not there")


def snapshot(*streams: str, file: str = "A.jwt") -> Snapshot:
    directories = tuple(StreamDirectory("A", name, None, f"{name}: no meta.inf") for name in streams)
    files = (AccountFile(file, 1, Flaw("x", "y")),)
    node = NodeFiles(None, "/n", LOST, LOST, Seen(files, "accounts"), Seen(directories, "store"))
    return Snapshot(1.0, network=False, credentials=False, files=True, observations=(node,))


@pytest.mark.parametrize("spelt", [str, str.lower, lambda seed: seed.encode().hex(), lambda seed: f"KV_{seed}"])
def test_a_secret_in_a_name_is_masked_wherever_the_name_stands(spelt: Callable[[str], str]) -> None:
    secrets = Secrets(bytes(32))
    seed = create_seed(NkeyKind.ACCOUNT)
    secrets.fingerprint(seed)
    name = spelt(seed)
    for seen in (snapshot("KV_a", name), snapshot("KV_a", file=f"{name}.jwt")):
        shown = repr(without_secrets(seen, secrets.redact))
        assert name not in shown
        assert "KV_a: no meta.inf" in shown
        assert "secret:" in shown


def test_without_a_secret_it_is_the_same_value() -> None:
    secrets = Secrets(bytes(32))
    secrets.fingerprint("Tr0ub4dor&3")
    seen = snapshot("KV_symphony_tokens", "password", base64.b64encode(bytes(60)).decode())
    assert without_secrets(seen, secrets.redact) is seen


def test_many_names_cost_little() -> None:
    secrets = Secrets(bytes(32))
    secrets.fingerprint("Tr0ub4dor&3")
    seen = snapshot(*(f"KV_ext_{number:06}" for number in range(100_000)))
    redact = mock.Mock(wraps=secrets.redact)
    assert without_secrets(seen, redact) is seen
    assert redact.call_count == 1
