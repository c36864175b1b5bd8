"""At a terminal, `run` reads the other nodes by itself. Where it cannot, the report is that of ``--no-ssh``."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator

import pytest

from tests.support.program import Done

from .lab import HostLab, lab_of_hosts
from .operators import Login, Operator, root, user_with_sudo

pytestmark = pytest.mark.cluster

READING = "Found node /opt/symphony; reading node2 and node3 through SSH"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts")) as running:
        running.set_system_seed(is_there=True)
        yield running


def at_terminal(operator: Operator, arguments: str = "run") -> Done:
    program = operator.doctor if operator.login is None else operator.sudo_doctor
    return operator.type(f"{program} {arguments}", answers={})


@pytest.mark.parametrize(
    "login",
    [None, Login(has_agent=True), Login(ssh_port=2222, remote_user="deploy", has_ssh_config=True)],
    ids=["root", "sudo with an agent", "sudo with a configuration"],
)
def test_one_run_and_one_fix_repair_a_mistake_on_another_host(lab: HostLab, login: Login | None) -> None:
    operator = root(lab) if login is None else user_with_sudo(lab, login=login)
    with lab.following():
        asyncio.run(lab.break_("config-drift", "node2"))
        screen = at_terminal(operator).out
        assert screen.splitlines()[0] == READING
        offer = re.findall(r"(?:sudo )?symphony-doctor fix.*", screen)[-1]
        assert offer == ("symphony-doctor fix --ssh" if login is None else "sudo symphony-doctor fix --ssh --sudo")
        repair = operator.type(f"{offer} --timeout 30s", answers={r"\[y/N\]": "y"})
    assert (repair.status, "node2: restart" in repair.out) == (0, True), repair.out
