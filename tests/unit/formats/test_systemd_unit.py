"""Unit files, as people write them."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.services.systemctl_show import loaded_units
from symphony_doctor.formats.services.systemd_unit import command_of, environment_in, parse, split, unit_in_cgroup

UNIT = """\
# Symphony
[Unit]
Description=Symphony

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
ExecStart=/not/of/this/section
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


def test_lines_that_are_none() -> None:
    assert parse(["", "\x00\n=\n[\n[Service]\nx\nWorkingDirectory\n", "[Service]\nA=b\\"]).settings["A"] == ("b",)


def test_files_of_variables() -> None:
    text = "#Z=c\nA=1 # 2 \n B = 'two\nlines'\nC=\"x\\$A\"\nD\nE=\n=bad\nexport F=1\nG=a\\\nb\n"
    assert environment_in(text) == {"A": "1 # 2", "B": "two\nlines", "C": "x$A", "E": "", "G": "ab"}


SHOWN = r"""ExecStart={ path=/bin/symphony ; argv[]=name -c ${B} ; x ; ignore_errors=yes ; start_time=[n/a] ; pid=0 }
Environment="A=b c" D=a "Q=x\"y\$z"
EnvironmentFiles=/etc/default/x y (ignore_errors=yes)
EnvironmentFiles=/etc/default/a* (ignore_errors=no)
WorkingDirectory=!~
Id=my\x2dsymphony.service
Names="my\\x2dsymphony.service"
LoadState=loaded

Id=absent.service
LoadState=not-found
"""


def test_what_systemd_shows_reads_as_a_unit_file() -> None:
    unit, absent = loaded_units(SHOWN)
    assert unit.words("ExecStart") == ["-/bin/symphony", "-c", "${B}", ";", "x"]
    assert unit.words("Environment") == ["A=b c", "D=a", 'Q=x"y$z']
    assert unit.settings["EnvironmentFile"] == ("-/etc/default/x y", "/etc/default/a*")
    assert unit.last("WorkingDirectory") == "-~"
    assert unit.words("Names") == [unit.last("Id")]
    assert absent.last("LoadState") == "not-found"
    assert loaded_units("MainPID=7\nActiveState=active\n") == []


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
