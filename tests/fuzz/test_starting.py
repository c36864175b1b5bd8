"""The doctor refuses those configurations with which the server does not start, and no others.

Those of ``fixtures/nats-start/started`` are written as public projects write theirs; ``not-started`` holds what
``nats-server -t`` accepts and the server refuses.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.lab.server import find_server

from .starting import doctor_refusal, judge_all, pitfalls_of, server_refusal

CORPUS = Path(__file__).parents[2] / "fixtures" / "nats-start"
FILES = sorted(CORPUS.glob("*/*.conf"))


def laid_out(path: Path, folder: Path) -> Path:
    (folder / "nats.config").write_bytes(path.read_bytes())
    return folder


@pytest.mark.parametrize("path", FILES, ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_the_doctor_judges_each_file(path: Path, tmp_path: Path) -> None:
    refusal = doctor_refusal(laid_out(path, tmp_path))
    assert (refusal is None) is (path.parent.name == "started"), refusal


@pytest.mark.parametrize("path", sorted(CORPUS.glob("started/*.conf")), ids=lambda path: path.stem)
def test_no_value_of_a_public_style_is_reported(path: Path, tmp_path: Path) -> None:
    assert pitfalls_of(laid_out(path, tmp_path)) == ()


@pytest.mark.cluster
@pytest.mark.parametrize("path", FILES, ids=lambda path: f"{path.parent.name}/{path.stem}")
@pytest.mark.extended
def test_the_server_agrees_with_the_folder(path: Path, tmp_path: Path) -> None:
    refusal = server_refusal(find_server(), laid_out(path, tmp_path))
    assert (refusal is None) is (path.parent.name == "started"), refusal


@pytest.mark.cluster
@pytest.mark.extended
def test_the_doctor_and_the_server_agree_on_generated_files() -> None:
    found = list(judge_all(find_server(), range(60)))
    assert [(each.text, each.server, each.doctor) for each in found if not each.agreed] == []
    accepted = sum(each.server is None for each in found)
    assert min(accepted, len(found) - accepted) >= 15
