"""The machine of an operator who has only kubectl. It has no route to the pods, and sees none of their processes."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from tests.hosts.machine import HOME, Machine
from tests.support import kubernetes

_BIN = "/usr/local/bin"
_SHELL_TOOLS = "bash sh env timeout script stty cat rm mkdir chmod sleep base64 date grep sed"
"""What the terminal of the operator needs, and what a pasted line may take for granted."""


@dataclass(frozen=True)
class Workstation(Machine):
    """Its PATH has kubectl, the doctor and a shell."""

    def command(self, *words: str) -> list[str]:
        return super().command("env", f"PATH={_BIN}", *words)

    @classmethod
    def set_up(cls, machine: Machine) -> Workstation:
        """Remove the other programs from the PATH of a machine that has booted with ``installed``."""
        machine.sh(
            f"find {_BIN} -mindepth 1 ! -name kubectl ! -name symphony-doctor -delete; "
            f"for tool in {_SHELL_TOOLS}; do ln -s /usr/bin/$tool {_BIN}; done"
        )
        return cls(machine.name, machine.root, machine.init)


def installed(cluster: kubernetes.Kubernetes) -> tuple[dict[str, str], dict[Path, str]]:
    """Return the files of a workstation with their texts, and the paths from outside that it mounts."""
    files = {
        "etc/hosts": "127.0.0.1 localhost\n",
        f"{HOME[1:]}/.kube/config": Path(cluster.environment["KUBECONFIG"]).read_text(),
    }
    return files, {Path(str(kubernetes.KUBECTL)).resolve(): f"{_BIN}/kubectl"}
