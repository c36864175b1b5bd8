"""The ``docker`` and ``kubectl`` commands for the steps of a remedy on nodes in containers.

Kubernetes has no command that stops one pod. With an invalid image name, the kubelet stops the container and cannot
start it again. The pod keeps its name, address and volumes, and its workload is not changed. A second pod with the same
volumes gives access to the files meanwhile.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import Command, SettingChange
from symphony_doctor.model.container_files import (
    is_in_container,
    keeps_name,
    loses_data,
    object_key,
    why_unchangeable,
)
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import DATA_VOLUMES, STOPPED, Pod
from symphony_doctor.steps.pod_programs import edit_in_pod, edit_object

_WAIT: Final = "--timeout=4m"


def pod_of(node: Node | None) -> Pod | None:
    """Return the container in which the files of a node were read."""
    return node.pod.value if node is not None and is_in_container(node) and isinstance(node.pod, Seen) else None


def fails_to_start(pod: Pod) -> bool:
    """Return whether the container of a pod keeps exiting, so that only a second pod can reach its volumes."""
    return bool(pod.waiting and pod.last_exit and pod.files_manifest) and not pod.is_stopped


def needs_second_pod(pod: Pod) -> bool:
    """Return whether the volumes of a pod can be reached now, but not through its own container."""
    return fails_to_start(pod) or (pod.is_stopped and bool(pod.files_manifest))


def stop_container(pod: Pod) -> tuple[Command, Command]:
    """Return the commands that stop the container of a pod, and wait for its end."""
    return _set_image(pod, pod.image + STOPPED), Command(_until(pod, "waiting.reason"))


def run_files_pod(pod: Pod) -> tuple[Command, Command]:
    """Return the commands that start a second pod with the volumes of a pod, and wait for it."""
    return (
        Command(_kubectl(pod, "run", pod.files_name, f"--image={pod.image}", f"--overrides={pod.files_manifest}")),
        Command(_kubectl(pod, "wait", f"pod/{pod.files_name}", "--for=condition=Ready", _WAIT)),
    )


def _stop_by_hand(pod: Pod) -> tuple[Command, ...]:
    (stop, stopped) = stop_container(pod)
    (run, running) = run_files_pod(pod)
    # pasted commands continue after an error, but the files must not be accessible while the server still runs
    return stop, replace(stopped, then=run.arguments), running


def remove_files_pod(pod: Pod) -> Command:
    """Return the command that deletes the second pod, if it exists."""
    return Command(_kubectl(pod, "delete", f"pod/{pod.files_name}", "--ignore-not-found"))


def start_pod(pod: Pod) -> tuple[Command, ...]:
    """Return the commands that delete the second pod, and start the stopped container."""
    has_files_that_end_with_pod = any(mount.kind == "emptyDir" or mount.deleted_claim for mount in pod.mounts)
    if fails_to_start(pod) and keeps_name(pod) and not has_files_that_end_with_pod:
        # the kubelet would wait up to five minutes before it starts this pod again, but starts a new one at once
        return remove_files_pod(pod), *restart_pod(pod)
    return remove_files_pod(pod), _set_image(pod, pod.image), Command(_until(pod, "running.startedAt"))


def restart_pod(pod: Pod) -> tuple[Command, ...]:
    """Return the commands that restart a pod. Only a StatefulSet creates it again with the same name."""
    if keeps_name(pod):
        end_of_options = ("--",) if pod.name.startswith("-") else ()
        return (Command(_kubectl(pod, "delete", "pod", *end_of_options, pod.name)),)
    return *stop_container(pod), *start_pod(pod)[1:]


def _kubectl(pod: Pod, *words: str) -> tuple[str, ...]:
    return ("kubectl", "-n", pod.namespace, *words)


def _set_image(pod: Pod, image: str) -> Command:
    return Command(_kubectl(pod, "set", "image", f"pod/{pod.name}", f"{pod.container}={image}"))


def _until(pod: Pod, state: str) -> tuple[str, ...]:
    path = f'{{.status.containerStatuses[?(@.name=="{pod.container}")].state.{state}}}'
    return _kubectl(pod, "wait", f"pod/{pod.name}", f"--for=jsonpath={path}", _WAIT)


class Containers:
    """The containers of a cluster in the course of one remedy: which are stopped, and which ports are forwarded.

    ``obstacle`` is the reason why one of the steps so far would lose files. All paths are full paths.
    """

    def __init__(self, pods: Mapping[str, tuple[Node, Pod]]) -> None:
        self._nodes = {name: node for name, (node, _) in pods.items()}
        self._pods: dict[str | None, Pod] = {name: pod for name, (_, pod) in pods.items()}
        self._stopped = {name for name, pod in self._pods.items() if pod.is_stopped}
        self._failing = {name for name, pod in self._pods.items() if fails_to_start(pod)}
        self._forwarded: set[str | None] = set()
        self._stopped_for_access: list[str] = []
        self.obstacle = ""

    def control(self, name: str | None, action: str) -> tuple[Command, ...] | None:
        """Record a start, a stop or a restart, and return its commands if the node is a pod of Kubernetes."""
        if name is None or (pod := self._pods.get(name)) is None:
            return None
        was_stopped = name in self._stopped
        (self._stopped.add if action == "stop" else self._stopped.discard)(name)
        self._forwarded.discard(name)
        self._failing.discard(name)
        if not pod.namespace:
            return None
        if action == "stop":
            if not pod.files_manifest:
                self.obstacle = f"pod {pod.name} has no persistent volume that a second pod can mount"
            return () if was_stopped else _stop_by_hand(pod)
        if was_stopped:
            return start_pod(pod)
        if keeps_name(pod) and loses_data(self._nodes[name]):
            why = "its data is not known to be on a persistent volume, and would be lost"
            return (replace(restart_pod(pod)[0], withheld=why),)
        return restart_pod(pod)

    def keeps_exiting(self, name: str | None) -> bool:
        """Tell whether no program can run in the container of a node, and no step so far has changed that."""
        return name in self._failing

    def open_volumes(self, name: str | None, paths: Iterable[str]) -> tuple[Command, ...]:
        """Return the commands that give access to the volumes of a pod that keeps failing, if a path is on one."""
        if (
            name is None
            or name not in self._failing
            or not any(_is_on_volume(self._pods[name], path) for path in paths)
        ):
            return ()
        self._stopped_for_access.append(name)
        return tuple(replace(command, node=name) for command in self.control(name, "stop") or ())

    def finish(self) -> Iterator[Command]:
        """Yield the commands that start the pods which were stopped for access to their files, unless a step did."""
        for name in self._stopped_for_access:
            commands = self.control(name, "start") if name in self._stopped else None
            yield from (replace(command, node=name, is_here=True) for command in commands or ())

    def before_change(self, name: str | None, paths: Sequence[str]) -> tuple[Command, ...]:
        """Return the commands that give access to some paths, and record an obstacle if files would be lost.

        ``mv`` copies files out of a volume, and then deletes them there.
        """
        commands = self.open_volumes(name, paths)
        pod = self._pods.get(name)
        outside = [path for path in paths if pod is not None and not _is_on_volume(pod, path)]
        if pod is not None and outside and (len(outside) < len(paths) or name in self._stopped):
            loss = f"{outside[0]} in {pod.name} is not on a persistent volume, so files there would be lost"
            self.obstacle = self.obstacle or loss
        return commands

    def is_mount_point(self, name: str | None, path: str) -> bool:
        """Tell whether a container has a volume at exactly this path."""
        return name in self._pods and any(mount.path == path for mount in self._pods[name].mounts)

    def require_changeable(self, name: str | None, paths: Iterable[str]) -> None:
        """Record an obstacle if a change of some files would be impossible, or would not last."""
        for path in paths:
            self.obstacle = self.obstacle or why_unchangeable(self._pods[name], path)

    def editors(self, name: str | None, paths: Iterable[str], change: SettingChange | None) -> Iterator[Command]:
        """Yield the commands with which a person edits files of a container. A block must end with an editor."""
        pod = self._pods.get(name)
        if pod is None:
            return
        for path in paths:
            if origin := object_key(pod, path):
                yield edit_object(origin, change)
            elif pod.namespace:
                yield edit_in_pod(path, self.inside(name, (), "-i"))
            elif name in self._stopped and _is_on_volume(pod, path):
                yield Command(self.inside(name, ("vi", path), "-it"), only_reads=True)
            else:
                yield Command(("docker", "exec", "-it", pod.name, "vi", path), only_reads=True)

    def inside(self, name: str | None, words: tuple[str, ...], *options: str) -> tuple[str, ...]:
        """Return the command that runs a program with the files of a container; empty for a node without one."""
        pod = self._pods.get(name)
        is_stopped = name in self._stopped
        if pod is None:
            return ()
        if pod.namespace:
            target = (pod.files_name,) if is_stopped else (pod.name, "-c", pod.container)
            return _kubectl(pod, "exec", *options, *target, "--", *words)
        if not is_stopped:
            return ("docker", "exec", *options, pod.name, *words)
        user = (f"--user={pod.user}",) if pod.user else ()
        same = ("--network=none", f"--volumes-from={pod.name}", *user, f"--entrypoint={words[0]}")
        return ("docker", "run", "--rm", *options, *same, pod.image, *words[1:])

    def forward(self, server: str) -> tuple[str, tuple[Command, ...]]:
        """Return the address of a server for the nats command line, and the port forward that a pod needs first."""
        for name, node in self._nodes.items():
            pod = self._pods[name]
            if not pod.namespace or node.client_url != server:
                continue
            # a fixed port for each pod, so that a forward left from an earlier remedy leads to the same pod
            port = 20_000 + zlib.crc32(f"{pod.namespace}/{pod.name}/{server}".encode(errors="replace")) % 10_000
            words = _kubectl(pod, "port-forward", f"pod/{pod.name}", f"{port}:{server.rpartition(':')[2]}")
            commands = () if name in self._forwarded else (Command(words, in_background=True),)
            self._forwarded.add(name)
            return f"localhost:{port}", commands
        return server, ()


def _is_on_volume(pod: Pod, path: str) -> bool:
    mount = pod.mount(path)
    return mount is not None and mount.kind in DATA_VOLUMES
