"""The commands that support gets from bundles are those for the customer's machines, units and paths."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.bundles.collection import COLLECTION, Collection, read_collection
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import SNAPSHOT, Manifest, to_json
from symphony_doctor.sources.observation import NodeFiles, Observation, Snapshot
from symphony_doctor.workflows.bundle import write_bundle
from tests.support.program import call
from tests.support.recordings import recording
from tests.support.tools import ROOT

WITH_SSH = Collection(("sudo", "/home/op/bin/symphony-doctor"), ("--ssh", "op", "--sudo"))


def rewritten(path: Path, fault: str, view: str, collection: Collection | None, host: str = "node1") -> Path:
    """Write a recorded view as a bundle of a customer whose unit is cirata-symphony."""
    bundle = read_bundle(recording(f"hosts/{fault}").bundle(view))
    observations = tuple(map(with_other_unit, bundle.snapshot.observations))
    places = tuple(found.directory for found in observations if isinstance(found, NodeFiles))
    files = [BundleFile(SNAPSHOT, to_json(Snapshot, replace(bundle.snapshot, observations=observations)))]
    if collection is not None:
        files.append(BundleFile(COLLECTION, to_json(Collection, replace(collection, places=places))))
    write_bundle(path, replace(bundle.manifest, host=host, directories=places), files, Secrets(bytes(32)))
    return path


def with_other_unit(found: Observation) -> Observation:
    if not isinstance(found, NodeFiles) or not isinstance(found.instance, Seen):
        return found
    return replace(found, instance=replace(found.instance, value=replace(found.instance.value, unit="cirata-symphony")))


def first_remedy(code: str, *bundles: Path) -> dict[str, Any]:
    options = [word for bundle in bundles for word in ("--bundle", bundle)]
    findings = json.loads(call("run", *options, "--json").stdout)["findings"]
    return dict(next(found for found in findings if found["code"] == code)["remedies"][0])


def test_the_command_is_called_as_the_bundle_was_collected(tmp_path: Path) -> None:
    bundle = rewritten(tmp_path / "b.tar.gz", "r1-bucket", "symphony-seed-any-node", WITH_SSH)
    remedy = first_remedy("JS001", bundle)
    command = "sudo /home/op/bin/symphony-doctor fix --select JS001 --system-key --temporary-keys --ssh op --sudo"
    assert remedy["fix_command"] == command
    for format_ in ("terminal", "markdown", "html"):
        page = call("run", "--bundle", bundle, "--format", format_).stdout
        assert f"On {remedy['fix_host']}:" in page
        assert "sudo /home/op/bin/symphony-doctor fix" in page


def test_a_node_that_was_not_read_has_the_unit_of_the_others(tmp_path: Path) -> None:
    bundle = rewritten(tmp_path / "b.tar.gz", "dead-node", "symphony-seed-any-node", Collection())
    commands = "\n".join(first_remedy("QU002", bundle)["commands"])
    assert "sudo systemctl start cirata-symphony" in commands
    assert "sudo journalctl -u cirata-symphony" in commands


def test_an_earlier_bundle_names_the_directories_that_it_has_read(tmp_path: Path) -> None:
    command = first_remedy("CF008", rewritten(tmp_path / "b.tar.gz", "config-drift", "symphony-seed-ssh", None))
    assert command["fix_command"].startswith("sudo symphony-doctor fix --select CF008")
    assert command["fix_command"].count("--node ssh://") == 2
    assert command["fix_command"].endswith(" --sudo")


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("schema", range(1, 7))
def test_each_released_format_gives_a_command(schema: int) -> None:
    path = ROOT / "fixtures" / "bundles" / f"schema-{schema}.tar.gz"
    screen = call("run", "--bundle", path).stdout
    (command, *_) = [line for line in screen.splitlines() if "symphony-doctor fix" in line]
    assert command.strip().startswith("sudo symphony-doctor fix ")
    assert " ".join(f"--node {place}" for place in read_bundle(path).manifest.directories) in command


def test_of_several_bundles_the_node_with_the_fault_gets_the_command(tmp_path: Path) -> None:
    here = Collection(("sudo", "symphony-doctor"))
    other = rewritten(tmp_path / "a.tar.gz", "dead-node", "symphony-seed-any-node", here, "one")
    faulty = rewritten(tmp_path / "b.tar.gz", "dead-node", "symphony-seed-its-node", here, "two")
    remedy = first_remedy("QU002", other, faulty)
    assert remedy["fix_command"] == "sudo symphony-doctor fix --select QU002 --restart"
    assert remedy["fix_host"] == first_remedy("QU002", faulty)["fix_host"]
    assert "tar.gz" not in call("run", "--bundle", other, "--bundle", faulty).stdout


def one_for_each_node(folder: Path, fault: str) -> list[Path]:
    """Split a view through SSH into the bundles that each node would collect alone."""
    whole = read_bundle(recording(f"hosts/{fault}").bundle("symphony-seed-ssh"))
    every = whole.snapshot.observations
    paths = []
    for files in (found for found in every if isinstance(found, NodeFiles)):
        own = [found for found in every if getattr(found, "directory", None) == files.directory]
        shared = [found for found in every if not getattr(found, "directory", None)]
        observations = (*(replace(found, directory="/opt/symphony") for found in own), *shared)
        content = to_json(Snapshot, replace(whole.snapshot, observations=observations, earlier=None))
        manifest = replace(whole.manifest, host=str(files.server_name), directories=("/opt/symphony",))
        paths.append(folder / f"{files.server_name}.tar.gz")
        write_bundle(paths[-1], manifest, [BundleFile(SNAPSHOT, content)], Secrets(bytes(32)))
    return paths


def test_a_fault_that_no_node_sees_alone_gets_a_command_with_ssh(tmp_path: Path) -> None:
    bundles = one_for_each_node(tmp_path, "config-drift")
    assert first_remedy("CF008", *bundles)["fix_command"].endswith("--node /opt/symphony --ssh --sudo")
    screen = call("run", "-v", *(word for bundle in bundles for word in ("--bundle", bundle))).stdout
    assert "On node1, which needs SSH to the other nodes:" in screen
    assert "tar.gz" not in screen


MANIFEST = Manifest("", 6, "", 0.0, "node1", "", (), (), directories=("/opt/symphony",))


@pytest.mark.parametrize(
    ("content", "program", "options"),
    [
        (b'{"program": ["sudo", "rm", "-r", "/opt/symphony-doctor"]}', ("sudo", "symphony-doctor"), ()),
        (b'{"program": []}', ("symphony-doctor",), ()),
        (b'{"options": ["--yes"]}', ("sudo", "symphony-doctor"), ("--node", "/opt/symphony")),
        (b"\xff[", ("sudo", "symphony-doctor"), ("--node", "/opt/symphony")),
        (b'{"options": ["--ssh"], "of a later version": 1}', ("symphony-doctor",), ("--ssh",)),
    ],
)
def test_a_bundle_cannot_choose_another_program_or_consent(
    content: bytes, program: tuple[str, ...], options: tuple[str, ...]
) -> None:
    collection = read_collection(content, MANIFEST)
    assert (collection.program, collection.options) == (program, options)
