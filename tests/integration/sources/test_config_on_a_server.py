"""The corpus of nats.config files: the server accepts, refuses and digests each as the doctor does."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.lab.server import find_server

CORPUS = Path(__file__).parents[3] / "fixtures" / "nats-config"


@pytest.mark.parametrize("path", sorted(CORPUS.glob("*/*.conf")), ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_the_server_agrees(path: Path, tmp_path: Path) -> None:
    """A digest is right or not given at all: that of a file with variables depends on the server's version."""
    for file in path.parent.iterdir():
        shutil.copy(file, tmp_path)
    done = subprocess.run(  # the server makes the directories that a file names: in a place of its own
        [find_server(), "-t", "-c", path.name], cwd=tmp_path, capture_output=True, check=False, timeout=300, text=True
    )
    is_accepted = path.parent.name == "accepted"
    assert (done.returncode == 0) is is_accepted, done.stderr
    if is_accepted:
        config = nats_config.parse(
            path.read_bytes(), str(path), read_include=lambda included: Path(included).read_bytes(), environment={}
        )
        computed = nats_config.digest(config)
        assert computed in done.stderr
        assert bool(computed) is (path.stem not in {"variable", "variable-in-block"})
