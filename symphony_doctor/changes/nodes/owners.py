"""Changes the owner of a node's data as root, and changes it back.

The user of the server controls these directories. So no symbolic link is followed, each change is made from within the
directory of its entry, and a file with a second hard link keeps its owner.
"""

from __future__ import annotations

import json
from typing import Final

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.model.action import NodeControl
from symphony_doctor.model.steps import ChangeOwner
from symphony_doctor.remedies.file_commands import owner_arguments
from symphony_doctor.remedies.pod_programs import root_manifest
from symphony_doctor.remedies.scripts import script

_TIMEOUT_SECONDS: Final = 3600.0


async def former_owners(node: NodeControl, step: ChangeOwner) -> bytes:
    """Return the owner and the relative path of each entry that a step changes, one on a line."""
    arguments = owner_arguments(node.path(step.path), step)
    name = "list_owners_in_pod" if _pod_shell(node) else "list_owners"
    return await _run_as_root(node, name, *arguments, what=f"list the owners in {step.path}")


async def change_owner(node: NodeControl, step: ChangeOwner) -> None:
    """Make ``step.user`` the owner of ``step.path``, and for a tree of its content too. Groups and modes stay."""
    arguments = owner_arguments(node.path(step.path), step)
    name = "change_owner_in_pod" if _pod_shell(node) else "change_owner"
    await _run_as_root(node, name, *arguments, what=f"change the owner of {step.path}")


async def restore_owners(node: NodeControl, directory: str, owners: bytes) -> None:
    """Restore the ``owners``, which ``former_owners`` has listed, of the entries that still exist in a directory."""
    await _run_as_root(node, "restore_owners", directory, what=f"restore the owners in {directory}", data=owners)


def _pod_shell(node: NodeControl) -> NodeShell | None:
    """Return the shell of a node in Kubernetes if a second pod can mount its volumes, else ``None``."""
    if isinstance(node, NodeShell) and node.pod is not None and node.pod.files_manifest:
        return node
    return None


async def _run_as_root(node: NodeControl, script_name: str, *arguments: str, what: str, data: bytes = b"") -> bytes:
    """Run a script of the doctor as root on the files of a node, and return its output.

    A pod runs as its own user, so there the script runs in a second pod.
    """
    shell = _pod_shell(node)
    if shell is None or shell.pod is None:
        return await node.run(script(script_name), *arguments, what=what, data=data, seconds=_TIMEOUT_SECONDS)
    pod = shell.pod
    second_pod = (pod.namespace, pod.root_name, pod.image, json.dumps(root_manifest(pod)))
    program = ("sh", "-c", script(script_name), "sh", *arguments)
    return await shell.manager.run(
        script("as_root_in_pod"), *second_pod, *program, what=what, data=data, seconds=_TIMEOUT_SECONDS
    )
