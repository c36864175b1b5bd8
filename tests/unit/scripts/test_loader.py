"""The loader makes a complete script of each file."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.formats.secrets.find import find
from symphony_doctor.remedies import scripts

FOLDER = Path(scripts.__file__).parent
LIBRARIES = sorted(FOLDER.glob("library*.sh"))
NAMES = sorted(path.stem for path in FOLDER.glob("*.sh") if path not in LIBRARIES)


@pytest.mark.parametrize("name", NAMES)
def test_a_script_is_valid_and_sources_no_file(name: str) -> None:
    text = scripts.script(name)
    subprocess.run(["/bin/sh", "-n", "-c", text], check=True)
    assert not re.search(r"(?m)^(\. |#)", text)


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda path: path.name)
def test_a_library_has_nothing_that_the_loader_would_drop(library: Path) -> None:
    code = scripts._code(library.stem, is_guarded=True)
    assert re.sub(scripts._FUNCTION, "", re.sub(scripts._SOURCE, "", code)) == ""


def test_a_script_has_only_the_functions_that_it_reaches() -> None:
    functions = re.findall(r"(?m)^(\w+)\(\) ", scripts.script("run_guarded"))
    assert {"guarded", "resolve_directory", "has_permission"} <= set(functions)
    assert "move_anywhere" not in functions


@pytest.mark.parametrize("name", NAMES)
def test_no_part_of_a_script_is_taken_for_a_secret(name: str) -> None:
    """Reports contain printed scripts, and masking would damage such a part."""
    text = scripts.printed_script(name)
    assert [text[span.start : span.end] for span in find(text)] == []
