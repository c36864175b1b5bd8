"""Commands for a pod in place of those for a host. An image has a shell and the basic tools for files, and no more."""

from __future__ import annotations

import json
import re
from typing import Any, Final

from symphony_doctor.model.command import Command, SettingChange
from symphony_doctor.model.container_files import ObjectKey
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.remedies.scripts import printed_script

_OF_HOSTS: Final = frozenset(
    {"chronyc", "dmesg", "docker", "findmnt", "free", "ip", "journalctl", "mount", "ss", "systemctl", "timedatectl"}
)
"""Programs that show or change a machine. The description of a pod has its limits, its volumes and its events."""

_NETWORK_TOOLS: Final = {"getent": ("nslookup",), "nc": ("nc",), "ping": ("ping",)}
"""Programs that must run in the network of a pod, each with its counterpart in BusyBox."""

_PLAIN_VALUE: Final = r"[\w.:-]+"
"""A text without characters that are special to sed or to a shell, apart from the dot."""


def substitute_for_pod(
    command_line: tuple[str, ...], namespace: str, pod: str, reader: tuple[str, ...]
) -> Command | None:
    """Return a substitute for a command that was meant for a host, if a pod's image may lack its program.

    Return ``None`` if the command can run in the pod as it is. ``reader`` is the start of a command line that runs a
    program with the files of the pod; it is empty if there is none.
    """
    kubectl = ("kubectl", "-n", namespace)
    program, *arguments = command_line
    if program in _OF_HOSTS:
        # the pod's description has the closest information: its limits, volumes and events
        return Command((*kubectl, "describe", f"pod/{pod}"), only_reads=True)
    if program in _NETWORK_TOOLS:
        # a BusyBox container in the pod's network runs the tool; the first argument of getent is its database
        tool_arguments = arguments[1:] if program == "getent" else arguments
        debug = ("debug", f"pod/{pod}", "--quiet", "--attach", "--image=busybox", "--profile=baseline", "--")
        return Command((*kubectl, *debug, *_NETWORK_TOOLS[program], *tool_arguments))
    if program == "openssl" and "-in" in arguments and reader:
        # the file is read in the pod, and piped to openssl on the operator's machine
        position = command_line.index("-in")
        input_file = command_line[position + 1]
        without_input = (*command_line[:position], *command_line[position + 2 :])
        return Command((*reader, "cat", input_file), pipe=without_input)
    return None


def change_owner_as_root(pod: Pod, arguments: tuple[str, ...]) -> Command:
    """Return the command that changes owners in the volumes of a pod. ``arguments`` are those of change_owner.sh.

    Only root can take a file from another user, so a second pod with the same volumes does it.
    """
    manifest = root_manifest(pod)
    # the manifest needs only the mounts of the container, because the command line has its image and its program
    (container,) = manifest["spec"]["containers"]
    manifest["spec"]["containers"] = [{"name": pod.root_name, "volumeMounts": container["volumeMounts"]}]
    options = ("--rm", "--attach", "--restart=Never", f"--image={pod.image}", "--image-pull-policy=IfNotPresent")
    overrides = ("--override-type=strategic", f"--overrides={json.dumps(manifest, separators=(',', ':'))}")
    script = ("sh", "-c", printed_script("change_owner_in_pod"), "sh", *arguments)
    run = ("kubectl", "-n", pod.namespace, "run", pod.root_name)
    return Command((*run, *options, *overrides, "--command", "--", *script))


def root_manifest(pod: Pod) -> dict[str, Any]:
    """Return an idle pod with the data volumes of a pod, in which root is the user. The pod must have such volumes."""
    manifest: dict[str, Any] = json.loads(pod.files_manifest)
    manifest["spec"]["securityContext"] = {"runAsUser": 0}
    for container in manifest["spec"]["containers"]:
        container.pop("securityContext", None)
    return manifest


def feed_for_pod(feed: tuple[str, ...]) -> tuple[str, ...]:
    """Return the command line of a filter, changed so that it runs in a pod's image, which can lack awk.

    ``awk 1`` only adds a missing line end, which ``grep .`` does too. Any other filter is returned unchanged.
    """
    return ("grep", ".") if feed == ("awk", "1") else feed


def edit_object(origin: ObjectKey, change: SettingChange | None) -> Command:
    """Return the command with which a person edits a file that a pod gets from a key of a ConfigMap or a Secret.

    If the ``change`` only replaces one plain text by another, ``sed`` takes the place of the editor.
    """
    for name in (origin.namespace, origin.name):
        if name.startswith("-"):
            return Command(("kubectl", name), withheld="kubectl would take this name for an option")
    is_secret = origin.kind == "secret"
    set_editor: tuple[str, ...] = ()
    if change is not None and is_plain_replacement(change):
        variable = "EDITOR" if is_secret else "KUBE_EDITOR"
        set_editor = ("env", f"{variable}={_sed(change, origin)}")
    edit: tuple[str, ...]
    if is_secret:
        # `kubectl edit` would show the file in base64, so a script decodes it for the editor
        template = f'go-template={{{{index .data "{origin.key}"|base64decode}}}}'
        edit = ("sh", "-c", printed_script("edit_secret"), "sh", origin.namespace, origin.name, origin.key, template)
    else:
        edit = ("kubectl", "-n", origin.namespace, "edit", f"{origin.kind}/{origin.name}")
    return Command((*set_editor, *edit), only_reads=True, is_here=True)


def is_plain_replacement(change: SettingChange | None) -> bool:
    """Tell whether ``edit_object`` makes a change without an editor."""
    if change is None or change.operation != "replace":
        return False
    return all(re.fullmatch(_PLAIN_VALUE, text) for text in (change.old, change.value))


def _sed(change: SettingChange, origin: ObjectKey) -> str:
    """Return the ``sed`` command that makes a plain replacement when it is called as the editor of a file."""
    # only GNU sed can omit the suffix; the copy of a Secret is in a directory that is removed
    suffix = ".old" if origin.kind == "secret" else ""
    return f"sed -i{suffix} s/{change.old}/{change.value}/g"


def edit_in_pod(path: str, runner: tuple[str, ...]) -> Command:
    """Return the command that edits a file of a pod. ``runner`` runs a program there, and passes it the input."""
    return Command(("sh", "-c", printed_script("edit_in_pod"), "sh", path, *runner), only_reads=True)
