"""``symphony-doctor checks new``: what it writes works at once, and it overwrites nothing."""

from __future__ import annotations

import importlib.util
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from symphony_doctor.cli.main import cli
from symphony_doctor.output.reports.areas import AREAS
from symphony_doctor.testing import checks_in
from tests.support.tools import ROOT

PROOFS = ("fault", "absent", "near_miss")


def new(*arguments: str | Path) -> Result:
    return CliRunner().invoke(cli, ["checks", "new", *map(str, arguments)])


def follow(proofs: Path, empty: Path) -> list[str]:
    """Run the tests of a file, and return their names."""
    spec = importlib.util.spec_from_file_location("written_proofs", proofs)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    tests = {name: test for name, test in vars(module).items() if name.startswith("test_")}
    for name, test in tests.items():
        directory = empty / name
        directory.mkdir()
        test(**({"tmp_path": directory} if "tmp_path" in test.__annotations__ else {}))
    return list(tests)


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("name", [None, "old-server", "3-nodes", "class", "check", "known"])
def test_the_three_proofs_of_a_new_check_pass(name: str | None, tmp_path: Path) -> None:
    checks_dir = tmp_path / "rules"
    done = new("ACME001", "--checks-dir", checks_dir, *(["--name", name] if name else []))
    assert done.exit_code == 0, done.output
    (check,) = checks_in(checks_dir)
    assert (check.code, check.name) == ("ACME001", name or "acme001")
    (proofs,) = (checks_dir / "tests").iterdir()
    assert [
        each.startswith(f"test_acme001_{kind}") for each, kind in zip(follow(proofs, tmp_path), PROOFS, strict=True)
    ]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["acme1"], "expected capital letters and three digits"),
        (["JS001"], "Code JS001 belongs to the check"),
        (["ACME002", "--name", "quorum-lost"], "Name quorum-lost belongs to the check QU001"),
        (["ACME002", "--name", "../x"], "expected lower case words joined by hyphens"),
        (["ACME001"], "Code ACME001 belongs to the check first"),
        (["ACME002", "--name", "taken"], "exists already"),
    ],
)
def test_what_is_there_is_kept(arguments: list[str], said: str, tmp_path: Path) -> None:
    assert new("ACME001", "--name", "first", "--checks-dir", tmp_path).exit_code == 0
    (tmp_path / "tests" / "test_taken.py").write_text("")
    before = sorted(tmp_path.rglob("*.py"))
    done = new(*arguments, "--checks-dir", tmp_path)
    assert done.exit_code != 0
    assert said in str(done.exception) + done.output
    assert sorted(tmp_path.rglob("*.py")) == before


@pytest.mark.parametrize(("code", "area"), [("ACME001", ""), ("JS900", "streams"), ("LB900", "load_balancer")])
def test_a_built_in_check_is_written_in_a_clone_alone(
    code: str, area: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert "is not a clone of symphony-doctor" in str(new("ACME001", "--built-in").exception)
    for folder in ("checks", "symphony_doctor", "tests/integration", "tools"):
        (tmp_path / folder).mkdir(parents=True)
    shutil.copy(ROOT / "symphony_doctor" / "api.py", "symphony_doctor")
    (tmp_path / "checks" / "__init__.py").write_text("")
    (tmp_path / "tools" / "make_docs.py").write_text("from pathlib import Path\nPath('documents').touch()\n")
    done = new(code, "--name", "old-server", "--built-in")
    assert done.exit_code == 0, done.output
    assert [check.code for check in checks_in(tmp_path / "checks" / area)] == [code]
    assert (tmp_path / "checks" / area / "old_server.py").is_file()
    assert (tmp_path / "tests" / "integration" / "checks" / "test_old_server.py").is_file()
    assert (tmp_path / "documents").is_file()


def test_each_area_has_its_folder() -> None:
    assert all((ROOT / "checks" / area.lower().replace(" ", "_") / "__init__.py").is_file() for area in AREAS)
