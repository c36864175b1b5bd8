"""The commands of the README and of the how-to pages, run on a node as they are written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.documented import ROOT, block_lines, inline_lines

from .lab import HostLab, lab_of_hosts

pytestmark = pytest.mark.cluster

METRICS = "/var/lib/prometheus/node-exporter/symphony.prom"

_DIAGNOSIS = re.compile(r"symphony-doctor (run|credentials)\b")
_ASKS = re.compile(r"symphony-doctor (credentials|fix undo)\b")
_BUNDLE = re.compile(r"symphony-bundle-\S+")
_FRAME = re.compile(r"^(command_line +|(\S+ ){5}root )")
"""What Nagios and cron have before a command."""


def commands(page: str) -> list[str]:
    """Return the commands of a page. The demo needs no cluster; tests/integration/test_demo.py runs it."""
    found = (*block_lines(page), *filter(_DIAGNOSIS.search, inline_lines(page)))
    lines = (_BUNDLE.sub("symphony-bundle-*.tar.gz", _FRAME.sub("", each)) for each in found)
    return list(dict.fromkeys(each for each in lines if not each.endswith(" demo")))


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("documented")) as made:
        made["node1"].write("/run/doctor", '#!/bin/sh\nexec /usr/local/bin/symphony-doctor "$@"\n')
        made["node1"].sh(
            f"mkdir -p {Path(METRICS).parent} /etc/nagios; "
            "install -D /run/doctor /opt/symphony-doctor/bin/symphony-doctor"
        )
        with made.following():
            yield made


@pytest.mark.parametrize(
    ("page", "least"), [("README.md", 8), ("docs/monitoring.md", 4), ("docs/bundles.md", 5), ("docs/repairs.md", 7)]
)
def test_every_command_succeeds_on_a_healthy_cluster(lab: HostLab, page: str, least: int) -> None:
    node1, every = lab["node1"], commands(page)
    assert len(every) >= least
    for command in every:
        node1.write("/run/command", command)
        if "fix undo" in command and page != "README.md":
            continue  # there is nothing to undo: only the README changes the cluster before
        if "--report saved.json" in command:
            node1.sh("symphony-doctor run --format json --output saved.json")
        if "--watch" in command:
            node1.sh(
                f"timeout 60 sh /run/command & until test -s {METRICS} || ! kill -0 $!; do sleep 0.2; done; kill $!"
            )
            assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in node1.sh(f"cat {METRICS}").out
        elif _ASKS.search(command):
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
