"""Each command has a man page, which uses only the expected roff requests.

``tests/packaging/test_man.py`` shows them.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from symphony_doctor.cli.main import COMMANDS
from tests.support.tools import ROOT, tool

REQUESTS = {"TH", "SH", "SS", "TP", "PP", "B", "BR", "nf", "fi"}
NAMES = ["symphony-doctor", *(f"symphony-doctor-{name}" for name in COMMANDS)]


def page(name: str) -> Path:
    return ROOT / "docs" / "man" / f"{name}.1"


def test_there_is_a_page_for_every_command() -> None:
    wanted = tool("make_man").pages()
    assert sorted(wanted) == sorted((ROOT / "docs" / "man").glob("*.1")) == sorted(map(page, NAMES))


@pytest.mark.parametrize("name", NAMES)
def test_a_page_has_only_requests_that_are_meant_and_the_sections_of_one(name: str) -> None:
    lines = page(name).read_text(encoding="ascii").splitlines()
    requests = [line.split()[0][1:] for line in lines if line.startswith((".", "'")) and not line.startswith('.\\"')]
    assert set(requests) <= REQUESTS
    assert requests[:2] == ["TH", "SH"]
    assert requests.count("nf") == requests.count("fi")
    assert {".SH NAME", ".SH SYNOPSIS", ".SH DESCRIPTION", ".SH OPTIONS", ".SH EXIT STATUS"} <= set(lines)
    assert all(not re.search(r"\\(?![e\-&]|\(ti|\(ha|\(ga|\(dq|\[u[0-9A-F]{4,5}\])", line) for line in lines[1:])


def test_what_roff_would_read_otherwise_is_escaped() -> None:
    line = tool("make_man")._line
    assert line(".SH x") == "\\&.SH x"
    assert line("'so /etc/passwd") == "\\&'so /etc/passwd"
    assert line('a\\b --c "d" ~^` \u2026') == "a\\eb \\-\\-c \\(dqd\\(dq \\(ti\\(ha\\(ga \\[u2026]"
