"""Commands carry the access of the doctor, full paths, and the service manager of their node.

Most steps here are written as a check for version 6 of the API would, which also tests their translation.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.legacy.commands import to_typed_steps
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import EDITOR, EXPORT_CREDENTIALS, Command, Operation, SettingChange, paste_lines
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.kubernetes import Pod, PodMount
from symphony_doctor.model.steps import BackupLocation, CopyConfiguration, CopyFiles, MoveAside
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.surroundings import NatsCliAccess, Surroundings
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.diagnose import options_of

ACCESS = NatsCliAccess("n1:4222", ("--tlsca", "/ca.pem"), ("--creds", "/sys.creds"))
OPTIONS = ("--node", "/n1", "--tlsca", "/ca.pem", "--creds", "/sys.creds")
CLUSTER = healthy(3)
STORE = "/opt/symphony/storage"


def printed(steps, cluster: Cluster = CLUSTER, **surroundings) -> tuple[str, ...]:
    return paste_lines(
        RemedyRenderer(cluster, Surroundings(**surroundings)).commands(to_typed_steps(steps)), in_order=False
    )


def lines(*commands: Command, access: NatsCliAccess = ACCESS, cluster: Cluster = CLUSTER) -> tuple[str, ...]:
    return printed(commands, cluster, access=access, options=OPTIONS)


def test_system_credentials_go_to_requests_of_the_system_account_alone() -> None:
    assert lines(
        Command(("nats", "server", "list")),
        Command(("nats", "kv", "edit", "jobs", "--replicas", "3")),
        Command(("nats", "req", "$JS.API.ACCOUNT.PURGE.A", "")),
    ) == (
        "nats server list --server n1:4222 --tlsca /ca.pem --creds /sys.creds",
        EXPORT_CREDENTIALS,
        "nats kv edit jobs --replicas 3 --server n1:4222 --tlsca /ca.pem",
        "nats req '$JS.API.ACCOUNT.PURGE.A' '' --server n1:4222 --tlsca /ca.pem --creds /sys.creds",
    )


def test_commands_for_an_account_get_the_credentials_that_were_given_for_it() -> None:
    """Else a person must save them, which one comment says."""
    given = replace(ACCESS, accounts={"A": ("--creds", "/alice.creds")})
    command = Command(("nats", "kv", "edit", "jobs"), account="A")
    without = "nats kv edit jobs --server n1:4222 --tlsca /ca.pem"
    assert lines(command, access=given) == (f"{without} --creds /alice.creds",)
    assert lines(replace(command, account="B"), access=given) == (EXPORT_CREDENTIALS, without)
    unknown = replace(command, account=None)
    assert lines(unknown, unknown, access=given) == (EXPORT_CREDENTIALS, without, without)


def test_servers_without_logins_need_no_credentials() -> None:
    nodes = (
        replace(node, greeting=Seen(replace(node.greeting.get(), auth_required=False), "")) for node in CLUSTER.nodes
    )
    assert lines(Command(("nats", "kv", "ls")), cluster=replace(CLUSTER, nodes=tuple(nodes))) == (
        "nats kv ls --server n1:4222 --tlsca /ca.pem",
    )


def test_a_name_that_looks_like_an_option_stays_behind_the_dashes() -> None:
    assert lines(Command(("nats", "stream", "info", "--", "--help"))) == (
        EXPORT_CREDENTIALS,
        "nats stream info --server n1:4222 --tlsca /ca.pem -- --help",
    )


def test_the_second_program_of_a_pipe_gets_them_too_and_other_programs_nothing() -> None:
    piped = Command(("awk", "1"), input="a.jwt", pipe=("nats", "req", "$SYS.REQ.CLAIMS.UPDATE"))
    assert lines(piped, Command(("sudo", "systemctl", "start", "symphony"))) == (
        "awk 1 < a.jwt | nats req '$SYS.REQ.CLAIMS.UPDATE' --server n1:4222 --tlsca /ca.pem --creds /sys.creds",
        "sudo systemctl start symphony",
    )


def test_credentials_that_no_server_accepted_as_the_system_account_are_not_recommended() -> None:
    refused = replace(CLUSTER, nodes=tuple(replace(node, server=NOT_ASKED) for node in CLUSTER.nodes))
    assert lines(Command(("nats", "server", "list")), cluster=refused) == (
        "nats server list --server n1:4222 --tlsca /ca.pem",
    )


def test_a_command_of_the_doctor_looks_at_the_same_nodes() -> None:
    assert lines(Command(("symphony-doctor", "run", "--wait", "2m"))) == (
        "symphony-doctor run --wait 2m --node /n1 --tlsca /ca.pem --creds /sys.creds",
    )


def test_without_any_server_commands_stay_as_they_are() -> None:
    silent = replace(CLUSTER, nodes=tuple(replace(node, greeting=NOT_ASKED) for node in CLUSTER.nodes))
    assert lines(Command(("nats", "server", "list")), access=NatsCliAccess(), cluster=silent) == ("nats server list",)


def test_a_command_for_one_server_alone_keeps_it() -> None:
    """The nats command line refuses a second --server: a backup would fail in the middle of its procedure."""
    assert lines(Command(("nats", "backup", "account", "backup", "-f", "--server", "n2:4222"))) == (
        EXPORT_CREDENTIALS,
        "nats backup account backup -f --server n2:4222 --tlsca /ca.pem",
    )


def test_the_doctor_waits_for_all_servers() -> None:
    """The node that answered first may be the one that restarts."""
    servers = ",".join(filter(None, (node.client_url for node in CLUSTER.nodes)))
    assert options_of(Request(), CLUSTER) == ("--server", servers)


def edited(*commands: Command, cluster: Cluster = CLUSTER) -> tuple[str, ...]:
    return printed(commands, cluster, here="/here")


def test_an_instruction_to_edit_has_the_path_the_line_and_both_values() -> None:
    settings = (
        Setting(("cluster", "name"), '"old"', "nats.config:12:3"),
        Setting(("token",), "#1", "nats.config:13", secret=True),
    )
    node = CLUSTER.nodes[0]
    config = replace(node.nats_config.get(), settings=settings)
    for directory, path in (
        (None, "nats.config"),
        ("n1", "/here/n1/nats.config"),
        ("/opt/n1", "/opt/n1/nats.config"),
        ("ssh://root@host/opt/n1", "/opt/n1/nats.config"),
    ):
        there = replace(node, directory=directory, nats_config=Seen(config, "nats.config"))
        cluster = replace(CLUSTER, nodes=(there, *CLUSTER.nodes[1:]))
        edit = Command((EDITOR, "nats.config"), node.name, change=SettingChange("cluster.name", "set", "new"))
        assert edited(edit, cluster=cluster) == (f"# Edit {path} line 12: change cluster.name from old to new",)
        secret = replace(edit, change=SettingChange("token", "copy", "node2"))
        assert edited(secret, cluster=cluster) == (f"# Edit {path} line 13: set token to the value of node2",)


def test_a_copied_value_is_named_unless_it_is_secret() -> None:
    # a duration without quotation marks is a number for the server
    for written, shown in (('"2m"', '"2m"'), ('"new"', "new"), ("8", "8")):
        setting = Setting(("ping",), written, "nats.config:3")
        other = Seen(replace(CLUSTER.nodes[1].nats_config.get(), settings=(setting,)), "nats.config")
        edit = Command((EDITOR, "nats.config"), "node1", change=SettingChange("ping", "copy", "node2"))
        cluster = changed(CLUSTER, "node2", nats_config=other)
        assert edited(edit, cluster=cluster) == (f"# Edit nats.config: set ping to {shown}",)


def first_in(directory: str) -> Cluster:
    first, *others = CLUSTER.nodes
    return replace(CLUSTER, nodes=(replace(first, directory=directory), *others))


SERVED = (
    Command(("sudo", "systemctl", "restart", "symphony"), "node1", comment="systemd", operation=Operation.RESTART),
    Command(("docker", "compose", "restart", "symphony"), "node1", comment="or Docker Compose"),
    Command(("sudo", "journalctl", "-u", "symphony", "-n", "200"), "node1", comment="systemd"),
    Command(("docker", "compose", "logs", "--tail", "200", "symphony"), "node1", comment="or Docker Compose"),
    Command(("sudo", "systemctl", "edit", "symphony"), "node1"),
    Command(("ls", "symphony"), "node1"),
)
"""What checks print for a node whose service manager they do not know."""


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (
            "systemctl {action} symphony@a",
            (
                "sudo systemctl restart symphony@a",
                "sudo journalctl -u symphony@a -n 200 --no-pager --all",
                "sudo systemctl edit symphony@a",
                "ls symphony",
            ),
        ),
        (
            "docker compose -f '/srv/My Project/compose.yaml' {action} node-a",
            (
                "docker compose -f '/srv/My Project/compose.yaml' restart node-a",
                "docker compose -f '/srv/My Project/compose.yaml' logs --tail 200 node-a",
                "sudo systemctl edit symphony",
                "ls symphony",
            ),
        ),
        (
            "{directory}/service.sh {action}",
            (
                "/opt/symphony/service.sh stop && /opt/symphony/service.sh start",
                "sudo journalctl -u symphony -n 200 --no-pager --all",
                "sudo systemctl edit symphony",
                "ls symphony",
            ),
        ),
        (
            "docker {action} node-a",
            (
                "docker restart node-a",
                "docker logs --tail 200 node-a",
                "sudo systemctl edit symphony",
                "ls symphony",
            ),
        ),
        (
            "kubectl -n prod {action} symphony-0",
            (
                "kubectl -n prod delete pod symphony-0",
                "kubectl -n prod logs --tail 200 symphony-0",
                "sudo systemctl edit symphony",
                "ls symphony",
            ),
        ),
        ("kubectl -n symphony {action} pod; true", ()),
    ],
    ids=["unit", "Compose", "own command", "container", "pod", "shell syntax"],
)
def test_a_node_is_restarted_by_its_own_service_manager(service: str, expected: tuple[str, ...]) -> None:
    cluster = first_in("ssh://n1/opt/symphony")
    lines = printed(SERVED, cluster, services={"ssh://n1/opt/symphony": service})
    if expected:
        assert lines == expected
    else:
        assert not any("kubectl" in line and not line.startswith("#") for line in lines)


def test_a_node_with_an_unknown_service_manager_is_a_service_of_systemd() -> None:
    cluster = first_in("/n1")
    for services in ({}, {"/n1": ""}, {"/n2": "systemctl {action} symphony"}):
        assert printed(SERVED[:2], cluster, services=services) == ("sudo systemctl restart symphony",)


@pytest.mark.parametrize(
    ("place", "namespace", "kind", "expected"),
    [
        ("docker://n1/opt", "", "bind", "docker exec -it n1 vi /opt/nats.config"),
        ("k8s://prod/n1/opt", "prod", "configMap", "kubectl -n prod edit configmap/nats"),
        ("k8s://prod/n1/opt", "prod", "hostPath", " sh /opt/nats.config kubectl -n prod exec -i n1 -c main --"),
    ],
)
def test_a_file_in_a_container_is_edited_where_it_is_kept(place: str, namespace: str, kind: str, expected: str) -> None:
    mount = PodMount("/opt", kind, "nats", is_persistent=True)
    pod = Pod(namespace, "n1", "main", "", "", 0, "", None, "", (mount,), None)
    cluster = replace(
        CLUSTER, nodes=(replace(CLUSTER.nodes[0], directory=place, pod=Seen(pod, ""), nats_config=NOT_ASKED),)
    )
    command = Command((EDITOR, "nats.config"), CLUSTER.nodes[0].name, change=SettingChange("port", "set", "4222"))
    instruction, editor = printed((command,), cluster, here="/here", services={place: "own {action}"})
    file = "key nats.config of ConfigMap nats" if kind == "configMap" else "/opt/nats.config"
    assert instruction == f"# Edit {file}: set port to 4222"
    assert editor.endswith(expected)


def on_hosts() -> Cluster:
    nodes = (replace(each, directory=f"ssh://{each.name}/opt/symphony") for each in CLUSTER.nodes)
    return replace(
        CLUSTER, nodes=tuple(replace(each, nats_config=NOT_ASKED, symphony_config=NOT_ASKED) for each in nodes)
    )


def test_a_configuration_is_copied_by_its_full_paths() -> None:
    *fetches, install, edit = printed((CopyConfiguration("node1", node="node2"),), on_hosts())
    for fetch, file in zip(fetches, ("/opt/symphony/symphony.config", "/opt/symphony/nats.config"), strict=True):
        assert fetch.startswith(f"bash -o pipefail -c 'ssh node1 sudo cat {file} | sudo sh -c ")
        assert fetch.endswith(f" sh {file}.part'")
    assert install.endswith(" /opt/symphony/symphony.config /opt/symphony/nats.config")
    assert edit == "# Edit /opt/symphony/symphony.config and /opt/symphony/nats.config"


def test_a_configuration_in_an_unknown_directory_is_copied_by_a_person() -> None:
    first, *_ = printed((CopyConfiguration("node1", node="node2"),))
    assert first == (
        "# No command for node1: keep the old symphony.config and nats.config, and copy those of this node by hand"
    )


def test_each_report_moves_a_directory_to_a_new_name() -> None:
    step = MoveAside("storage", BackupLocation("storage"), node="node2")
    (_, first), (_, second) = (printed((step,), replace(on_hosts(), observed_at=at)) for at in (0.0, 60.0))
    assert first == "sudo mv -T /opt/symphony/storage /opt/symphony/storage.before-19700101-000000"
    assert second == first.replace("000000", "000100")


def test_a_copy_to_another_host_fails_if_its_first_half_does() -> None:
    making, copying, *_ = printed((CopyFiles("storage", "node2", "storage", node="node1"),), on_hosts())
    assert making == "ssh node2 sudo mkdir -p /opt/symphony"
    assert copying.startswith(f"bash -o pipefail -c 'sudo tar -C {STORE} -cf - . | ssh node2 sudo sh -c ")
    assert copying.endswith(f" sh {STORE}.part'")


@pytest.mark.parametrize(
    ("path", "full"),
    [("storage", "/here/lab/n1/storage"), ("lab/n1/storage", "/here/lab/n1/storage"), ("lab/n1", "/here/lab/n1"),
     ("lab/disk", "/here/lab/disk"), ("/data", "/data")],
)  # fmt: skip
def test_paths_of_a_node_that_was_named_by_a_relative_path_are_printed_in_full(path: str, full: str) -> None:
    _, line = printed((MoveAside(path, BackupLocation(path), node="node1"),), first_in("lab/n1"), here="/here")
    assert line.startswith(f"sudo mv -T {full} {full}.before-")
