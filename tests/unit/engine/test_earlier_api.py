"""Checks and actions for version 1 of the API work as they did, beside those for later versions."""

from __future__ import annotations

import asyncio
import inspect
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor import api
from symphony_doctor.changes.repairs.actions.procedure import is_procedure
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import directory_provider
from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.model.command import paste_lines
from symphony_doctor.testing import checks_in, healthy, judge, read_directories, replace

VERSION_1 = "API_VERSION = 1"
UNDECLARED = ""
LATER = "API_VERSION = 4"

CHECK = '''
import shlex
from symphony_doctor.api import *
{version}

@check("SITE001", name="site", severity=Severity.WARNING, needs=(Kind.NATS_CONFIG,))
def site(cluster):
    """Is a check of the site."""
    name = cluster.name
    prose = f"{{name}}; {{name}}"
    {body}
'''


def outcome(folder: Path, version: str, body: str, cluster: api.Cluster) -> CheckOutcome:
    (folder / "own").mkdir()
    (folder / "own" / "site.py").write_text(CHECK.format(version=version, body=body))
    return judge("SITE001", cluster, checks_in(folder / "own"))


def remedy(folder: Path, version: str, expression: str, name: str = "symphony") -> api.Remedy:
    body = f'yield Finding("t", "d", Subject("node", "n"), (), (), (Remedy("Do", ({expression},)),))'
    return outcome(folder, version, body, replace(healthy(), name=name)).findings[0].remedies[0]


@pytest.mark.parametrize("version", [VERSION_1, UNDECLARED])
@pytest.mark.parametrize(
    "line",
    [
        "apt-get install nats-server",
        "apt-get update && apt-get install nats-server",
        "journalctl -u symphony | tail -n 50",
        "ls -l /opt/symphony/accounts/*.jwt",
        "cp nats.config ~/nats.config.old",
        'nats --creds "$HOME/system.creds" server list',
        "rm -f /tmp/*.part 2>/dev/null",
        "find . -name '*.jwt' -exec ls {} +",
    ],
)
def test_a_constant_command_is_shown_as_written_and_never_run(tmp_path: Path, version: str, line: str) -> None:
    found = remedy(tmp_path, version, repr(line))
    assert found.lines == (line,)
    assert not is_procedure(found)


TEMPLATES = ['f"ls ~/{name}/*.jwt | wc"', '"ls ~/{}/*.jwt | wc".format(name)', '"ls ~/%s/*.jwt | wc" % name']


@pytest.mark.parametrize("expression", TEMPLATES)
def test_a_plain_name_in_a_command(tmp_path: Path, expression: str) -> None:
    assert remedy(tmp_path, VERSION_1, expression).lines == ("ls ~/symphony/*.jwt | wc",)


@pytest.mark.parametrize("expression", [*TEMPLATES, 'f"ls {name}"', '"ls " + name', """f'ls "{name}" | wc'"""])
@pytest.mark.parametrize("name", ["$(touch x)", 'a; touch x" "`id`', "'$(touch x)'\"'", "a\ntouch x"])
def test_a_name_adds_no_shell_syntax(tmp_path: Path, expression: str, name: str) -> None:
    (line,) = remedy(tmp_path, VERSION_1, expression, name).lines
    assert line.startswith("# No command for ")


def test_a_sentence_in_the_source_is_no_template(tmp_path: Path) -> None:
    (line,) = remedy(tmp_path, VERSION_1, 'f"ls {name}"', "a; touch x").lines
    assert line.startswith("# No command for ")


def test_a_quoted_name_in_a_command(tmp_path: Path) -> None:
    assert remedy(tmp_path, VERSION_1, 'f"ls {shlex.quote(name)} | wc"', "$(id)").lines == ("ls '$(id)' | wc",)


def test_strings_of_later_versions_are_quoted(tmp_path: Path) -> None:
    assert remedy(tmp_path, LATER, '"nats req $SYS.REQ.SERVER.PING"').lines == ("nats req '$SYS.REQ.SERVER.PING'",)


def test_missing_takes_the_sentence_by_either_name() -> None:
    missing: Any = api.Missing
    assert missing(api.EvidenceState.DENIED, why="no list", where="f") == api.Missing(
        api.EvidenceState.DENIED, "no list", "f"
    )
    assert missing(state=api.EvidenceState.DENIED, detail="no list").why == "no list"
    assert replace(api.NOT_ASKED, why="no list").why == "no list"
    assert {"why", "detail"} <= inspect.signature(api.Missing).parameters.keys()


@pytest.mark.parametrize(
    ("version", "node", "is_unproven"), [(VERSION_1, "node1", False), (VERSION_1, None, True), (LATER, "node1", True)]
)
def test_the_only_check_leaves_out_a_node(tmp_path: Path, version: str, node: str | None, *, is_unproven: bool) -> None:
    skipped = outcome(tmp_path, version, f'yield Gap({node!r}, Missing(State.NOT_ASKED, why="no list"))', healthy())
    assert (skipped.result.status, skipped.result.reason[-7:]) == ("skipped", "no list")
    assert diagnose([skipped.check], healthy()).is_unproven is is_unproven


def unknown_port(folder: Path) -> api.Cluster:
    (folder / "node").mkdir()
    (folder / "node" / "nats.config").write_text("server_name: node1\nport: $CLIENT_PORT\n")
    return read_directories(folder / "node")


READ = "configs, gaps = known(cluster, lambda node: node.nats_config); yield from gaps; "


@pytest.mark.parametrize("version", [VERSION_1, UNDECLARED])
def test_an_unknown_client_port_skips_a_check_that_relies_on_it(tmp_path: Path, version: str) -> None:
    body = READ + "[each.value.client.port for each in configs.values()]"
    result = outcome(tmp_path, version, body, unknown_port(tmp_path)).result
    assert (result.status, result.unproven) == ("skipped", True)
    assert "CLIENT_PORT" in result.reason


@pytest.mark.parametrize("version", [LATER, UNDECLARED])
def test_later_checks_see_that_the_client_port_is_unknown(tmp_path: Path, version: str) -> None:
    body = READ + "assert [each.value.client for each in configs.values()] == [None]"
    assert outcome(tmp_path, version, body, unknown_port(tmp_path)).result.status == "passed"


def test_another_error_is_still_a_crash(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="SITE001 crashed: AttributeError"):
        outcome(tmp_path, UNDECLARED, "yield None.port", healthy())


@pytest.mark.parametrize(
    ("version", "fields"),
    [(1, ("origin", "unseen", "resolver_accounts")), (4, ("repairs_identity", "foreign_servers", "lost_clients"))],
)
def test_positional_arguments_have_the_order_of_the_declared_version(version: int, fields: tuple[str, ...]) -> None:
    for kind, before, field in zip((api.Action, api.Cluster, api.Node), (7, 10, 14), fields, strict=True):
        made = eval("kind(*[None] * before, 'last')", {"API_VERSION": version, "kind": kind, "before": before})  # noqa: S307
        assert getattr(made, field) == "last"


ACTION = """
from symphony_doctor.api import Action, Risk, Step, {names}

def plan(parameters, cluster):
    return (Step("site.edit", (), "Edit", "file", (), Risk.SAFE, afterwards=("sync && ls ~",)),)

async def apply(step, hands):
    old = {wait}hands.read(step.where)
    {wait}hands.replace(step.where, old, old + b" new")
    return hands.kept_name(step.where)

async def undo(step, before, hands):
    {wait}hands.replace(step.where, None, before["content"])
    return "undone"

edit = same = Action("site.edit", "Edit", plan, apply, undo)
"""


class Files:
    """The part of ``ActionIO`` that the action uses."""

    content = b"old"

    async def read(self, _path: str) -> bytes:
        return self.content

    async def replace(self, _path: str, _expected: bytes, content: bytes, *, keep: bool = True) -> None:
        assert keep
        self.content = content

    def kept_name(self, path: str) -> str:
        return f"{path}.before"


def action(folder: Path, names: str, wait: str) -> Any:
    (folder / "site.py").write_text(ACTION.format(names=names, wait=wait))
    loaded = load_actions([directory_provider(folder)])
    assert loaded.broken == ()
    return loaded.actions["site.edit"]


@pytest.mark.parametrize(
    ("names", "wait"), [("Hands", ""), ("Gap\nAPI_VERSION = 1", ""), ("ActionIO", "await "), ("Gap", "await ")]
)
def test_an_action_changes_a_file_and_puts_it_back(tmp_path: Path, names: str, wait: str) -> None:
    edit = action(tmp_path, names, wait)
    files = Files()
    (step,) = edit.plan({}, healthy())
    assert paste_lines(step.afterwards, in_order=True) == ("sync && ls ~",)
    assert (asyncio.run(edit.apply(step, files)), files.content) == ("file.before", b"old new")
    assert (asyncio.run(edit.undo(step, {"content": b"old"}, files)), files.content) == ("undone", b"old")


def test_an_action_for_version_1_is_refused_a_file_of_another_host(tmp_path: Path) -> None:
    edit = action(tmp_path, "Hands", "")
    (step,) = edit.plan({}, healthy())
    with pytest.raises(api.RepairRefused, match="is not on this machine"):
        asyncio.run(edit.apply(replace(step, where="ssh://node2/file"), Files()))
