from __future__ import annotations

import ast

from .mutants import mutants
from .trial import DIRECTORIES, ROOT, modules_in, name_of, unit_tests_of

SOURCE = '''"""A module."""
def f(a: int = 3) -> bool:
    """A docstring."""
    if a and a < 7:
        return title(title="some words")
    raise ValueError("no" + str(5))
'''


def test_every_mutant_is_one_change_and_leaves_the_tree_as_it_was() -> None:
    whole = ast.unparse(ast.parse(SOURCE))
    changes = []
    for mutant in mutants(SOURCE):
        text = ast.unparse(mutant.code)
        assert text != whole
        compile(mutant.code, "changed", "exec")
        changes.append((mutant.line, mutant.before, mutant.after))
    assert changes == [
        (2, "3", "4"),
        (4, "a and a < 7", "a or a < 7"),
        (4, "a < 7", "a <= 7"),
        (4, "7", "8"),
        (5, "return title(title='some words')", "return None"),
    ]


def test_checks_are_imported_as_part_of_the_package_and_tried_by_the_tests_that_name_their_codes() -> None:
    quorum = ROOT / "checks" / "nodes" / "quorum.py"
    assert name_of(quorum) == "symphony_doctor.checks.nodes.quorum"
    assert (
        name_of(ROOT / "symphony_doctor" / "formats" / "secrets" / "leaks.py")
        == "symphony_doctor.formats.secrets.leaks"
    )
    assert unit_tests_of(quorum)[0] == ROOT / "tests" / "unit" / "checks" / "test_quorum.py"
    assert ROOT / "tests" / "unit" / "checks" / "test_logs.py" not in unit_tests_of(quorum)


def test_what_checks_share_is_tried_by_the_tests_of_these_checks() -> None:
    tests = [path.stem for path in unit_tests_of(ROOT / "checks" / "common" / "ongoing_complaints.py")]
    assert "test_logs" in tests
    assert "test_certificates" not in tests


def test_a_run_without_arguments_has_every_module_of_the_checks_and_tests_for_each() -> None:
    modules = modules_in(DIRECTORIES)
    assert {path.name for path in set((ROOT / "checks").rglob("*.py")) - set(modules)} == {"__init__.py"}
    assert all(any(path.is_relative_to(each) for path in modules) for each in DIRECTORIES)
    for path in modules:
        tests = unit_tests_of(path)
        assert tests, path
        assert all(test.is_file() for test in tests), path
