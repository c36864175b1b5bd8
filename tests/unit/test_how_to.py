"""Every command of the README and the manual is run by a test, or listed with the reason why it is not."""

from __future__ import annotations

import re

import pytest

from tests.support.documented import ROOT, shell_lines, user_commands
from tests.support.how_to import NOT_RUN, RUN_BY, Documented, runner_of

EXCUSED = {command for commands in NOT_RUN.values() for command in commands}


def test_every_command_has_a_test_or_a_reason() -> None:
    without_test = {each for each in user_commands() if runner_of(each) is None}
    assert without_test == EXCUSED, "Update tests/support/how_to.py. Put output in a block of the language text"


@pytest.mark.quick_cases(7)
@pytest.mark.parametrize(("file", "name"), [(file, name) for file, tests in RUN_BY.items() for name in tests])
def test_a_named_test_takes_commands_from_the_pages(file: str, name: str) -> None:
    assert re.search(rf"^def {name}\([^)]*\bdocumented\b", (ROOT / "tests" / file).read_text(), re.MULTILINE)
    assert Documented(f"tests/{file}::{name}").left


def test_every_block_is_shell_unless_it_names_another_language() -> None:
    page = (
        "Text\n\n    one  # why\n\n- item\n    - nested item\n\n```text\nout\n\n    put\n```\n"
        "Text\n```bash\n# why\ntwo ...\n\nthree\n```\n\n1. Step\n   ```\n   four\n   ```\n"
    )
    assert shell_lines(page) == ["one", "two", "three", "four"]


@pytest.mark.parametrize("command", ["curl localhost:8222", "symphony-doctor join a b", "pip install other"])
def test_an_unknown_command_has_no_test(command: str) -> None:
    assert runner_of(command) is None
