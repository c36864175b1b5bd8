"""Reading one node through ``docker exec`` and ``kubectl exec``, compared with SSH.

Run: python -m benchmarks.transports [ROUNDS [ACCOUNTS [STREAMS]]]

It starts the sshd, the Docker daemon and the Kubernetes of the tests, so it needs root and their programs.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, print_ratio, ratios
from benchmarks._tree import grow
from symphony_doctor.lab.cluster import Lab
from tests.support import containers, kubernetes, sshd
from tests.support.images import IMAGE
from tests.support.program import PROGRAM

ROUNDS = 7
ACCOUNTS = 200
STREAMS = 1000


async def _make(root: Path) -> Path:
    async with Lab.running(root, nodes=1) as lab:
        return lab.nodes[0].directory


def _reading(url: str, environment: Mapping[str, str]) -> list[str]:
    variables = [f"{name}={environment[name]}" for name in ("PATH", "DOCKER_HOST", "KUBECONFIG") if name in environment]
    return ["env", *variables, str(PROGRAM), "run", "--offline", "--timeout=60s", "--node", url]


def main(rounds: int = ROUNDS, accounts: int = ACCOUNTS, streams: int = STREAMS) -> None:
    """Print the time of a whole ``run --offline`` through each transport."""
    print(f"One node with {accounts:,} accounts and {streams:,} streams, through each transport")
    if not (sshd.SSHD and containers.CAN_RUN and kubernetes.CAN_RUN):
        print("  skipped: it needs root, sshd, Docker and Kubernetes")
        return
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node = root / "node"
        grow(asyncio.run(_make(root / "lab")), node, accounts, streams)
        host = stack.enter_context(sshd.host(root / "sshd"))
        docker = stack.enter_context(containers.daemon(root / "docker", "--bridge=none"))
        docker.docker("run", "--detach", "--name=node", "--network=none", f"--volume={node}:{node}", IMAGE)
        cluster = stack.enter_context(kubernetes.cluster(root / "cluster"))
        container = {"name": "node", "image": IMAGE, "volumeMounts": [{"name": "node", "mountPath": str(node)}]}
        pod = {"containers": [container], "volumes": [{"name": "node", "hostPath": {"path": str(node)}}]}
        cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "node"}, "spec": pod})
        cluster.kubectl("wait", "--for=condition=Ready", "pod/node")
        commands = {
            "ssh": _reading(host.url(node), host.environment),
            "docker exec": _reading(f"docker://node{node}", docker.environment),
            "kubectl exec": _reading(f"k8s://default/node{node}", cluster.environment),
        }
        seconds = alternate(commands, rounds)
    for name, each in seconds.items():
        print(f"  {name:14}{milliseconds(each)}")
    for name in ("docker exec", "kubectl exec"):
        print_ratio(f"{name} / ssh", ratios(seconds[name], seconds["ssh"]), most=2)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
