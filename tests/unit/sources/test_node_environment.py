"""The environment of a node's server: from its process, its unit or its service, in a tree of files."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.sources.discovery.container import Container
from symphony_doctor.sources.host.instance import environment_of, instance_of
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.node.directory import NodeDirectory

NODE = "/opt/symphony"


@pytest.fixture
def machine(tmp_path: Path) -> Path:
    for path in (NODE, "/opt/other"):
        write(tmp_path, f"{path}/nats.config", "server_name: $NAME")
    return tmp_path


def write(root: Path, path: str, text: str) -> None:
    file = root / path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def process(machine: Path, number: int, command: str, working: str = "/", root: str = "/", **variables: str) -> None:
    write(machine, f"/proc/{number}/cmdline", "".join(f"{word}\0" for word in command.split()))
    write(machine, f"/proc/{number}/environ", "".join(f"{name}={value}\0" for name, value in variables.items()))
    (machine / f"proc/{number}/cwd").symlink_to(working)
    (machine / f"proc/{number}/root").symlink_to(machine / root.lstrip("/"))


def found(machine: Path, container: Container | None = None) -> dict[str, str]:
    return environment_of(NodeDirectory(machine / NODE.lstrip("/"), container=container), LocalMachine(machine))


@pytest.mark.parametrize(
    ("command", "working"),
    [
        ("nats-server -c /opt/symphony/nats.config", "/"),
        ("/usr/local/bin/nats-server --config nats.config", NODE),
        ("nats-server --config=symphony/nats.config", "/opt"),
        ("/opt/symphony/bin/symphony", NODE),
        ("/usr/bin/symphony --home /opt/symphony", "/opt/other"),
        ("java -Xmx1g -cp /usr/share/java -jar /usr/lib/symphony.jar", NODE),
        ("/usr/bin/python3 -u /usr/bin/symphony serve /opt/symphony", "/"),
    ],
)
def test_the_process_that_serves_the_directory(machine: Path, command: str, working: str) -> None:
    process(machine, 17, command, working, NAME="node1", EMPTY="")
    process(machine, 18, "nats-server -c /opt/other/nats.config", NAME="node2")
    assert found(machine) == {"NAME": "node1", "EMPTY": ""}


@pytest.mark.parametrize(
    "command",
    [
        "vim /opt/symphony/nats.config",
        "tar -C /opt/symphony -c .",
        "/venv/bin/python3 /venv/bin/symphony-doctor run --node /opt/symphony",
        "symphony-doctor run --node /opt/symphony",
        "bash backup.sh /opt/symphony",
        "nats --server nats://localhost /opt/symphony",
        "nats-server -c /opt/other/nats.config",
        "",
    ],
)
def test_no_other_process(machine: Path, command: str) -> None:
    process(machine, 17, command, NODE, NAME="wrong")
    assert found(machine) == {}


def test_a_process_in_a_container_has_other_paths(machine: Path) -> None:
    (machine / "layers/etc").mkdir(parents=True)
    (machine / "layers/etc/nats").symlink_to(machine / NODE.lstrip("/"))
    process(machine, 17, "/nats-server -c /etc/nats/nats.config", root="/layers", NAME="node1")
    assert found(machine) == {"NAME": "node1"}


def test_what_two_processes_have_differently_is_unknown(machine: Path) -> None:
    process(machine, 17, "nats-server -c /opt/symphony/nats.config", NAME="old", ZONE="a")
    process(machine, 18, "nats-server -c /opt/symphony/nats.config", NAME="new", ZONE="a")
    assert found(machine) == {"ZONE": "a"}


def test_the_unit_of_a_node_that_does_not_run(machine: Path) -> None:
    write(
        machine,
        "/etc/systemd/system/symphony.service",
        "[Service]\nWorkingDirectory=/opt/symphony\nExecStart=/usr/bin/symphony\n"
        'Environment=NAME=unit "ZONE=a b"\nEnvironmentFile=-/etc/default/symphony\n',
    )
    write(machine, "/etc/default/symphony", "# of this host\nNAME=file\n")
    write(
        machine,
        "/etc/systemd/system/symphony-other.service",
        "[Service]\nWorkingDirectory=/opt/other\nExecStart=/usr/bin/symphony\nEnvironment=NAME=other\n",
    )
    assert found(machine) == {"NAME": "file", "ZONE": "a b"}


def test_the_process_goes_before_what_it_would_be_started_with(machine: Path) -> None:
    container = Container(environment={"NAME": "service", "ZONE": "a"})
    process(machine, 17, "nats-server -c /opt/symphony/nats.config", NAME="running")
    assert found(machine, container) == {"NAME": "running", "ZONE": "a"}


def unit(machine: Path) -> str:
    instance = instance_of(NodeDirectory(machine / NODE.lstrip("/")), LocalMachine(machine))
    return instance.unit if instance is not None else ""


def test_the_unit_that_names_the_directory_controls_the_node(machine: Path) -> None:
    assert unit(machine) == ""
    write(machine, "/etc/systemd/system/other.service", "[Service]\nExecStart=/usr/bin/symphony /opt/other\n")
    assert unit(machine) == ""
    write(machine, "/etc/systemd/system/sym-a.service", "[Service]\nExecStart=/usr/bin/symphony /opt/symphony\n")
    assert unit(machine) == "sym-a"
    write(machine, "/etc/systemd/system/sym-b.service", "[Service]\nExecStart=/usr/bin/symphony /opt/symphony\n")
    assert unit(machine) == ""


def test_a_unit_that_only_started_the_process_does_not_control_the_node(machine: Path) -> None:
    write(machine, "/etc/systemd/system/cron.service", "[Service]\nExecStart=/usr/sbin/cron -f\n")
    process(machine, 17, "symphony serve", NODE)
    write(machine, "/proc/17/cgroup", "0::/system.slice/cron.service\n")
    assert unit(machine) == ""
    write(machine, "/proc/17/cgroup", "0::/system.slice/trial-symphony.service\n")
    assert unit(machine) == "trial-symphony"
