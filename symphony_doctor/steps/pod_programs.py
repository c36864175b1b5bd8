"""Commands for a pod in place of those for a host. An image has a shell and the basic tools for files, and no more."""

from __future__ import annotations

import json
import re
from typing import Any, Final

from symphony_doctor.model.command import Command, SettingChange
from symphony_doctor.model.container_files import ObjectKey
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.scripts import printed_script

_OF_HOSTS: Final = frozenset(
    {"chronyc", "dmesg", "docker", "findmnt", "free", "ip", "journalctl", "mount", "ss", "systemctl", "timedatectl"}
)
"""Programs that show or change a machine. The description of a pod has its limits, its volumes and its events."""

_NETWORK_TOOLS: Final = {"getent": ("nslookup",), "nc": ("nc",), "ping": ("ping",)}
"""Programs that must run in the network of a pod, each with its counterpart in BusyBox."""

_PLAIN_VALUE: Final = r"[\w.:-]+"
"""A text without characters that are special to sed or to a shell, apart from the dot."""


def in_place_of(words: tuple[str, ...], namespace: str, pod: str, reader: tuple[str, ...]) -> Command | None:
    """Return the command for a pod if its image may lack a program; ``None`` if the program can run as it is.

    ``reader`` is the start of a command that runs a program with the files of the pod.
    """
    kubectl = ("kubectl", "-n", namespace)
    program, *arguments = words
    if program in _OF_HOSTS:
        return Command((*kubectl, "describe", f"pod/{pod}"), only_reads=True)
    if program in _NETWORK_TOOLS:
        # the first argument of getent is its database
        own_arguments = arguments[1:] if program == "getent" else arguments
        debug = ("debug", f"pod/{pod}", "--quiet", "--attach", "--image=busybox", "--profile=baseline", "--")
        return Command((*kubectl, *debug, *_NETWORK_TOOLS[program], *own_arguments))
    if program == "openssl" and "-in" in arguments and reader:
        position = words.index("-in")
        return Command((*reader, "cat", words[position + 1]), pipe=(*words[:position], *words[position + 2 :]))
    return None


def change_owner_as_root(pod: Pod, arguments: tuple[str, ...]) -> Command:
    """Return the command that changes owners in the volumes of a pod. ``arguments`` are those of change_owner.sh.

    Only root can take a file from another user, so a second pod with the same volumes does it.
    """
    manifest = root_manifest(pod)
    # the command line has the image and the program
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


def feed_for_pod(words: tuple[str, ...]) -> tuple[str, ...]:
    """Return a filter that adds a missing line end with a program that an image has. Any other filter stays."""
    return ("grep", ".") if words == ("awk", "1") else words


def edit_object(origin: ObjectKey, change: SettingChange | None) -> Command:
    """Return the command that edits a key of a ConfigMap or a Secret. It replaces a plain text without an editor."""
    for name in (origin.namespace, origin.name):
        if name.startswith("-"):
            return Command(("kubectl", name), withheld="kubectl would take this name for an option")
    editor: tuple[str, ...] = ()
    if change is not None and is_plain_replacement(change):
        editor = ("env", f"{'EDITOR' if origin.kind == 'secret' else 'KUBE_EDITOR'}={_sed(change, origin)}")
    words: tuple[str, ...]
    if origin.kind != "secret":
        words = ("kubectl", "-n", origin.namespace, "edit", f"{origin.kind}/{origin.name}")
    else:
        # `kubectl edit` would show the file in base64
        template = f'go-template={{{{index .data "{origin.key}"|base64decode}}}}'
        words = ("sh", "-c", printed_script("edit_secret"), "sh", origin.namespace, origin.name, origin.key, template)
    return Command((*editor, *words), only_reads=True, is_here=True)


def is_plain_replacement(change: SettingChange | None) -> bool:
    """Tell whether ``edit_object`` makes a change without an editor."""
    if change is None or change.operation != "replace":
        return False
    return all(re.fullmatch(_PLAIN_VALUE, text) for text in (change.old, change.value))


def _sed(change: SettingChange, origin: ObjectKey) -> str:
    # only GNU sed can omit the suffix; the copy of a Secret is in a directory that is removed
    suffix = ".old" if origin.kind == "secret" else ""
    return f"sed -i{suffix} s/{change.old}/{change.value}/g"


def edit_in_pod(path: str, runner: tuple[str, ...]) -> Command:
    """Return the command that edits a file of a pod. ``runner`` runs a program there, and passes it the input."""
    return Command(("sh", "-c", printed_script("edit_in_pod"), "sh", path, *runner), only_reads=True)
