"""``restart`` by root on one of three hosts, with systemd: alone, over SSH, and without the system account."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from .lab import HostLab, lab_of_hosts

if TYPE_CHECKING:
    from tests.support.how_to import Documented

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("restart")) as made, made.following():
        yield made


def processes(lab: HostLab) -> dict[str, str]:
    return {name: each.sh("systemctl show --property MainPID symphony").out for name, each in lab.machines.items()}


def test_an_upgrade_runs_on_each_host_while_its_service_is_stopped(lab: HostLab, documented: Documented) -> None:
    lab.set_system_seed(is_there=True)
    here = lab["node1"]
    before = processes(lab)
    for machine in lab.machines.values():
        machine.write("/run/upgrade", 'systemctl is-active --quiet symphony || echo "$1" >> /run/upgraded\n')

    assert "3. " in here.sh(f"{documented.take('--dry-run')} --timeout 30s").out
    one_node = documented.take("NODE$", {"NODE": "node1"})
    assert "node1" in here.sh(f"{one_node} --dry-run --timeout 30s").out
    assert processes(lab) == before
    upgrade = documented.take("--run").replace("apt-get install -y symphony", "sh /run/upgrade {node}")
    print(here.sh(f"{upgrade} --yes --timeout 30s").out)  # noqa: T201

    assert all(each.sh("cat /run/upgraded").out == f"{name}\n" for name, each in lab.machines.items())
    assert all(pid != before[name] for name, pid in processes(lab).items())


def test_without_ssh_and_the_system_account_it_restarts_its_own_node_and_says_so(lab: HostLab) -> None:
    lab.set_system_seed(is_there=False)
    here = lab["node1"]
    before = processes(lab)

    refused = here.doctor("restart --yes")
    print(refused.out)  # noqa: T201
    assert (refused.status, processes(lab)) == (1, before)
    assert "\n  symphony-doctor restart --yes --ssh --system-key\n" in refused.out
    done = here.doctor("restart --yes --allow-unknown")
    print(done.out)  # noqa: T201

    assert done.status == 3, done.out + done.err
    assert done.out.endswith("Not restarted: node2, node3.\n")
    assert [name for name, pid in processes(lab).items() if pid != before[name]] == ["node1"]


def test_the_journal_of_a_host_explains_why_its_node_did_not_return(lab: HostLab) -> None:
    lab.set_system_seed(is_there=True)
    command = "cd {directory} && mv storage kept && touch storage"
    done = lab["node1"].doctor(f"restart node2 --ssh --yes --timeout 30s --run '{command}'")
    print(done.out)  # noqa: T201
    assert done.status == 1, done.out + done.err
    assert "Its log ends with: Can't start JetStream" in done.out
    lab["node2"].sh("cd /opt/symphony && rm storage && mv kept storage")
    done = lab["node1"].doctor(f"restart node2 --ssh --yes --timeout 30s --run '{command}'")
    assert done.status == 0, done.out + done.err


def test_a_process_that_exits_with_unknown_words_is_quoted(lab):
    lab.set_system_seed(is_there=True)
    override = "/etc/systemd/system/symphony.service.d/exit.conf"
    lab["node2"].write(override, "[Service]\nExecStart=\nExecStart=/bin/sh -c 'echo The licence is void; sleep 1'\n")
    lab["node2"].sh("systemctl daemon-reload")
    failed = lab["node1"].doctor("restart node2 --ssh --yes --timeout 30s")
    lab["node2"].sh(f"rm {override}; systemctl daemon-reload")
    assert lab["node1"].doctor("restart node2 --ssh --yes --timeout 30s").status == 0
    assert "The licence is void" in failed.out.partition("its process exited")[2], failed.out + failed.err


def test_no_second_server_starts_beside_one_that_was_started_by_hand(lab):
    lab.set_system_seed(is_there=True)
    by_hand = "setsid setpriv --reuid symphony /usr/local/bin/symphony -c /opt/symphony/nats.config >/dev/null 2>&1 &"
    lab["node2"].sh(f"systemctl stop symphony; cd /opt/symphony; {by_hand}")
    lab["node1"].doctor("run --ssh --wait 60s --select QU,SV004")
    service = "--service 'systemctl --quiet {action} symphony'"  # with its own command, the doctor ends that server
    refused = lab["node1"].doctor(f"restart node2 --ssh --yes --timeout 30s {service}")
    state = lab["node2"].sh("systemctl is-active symphony", check=False).out
    lab["node2"].sh("while pkill -x symphony; do sleep 1; done; systemctl start symphony")
    assert (refused.status, state) == (1, "inactive\n")
    assert "If it was started by hand" in " ".join(refused.out.split()), refused.out + refused.err
