"""Recordings: bundles of real clusters, in a folder with a record.json. See docs/development/testing.md."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from secrets import token_bytes
from typing import Any

import msgspec

from symphony_doctor import __version__
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.key import key_name
from symphony_doctor.sources.bundles.manifest import KIND, SCHEMA, SNAPSHOT, Manifest, to_json
from symphony_doctor.sources.bundles.write import clean
from symphony_doctor.sources.observation import Snapshot
from symphony_doctor.workflows.bundle import write_bundle
from symphony_doctor.workflows.gather import cluster_of
from tests.support.program import Done, call
from tests.support.tools import ROOT

FOLDER = Path(os.environ.get("SYMPHONY_DOCTOR_RECORDINGS") or ROOT / "fixtures" / "recordings")
RECORD = "record.json"

FULLEST = {"hosts": "system-account-ssh", "lab": "both"}
"""By folder, the view with all evidence. The other bundles there are real partial views of the same fault."""


def fullest_last(folder: str, views: Iterable[str]) -> list[str]:
    """Return the order in which to record views. Some faults count once they have lasted: a later view knows more."""
    return sorted(views, key=lambda name: name == FULLEST[folder])


@dataclass(frozen=True)
class Recording:
    """The bundles of one live test, by name."""

    folder: Path

    def __str__(self) -> str:
        return f"{self.folder.parent.name}/{self.folder.name}"

    @cached_property
    def record(self) -> dict[str, Any]:
        """The ``test`` that made it, the digests of its ``bundles``, and the facts that the test has added."""
        assert (self.folder / RECORD).exists(), f"{self} is not recorded: run python -m tests.record"
        return json.loads((self.folder / RECORD).read_text())

    @property
    def made(self) -> MadeFault:
        """The fault that the lab has made."""
        return msgspec.convert(self.record["made"], MadeFault)

    def bundle(self, name: str) -> Path:
        return self.folder / f"{name}.tar.gz"

    def diagnose(self, name: str) -> Done:
        """Run the doctor on one bundle."""
        assert name in self.record["bundles"], f"{self} has no bundle {name}: run python -m tests.record"
        return diagnose_bundle(self.bundle(name))


def recording(name: str) -> Recording:
    return Recording(FOLDER / name)


def recordings(group: str = "*") -> list[Recording]:
    return [Recording(each) for each in sorted(FOLDER.glob(f"{group}/*/"))]


def diagnose_bundle(path: Path) -> Done:
    done = call("run", "--bundle", path, "--format", "json")
    return Done(done.returncode, done.stdout, done.stderr)


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def save(folder: Path, test: str, snapshots: Mapping[str, Snapshot], **facts: object) -> None:
    """Write a recording. A former one stays until the new one is complete."""
    with tempfile.TemporaryDirectory() as temporary:
        new = Recording(Path(temporary) / "new")
        new.folder.mkdir()
        digests = {name: digest(write_snapshot(new.bundle(name), each)) for name, each in snapshots.items()}
        record = msgspec.to_builtins({"test": test, "bundles": digests, **facts})
        (new.folder / RECORD).write_text(json.dumps(record, indent=1) + "\n")
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(new.folder, folder)


def write_snapshot(path: Path, snapshot: Snapshot) -> Path:
    """Write a bundle with the evidence alone. The reports and texts for people would be four fifths of it."""
    key = token_bytes(32)
    secrets = Secrets(key)
    files, _ = clean([BundleFile(SNAPSHOT, to_json(Snapshot, snapshot))], secrets)
    nodes = tuple(node.name for node in cluster_of(snapshot).nodes)
    manifest = Manifest(KIND, SCHEMA, __version__, snapshot.observed_at, "lab", key_name(key), nodes, ())
    write_bundle(path, manifest, files, secrets)
    return path
