"""Bundles of a lab: made, unpacked, and compared with the run that made them."""

from __future__ import annotations

import json
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor
from tests.support.program import call
from tests.support.secret_scan import scan


def collect(path: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Make a bundle; it must work."""
    done = call("bundle", "collect", "--interval", "200ms", *arguments, "--output", path)
    assert done.returncode == 0, done.stderr
    return done


def unpacked(path: Path) -> dict[str, bytes]:
    """Return every file of a bundle."""
    found = {}
    with tarfile.open(path) as packed:
        for member in packed:
            content = packed.extractfile(member)
            assert content is not None
            found[member.name] = content.read()
    return found


def said_by_a_bundle(doctor: Doctor, path: Path, *options: str) -> tuple[int, dict[str, Any]]:
    """Return exit status and report of a bundle of this moment, made from files and NATS.

    It has no secret, and by it the findings are those of the run that made it, to the byte.
    """
    collect(path, *doctor.arguments("both"), *options)
    files = unpacked(path)
    made = json.loads(files["report.json"])

    status, report = doctor.run_with("--bundle", str(path))

    assert json.dumps(report["findings"]) == json.dumps(made["findings"])
    assert report["summary"] == made["summary"]
    assert [(name, each) for name, content in files.items() for each in scan(content)] == []
    return status, report


def anonymous_codes(lab: Lab, code: str) -> list[str]:
    """Return the codes that one check finds in a bundle with pseudonyms."""
    file = lab.root.parent / f"{code}.tar.gz"
    call("bundle", "collect", *Doctor(lab).arguments("both"), "--anonymize", "--output", file)
    return [each["code"] for each in Doctor(lab).run_with("--bundle", str(file), "--select", code)[1]["findings"]]
