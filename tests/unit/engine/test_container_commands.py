"""Remedies for nodes in containers run inside them, and never move files out of a volume."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation, paste_lines
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import Pod, PodMount
from symphony_doctor.steps.addressing import for_services
from symphony_doctor.steps.containers import container_obstacle
from symphony_doctor.testing import healthy

STOP, START, RESTART = (
    Command(("sudo", "systemctl", each.value, "symphony"), "node1", operation=each)
    for each in (Operation.STOP, Operation.START, Operation.RESTART)
)


def containers(namespace: str, workload: str = "StatefulSet symphony") -> Cluster:
    mounts = (PodMount("/data", "persistentVolumeClaim" if namespace else "volume", "data", is_persistent=True),)
    pod = Pod(namespace, "", "main", workload, "", 0, "", None, "", mounts, None, image="i:1", files_manifest="{}")
    cluster, scheme = healthy(), f"k8s://{namespace}/" if namespace else "docker://"
    nodes = (
        replace(each, directory=f"{scheme}{each.name}/opt", pod=Seen(replace(pod, name=each.name), ""))
        for each in cluster.nodes
    )
    return replace(cluster, nodes=tuple(nodes))


def lines(cluster: Cluster, *commands: Command) -> tuple[str, ...]:
    return paste_lines(for_services(commands, cluster, {}), in_order=True)


@pytest.mark.parametrize("namespace", ["", "prod"])
@pytest.mark.parametrize("paths", [("/data", "/data.old"), ("/data/a", "/old"), ("/data/a", "/data/../old")])
def test_a_move_out_of_a_volume_withholds_the_whole_remedy(namespace: str, paths: tuple[str, str]) -> None:
    commands = (STOP, Command(("sudo", "mv", "-T", *paths), "node1"), START)
    (line,) = lines(containers(namespace), *commands)
    assert line.startswith("# No commands: ")
    assert "not on a persistent volume" in container_obstacle(commands, containers(namespace))


def test_a_copy_between_containers_needs_no_ssh() -> None:
    unpack = ("ssh", "node2", "sudo", "tar", "-C", "/data", "-xp")
    copy = Command(("sudo", "tar", "-C", "/data", "-c", "."), "node1", pipe=unpack)
    stop, copying, start = lines(containers(""), STOP, copy, START)
    assert (stop, start) == ("docker stop node1", "docker start node1")
    assert copying.split(" | ") == [
        "docker run --rm --network=none --volumes-from=node1 --entrypoint=tar i:1 -C /data -c .",
        "docker exec -i node2 tar -C /data -xp",
    ]


@pytest.mark.parametrize("workload", ["", "ReplicaSet symphony-5d8"])
def test_a_pod_that_would_not_return_under_its_name_is_not_deleted(workload: str) -> None:
    found = lines(containers("prod", workload), RESTART)
    assert [each.split()[3] for each in found] == ["set", "wait", "set", "wait"]
    assert found[2] == "kubectl -n prod set image pod/node1 main=i:1"
