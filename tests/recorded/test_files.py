"""The recordings are as they were made, and small."""

from __future__ import annotations

import re

from tests.support.recordings import FOLDER, RECORD, digest, recordings
from tests.support.tools import ROOT

MAX_BYTES = 15_000_000


def test_no_bundle_was_edited_added_or_removed() -> None:
    assert recordings()
    for each in recordings():
        found = {path: digest(path) for path in each.folder.iterdir() if path.name != RECORD}
        assert found == {each.bundle(name): made for name, made in each.record["bundles"].items()}


def test_each_recording_has_its_live_test() -> None:
    for each in set(recordings()) - set(recordings("kept")):
        file, function, *_ = re.split(r"::|\[", each.record["test"])
        assert f"def {function}(" in (ROOT / file).read_text(), f"Remove {each}, and record the renamed test"


def test_all_recordings_together_are_small() -> None:
    assert sum(each.stat().st_size for each in FOLDER.rglob("*") if each.is_file()) < MAX_BYTES
