"""The corpus: what the server accepts is accepted, what it refuses is refused with a place.

``tests/integration/sources/test_config_on_a_server.py`` gives the same files to the server.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.position import FormatError

CORPUS = Path(__file__).parents[3] / "fixtures" / "nats-config"
FILES = sorted(CORPUS.glob("*/*.conf"))


def refusal(path: Path) -> str | None:
    """Return why the file is refused, None where it is accepted."""

    def read_include(included: str) -> bytes:
        return Path(included).read_bytes()

    try:
        config = nats_config.parse(path.read_bytes(), str(path), read_include=read_include, environment={})
    except FormatError as error:
        return str(error)
    found = nats_config.problems(config)
    return f"{found[0].position}: {found[0].message}" if found else None


def test_the_corpus_is_large_enough() -> None:
    assert len(FILES) >= 80
    assert min(len(list((CORPUS / kind).glob("*.conf"))) for kind in ("accepted", "refused")) >= 30


@pytest.mark.parametrize("path", FILES, ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_verdict(path: Path) -> None:
    found = refusal(path)
    if path.parent.name == "accepted":
        assert found is None
    else:
        assert found is not None
        assert found.startswith(f"{path}:")
        line, column = found.removeprefix(f"{path}:").split(":")[:2]
        assert int(line) >= 1
        assert int(column) >= 1


@pytest.mark.parametrize("text", ["a: $OUTSIDE", "a: 1e-7.5\nb: 0.00000001", 'a: "\\x07"', "a: 0.0"])
def test_no_digest_where_it_is_not_certain(text: str) -> None:
    config = nats_config.parse(
        text.encode(), "nats.config", read_include=lambda _: b"", environment={}, keep_unknown=True
    )
    assert nats_config.digest(config) == ""
