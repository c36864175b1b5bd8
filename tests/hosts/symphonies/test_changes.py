"""Repairs and routine jobs on a Symphony that sets the directories of its server itself."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import pytest

from symphony_doctor.lab import sample_data
from symphony_doctor.lab.identity import create_identity
from tests.hosts.lab import roots

from .description import RESOLVER_WITHOUT_DIR
from .lab import SymphonyLab, lab_of

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("symphony-sets-directories")]

SYMPHONY = replace(
    RESOLVER_WITHOUT_DIR.with_option("jetstream.store_dir", program="{data}/storage"), working_directory="/"
)
NATS_CONFIG = "/etc/symphony/nats.config"
FIX = "fix --ssh --restart --system-key --temporary-keys --yes"


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SymphonyLab]:
    with lab_of(SYMPHONY, tmp_path_factory.mktemp("hosts")) as lab, lab.following():
        done = lab["node1"].doctor("credentials --ssh --repair --yes")
        assert done.status == 0, done
        yield lab


@pytest.fixture
def lab(started: SymphonyLab) -> Iterator[SymphonyLab]:
    """Each test begins and ends with a healthy cluster, whose files leave the directories to Symphony."""
    asyncio.run(started.wait_healthy())
    yield started
    asyncio.run(started.wait_healthy())
    done = started["node1"].doctor("run --ssh --wait 60s")
    assert done.status == 0, done
    for name in started.machines:
        text = (started.configuration_of(name) / "nats.config").read_text()
        assert "dir" not in text.partition("resolver_preload")[0].replace(started.keys.identity.operator_jwt, "")


def causes(lab: SymphonyLab) -> list[tuple[str, list[str]]]:
    return roots(lab["node1"].doctor("run --ssh --json"))


def test_a_prediction_covers_only_the_edit(lab: SymphonyLab) -> None:
    lab["node2"].sh(f"echo 'ping_maxx: 3' >> {NATS_CONFIG}")
    assert causes(lab) == [("CF001", ["node2"])]
    refused = lab["node1"].doctor("ok-to-stop node2 --ssh")
    assert refused.status == 1, refused

    lab["node2"].sh(f"sed -i 's/ping_maxx: 3/# reviewed/' {NATS_CONFIG}")
    assert causes(lab) == []
    done = lab["node1"].doctor("restart --ssh --yes")
    assert done.status == 0, done


def test_a_stopped_peer_is_only_down_and_fix_starts_it(lab: SymphonyLab) -> None:
    lab["node3"].sh("systemctl stop symphony")
    asyncio.run(sample_data.wait_settled(lab, ("node1", "node2")))
    assert causes(lab) == [("QU002", ["node3"])]
    done = lab["node1"].doctor(FIX)
    assert done.status == 0, done


def test_fix_rebuilds_a_lost_file(lab: SymphonyLab) -> None:
    lab["node2"].sh(f"systemctl stop symphony; : > {NATS_CONFIG}")
    asyncio.run(sample_data.wait_settled(lab, ("node1", "node3")))
    done = lab["node1"].doctor(FIX)
    assert done.status == 0, done


def test_fix_replaces_another_identity(lab: SymphonyLab) -> None:
    lab["node3"].sh("systemctl stop symphony; rm -r /var/lib/symphony/storage /var/lib/symphony/accounts")
    lab.write_configuration("node3", create_identity())
    asyncio.run(lab.start_node("node3"))
    asyncio.run(sample_data.wait_settled(lab, ("node1", "node2")))
    done = lab["node1"].doctor(FIX)
    assert done.status == 0, done


def test_join_replaces_a_blank_node(lab: SymphonyLab) -> None:
    lab["node3"].sh("systemctl stop symphony; rm -r /var/lib/symphony/* /etc/symphony/*")
    asyncio.run(sample_data.wait_settled(lab, ("node1", "node2")))
    command = "join /etc/symphony node3=ssh://node3/etc/symphony --replace node3 --ssh --temporary-keys --yes"
    done = lab["node1"].doctor(command)
    assert done.status == 0, done
