"""Remedies for nodes in containers run inside them, and never move files out of a volume."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import paste_lines
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import ContainerExit, Pod, PodMount
from symphony_doctor.model.steps import AnyStep, CopyFiles, Inspect, Move, NodePath, Restart, Start, Stop, on_each
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.testing import NOW, changed, healthy

STOP, START, RESTART = (each(node="node1") for each in (Stop, Start, Restart))


def containers(namespace: str, workload: str = "StatefulSet symphony") -> Cluster:
    mounts = (PodMount("/data", "persistentVolumeClaim" if namespace else "volume", "data", is_persistent=True),)
    pod = Pod(namespace, "", "main", workload, "", 0, "", None, "", mounts, None, image="i:1", files_manifest="{}")
    cluster = healthy()
    scheme = f"k8s://{namespace}/" if namespace else "docker://"
    nodes = (
        replace(each, directory=f"{scheme}{each.name}/opt", pod=Seen(replace(pod, name=each.name), ""))
        for each in cluster.nodes
    )
    return replace(cluster, nodes=tuple(nodes))


def lines(cluster: Cluster, *commands: AnyStep) -> tuple[str, ...]:
    return paste_lines(RemedyRenderer(cluster).commands(commands), in_order=True)


@pytest.mark.parametrize("namespace", ["", "prod"])
@pytest.mark.parametrize("paths", [("/data", "/data.old"), ("/data/a", "/old"), ("/data/a", "/data/../old")])
def test_a_move_out_of_a_volume_withholds_the_whole_remedy(namespace: str, paths: tuple[str, str]) -> None:
    commands = (STOP, Move(*paths, node="node1"), START)
    (line,) = lines(containers(namespace), *commands)
    assert line.startswith("# No commands: ")
    assert "not on a persistent volume" in RemedyRenderer(containers(namespace)).refusal(commands)


def test_a_copy_between_containers_needs_no_ssh() -> None:
    stop, making, copying, *_, start = lines(
        containers(""), STOP, CopyFiles("/data", "node2", "/data", node="node1"), START
    )
    assert making == "docker exec node2 mkdir -p /data"
    assert (stop, start) == ("docker stop node1", "docker start node1")
    sending, _, receiving = copying.partition(" | ")
    assert sending.endswith("docker run --rm --network=none --volumes-from=node1 --entrypoint=tar i:1 -C /data -cf - .")
    assert receiving.startswith("docker exec -i node2 sh -c ")
    assert receiving.endswith(" sh /data/incoming.part'")


@pytest.mark.parametrize("workload", ["", "ReplicaSet symphony-5d8"])
def test_a_pod_that_would_not_return_under_its_name_is_not_deleted(workload: str) -> None:
    found = lines(containers("prod", workload), RESTART)
    assert [each.split()[3] for each in found] == ["set", "wait", "set", "wait"]
    assert found[2] == "kubectl -n prod set image pod/node1 main=i:1"


def test_no_file_is_inspected_in_a_container_that_keeps_exiting() -> None:
    cluster = containers("prod")
    last_exit = ContainerExit("Error", 1, NOW, out_of_memory=False)
    crashing = replace(cluster.nodes[0].pod.get(), waiting="CrashLoopBackOff", last_exit=last_exit)
    cluster = changed(cluster, "node1", pod=Seen(crashing, "pod"))
    inspections = on_each(("node1", "node2"), Inspect(("ls", NodePath("/data"))))
    assert lines(cluster, *inspections) == ("kubectl -n prod exec node2 -c main -- ls /data",)
