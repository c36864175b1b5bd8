"""Where the store of a node is whose configuration is in a directory of its own."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.paths import NodePaths


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for each in ("etc", "work", "data/storage"):
        (tmp_path / each).mkdir(parents=True)
    (tmp_path / "etc" / "nats.config").touch()
    return tmp_path


def storage(root: Path, working: str | None, location: str = "") -> Path | Missing:
    instance = None if working is None else Instance("symphony", working and str(root / working), is_running=True)
    paths = NodePaths(root / "etc", LOCAL, instance, lambda: location and str(root / location))
    return paths.storage("storage", None)


def test_the_working_directory_comes_first(root: Path) -> None:
    (root / "etc" / "storage").mkdir()
    assert storage(root, "data") == root / "data" / "storage"


@pytest.mark.parametrize("working", [None, "", "work"])
def test_the_storage_location_of_symphony_is_evidence(root: Path, working: str | None) -> None:
    assert storage(root, working, "data") == root / "data" / "storage"


def test_a_copy_keeps_its_own_store(root: Path) -> None:
    (root / "etc" / "storage").mkdir()
    assert storage(root, None, "data") == root / "etc" / "storage"


def test_a_store_that_was_not_found_is_unknown(root: Path) -> None:
    found = storage(root, None)
    assert isinstance(found, Missing)
    assert (found.reason, found.is_absence) == (Reason.DATA_NOT_FOUND, False)


def test_a_store_that_is_gone_is_expected_where_the_server_works(root: Path) -> None:
    assert storage(root, "work") == root / "work" / "storage"
