"""Unit files, as people write them."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.services.interpolation import variables_of
from symphony_doctor.formats.services.systemd_unit import command_of, parse, replace_specifiers, split, unit_in_cgroup

UNIT = """\
# Symphony
[Unit]
Description=Symphony
ExecStart=/not/of/this/section

[Service]
Type=simple
User=symphony
WorkingDirectory=/opt/symphony
Environment="SYMPHONY_HOME=/opt/my symphony" LEVEL=info
ExecStart=/usr/bin/env \\
  # in between
  /opt/symphony/bin/symphony \\
  --config "/etc/my symphony/symphony.config"

[Install]
WantedBy=multi-user.target
"""


def test_a_unit() -> None:
    unit = parse([UNIT])
    assert unit.last("WorkingDirectory") == "/opt/symphony"
    assert unit.last("Missing") == ""
    assert unit.words("Environment") == ["SYMPHONY_HOME=/opt/my symphony", "LEVEL=info"]
    assert unit.words("ExecStart") == [
        "/usr/bin/env", "/opt/symphony/bin/symphony", "--config", "/etc/my symphony/symphony.config"
    ]  # fmt: skip


def test_drop_ins_go_before_the_unit() -> None:
    unit = parse([UNIT, "[Service]\nWorkingDirectory=/srv/symphony\nExecStart=\nExecStart=-/bin/symphony\n"])
    assert unit.last("WorkingDirectory") == "/srv/symphony"
    assert unit.settings["ExecStart"] == ("-/bin/symphony",)


def test_words() -> None:
    assert split("a 'b c' d") == ["a", "b c", "d"]
    assert split("it's") == ["it's"]
    assert command_of("-@/bin/x y") == ["/bin/x", "y"]
    assert command_of("") == []
    assert replace_specifiers("/srv/%i/%%/%q", {"i": "n1", "%": "%"}) == "/srv/n1/%/%q"


def test_lines_that_are_none() -> None:
    assert parse(["", "\x00\n=\n[\n[Service]\nx\nWorkingDirectory\n", "[Service]\nA=b\\"]).settings["A"] == ("b",)


def test_files_of_variables() -> None:
    text = "# c\nA=1\nexport B='two words'\nC=\"x$A\"\nD\nE=\n=bad\n"
    assert variables_of(text) == {"A": "1", "B": "two words", "C": "x$A", "E": ""}


@pytest.mark.parametrize(
    "line",
    [
        "/usr/bin/env A=b symphony serve",
        "/bin/sh -c 'exec symphony serve'",
        "/bin/bash -lc 'cd /srv && symphony serve'",
    ],
)
def test_the_command_behind_a_launcher(line: str) -> None:
    assert command_of(line) == ["symphony", "serve"]


@pytest.mark.parametrize(
    ("lines", "unit"),
    [
        (["0::/system.slice/cirata-symphony.service"], "cirata-symphony"),
        (["3:cpu:/", "1:name=systemd:/system.slice/system-sym.slice/sym@n1.service/main"], "sym@n1"),
        (["0::/user.slice/user-1000.slice/user@1000.service/app.slice/symphony.service"], ""),
        (["0::/user.slice/user-0.slice/session-3.scope"], ""),
        (["0::/system.slice/--now.service"], ""),
    ],
)
def test_the_unit_of_a_process(lines: list[str], unit: str) -> None:
    assert unit_in_cgroup(lines) == unit
