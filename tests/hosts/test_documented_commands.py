"""The commands of the README and of docs/monitoring.md, run on a node as they are written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from .lab import HostLab, lab_of_hosts

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[2]
METRICS = "/var/lib/prometheus/node-exporter/symphony.prom"

_COMMAND = re.compile(r"symphony-doctor (run|credentials)\b")
_FRAME = re.compile(r"^(command_line +|(\S+ ){5}root )")
"""What Nagios and cron have before a command."""


def commands(page: str) -> list[str]:
    """Return the lines of a page's code blocks, and the code in its sentences, that start the doctor."""
    text = re.sub(r"```text.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)
    found = re.findall(r"^ {4}(\S.*)$|^((?:scp |symphony-doctor ).*)$|`([^`\n]+)`", text, re.MULTILINE)
    return list(dict.fromkeys(_FRAME.sub("", each) for groups in found if _COMMAND.search(each := "".join(groups))))


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("documented")) as made:
        made["node1"].write("/run/doctor", '#!/bin/sh\nexec /usr/local/bin/symphony-doctor "$@"\n')
        made["node1"].sh(
            f"mkdir -p {Path(METRICS).parent} /etc/nagios; install -D /run/doctor dist/symphony-doctor-linux-x86_64; "
            "install -D /run/doctor /opt/symphony-doctor/bin/symphony-doctor"
        )
        with made.following():
            yield made


@pytest.mark.parametrize(("page", "least"), [("README.md", 5), ("docs/monitoring.md", 4)])
def test_every_command_succeeds_on_a_healthy_cluster(lab: HostLab, page: str, least: int) -> None:
    node1, every = lab["node1"], commands(page)
    assert len(every) >= least
    for command in every:
        node1.write("/run/command", command)
        if "--watch" in command:
            node1.sh(
                f"timeout 60 sh /run/command & until test -s {METRICS} || ! kill -0 $!; do sleep 0.2; done; kill $!"
            )
            assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in node1.sh(f"cat {METRICS}").out
        elif " credentials" in command:
            # at a terminal, where the plan is confirmed
            node1.sh("echo y | script --quiet --return --command 'sh /run/command' /dev/null")
        else:
            node1.sh("sh /run/command")


def test_the_service_writes_the_metrics(lab: HostLab) -> None:
    node1 = lab["node1"]
    node1.write(
        "/etc/systemd/system/symphony-doctor.service", (ROOT / "docs/systemd/symphony-doctor.service").read_text()
    )
    # the doctor of a test can be installed below /tmp
    node1.write("/etc/systemd/system/symphony-doctor.service.d/test.conf", "[Service]\nPrivateTmp=no\n")
    done = node1.sh(f"rm -f {METRICS}; systemctl daemon-reload; systemctl start symphony-doctor; cat {METRICS}")
    assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in done.out
