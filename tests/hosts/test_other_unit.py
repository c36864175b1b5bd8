"""A cluster whose unit does not have Symphony's name: each view finds it, and each remedy uses it."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.observation import NodeFiles
from tests.support.bundling import unpacked
from tests.support.program import call

from .clients import writing
from .lab import HostLab, lab_of_hosts
from .operators import Operator, root, user_on_jump_host, user_with_sudo
from .repairing import assert_whole_after_restarts

pytestmark = pytest.mark.cluster

UNIT = "messaging"
PATIENT = "--timeout 30s"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    folder = tmp_path_factory.mktemp("unit")
    with lab_of_hosts(folder, jump_host=True, unit=UNIT) as made:
        made.set_system_seed(is_there=True)
        yield made


def collected(operator: Operator, command: str, path: Path) -> Path:
    """Collect a bundle, and send it to support."""
    done = operator.type(f"{command} {PATIENT} --interval 200ms --output {path.name}")
    assert done.status == 0, done.out
    reading = operator.command("sh", "-c", '{ cat "$0" || sudo cat "$0"; } && rm -f "$0"', path.name)
    path.write_bytes(subprocess.run(reading, capture_output=True, check=True).stdout)
    return path


def command_for_customer(*bundles: Path) -> tuple[str, str]:
    """Return the first command of `fix` on the screen of support, after the sentence that names its host."""
    screen = call("run", *(word for bundle in bundles for word in ("--bundle", bundle))).stdout
    assert not re.search(r"(start|stop|-u) symphony\b", screen), screen
    found = re.search(r"^ *(On .*):\n +(.*symphony-doctor fix .*)", screen, re.MULTILINE)
    assert found, screen
    return found[1], found[2]


def is_active(lab: HostLab, name: str) -> bool:
    return lab[name].sh(f"systemctl is-active {UNIT}", check=False).status == 0


def test_each_view_has_the_same_directory_unit_and_journal(lab: HostLab, tmp_path: Path) -> None:
    def view(operator: Operator, options: str) -> tuple[object, ...]:
        bundle = collected(operator, f"symphony-doctor bundle collect --offline {options}", tmp_path / "b.tar.gz")
        every = [found for found in read_bundle(bundle).snapshot.observations if isinstance(found, NodeFiles)]
        (files,) = (found for found in every if found.server_name == "node2")
        return files.nats_config.where, files.instance.get(), [log.path for log in files.log.get()]

    local = view(root(lab, "node2"), "")
    assert (local[0], local[2]) == ("/opt/symphony/nats.config", [f"journalctl --unit {UNIT}"])
    assert view(root(lab), "--ssh") == local
    assert view(root(lab), "--node ssh://node2/opt/symphony") == local
    assert view(user_on_jump_host(lab), "--node ssh://node1 --sudo") == local


def test_a_user_who_cannot_read_the_directory_is_offered_sudo(lab: HostLab) -> None:
    operator = user_on_jump_host(lab)
    for machine in lab.machines.values():
        machine.sh("chmod 700 /opt/symphony")
    screen = operator.type(f"symphony-doctor run --node ssh://node1 {PATIENT}").out
    assert "permission denied" in " ".join(screen.split()), screen
    assert re.search("symphony-doctor run --node ssh://node1 .*--sudo", screen), screen


def test_the_command_of_a_bundle_repairs_the_cluster(lab: HostLab, tmp_path: Path) -> None:
    asyncio.run(lab.break_("r1-bucket"))
    operator = user_on_jump_host(lab)
    with lab.following(), writing(lab, "node1") as acknowledged:
        lab["node3"].sh(f"systemctl stop {UNIT}")
        collect = "symphony-doctor bundle collect --node ssh://node1 --sudo"
        host, command = command_for_customer(collected(operator, collect, tmp_path / "b.tar.gz"))
        assert host == f"On {operator.machine.name}"
        done = operator.type(f"{command} --yes {PATIENT}")
        assert (done.status, is_active(lab, "node3")) == (0, True), done.out

        before = lab["node3"].sh(f"systemctl show --property MainPID {UNIT}").out
        done = operator.type(f"symphony-doctor restart node3 --node ssh://node1 --sudo --yes {PATIENT}")
        assert done.status == 0, done.out
        assert lab["node3"].sh(f"systemctl show --property MainPID {UNIT}").out != before
    root(lab)
    assert_whole_after_restarts(lab, acknowledged)


def test_with_a_bundle_of_each_node_the_command_is_for_the_right_one(lab: HostLab, tmp_path: Path) -> None:
    lab["node2"].sh(f"systemctl stop {UNIT}")
    bundles = [
        collected(user_with_sudo(lab, name), "sudo symphony-doctor bundle collect", tmp_path / f"{name}.tar.gz")
        for name in lab.machines
    ]
    host, command = command_for_customer(*bundles)
    assert (host, command.split()[0]) == ("On node2", "sudo")
    with lab.following():
        done = user_with_sudo(lab, "node2").type(f"{command} --yes {PATIENT}")
    assert (done.status, is_active(lab, "node2")) == (0, True), done.out


def test_a_command_with_pseudonyms_works_with_the_real_names(lab: HostLab, tmp_path: Path) -> None:
    operator = user_on_jump_host(lab)
    lab["node2"].sh(f"systemctl stop {UNIT}")
    collect = "symphony-doctor bundle collect --node ssh://op@node1.example.com --sudo --anonymize"
    bundle = collected(operator, collect, tmp_path / "b.tar.gz")
    for name, content in unpacked(bundle).items():
        assert not re.search(rb"\bop@|/home/op|node1\.example|unit messaging|start messaging", content), name
    host, command = command_for_customer(bundle)
    assert host.endswith("with the real names in place of the pseudonyms")

    names = json.loads(operator.type("cat .local/state/symphony-doctor/names/b.tar.gz.json").out)
    command = re.sub(r"\w+", lambda word: names.get(word[0], word[0]), command)
    with lab.following():
        done = operator.type(f"{command} --yes {PATIENT}")
    assert (done.status, is_active(lab, "node2")) == (0, True), done.out


def test_join_controls_that_unit(lab: HostLab) -> None:
    root(lab)
    with lab.following():
        lab["node3"].sh(f"systemctl stop {UNIT}; rm -r /opt/symphony/storage/jetstream")
        join = "join /opt/symphony node4=ssh://node3/opt/symphony --replace node3 --ssh --temporary-keys --yes"
        done = lab["node1"].doctor(f"{join} {PATIENT}")
    assert "node1, node2, node4 are now one cluster of 3 nodes" in done.out, done
    assert f"`systemctl disable --now {UNIT}`" in " ".join(done.out.split())
