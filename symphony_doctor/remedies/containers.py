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
from symphony_doctor.remedies.pod_programs import edit_in_pod, edit_object

_WAIT: Final = "--timeout=4m"


def pod_of(node: Node | None) -> Pod | None:
    """Return the pod or the Docker container in which a node's files were read; ``None`` for a node on a host."""
    if node is None or not is_in_container(node) or not isinstance(node.pod, Seen):
        return None
    return node.pod.value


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
    """Return the commands that a person pastes to stop a pod's container, and to start a second pod for its files."""
    stop, wait_until_stopped = stop_container(pod)
    run_second_pod, wait_until_running = run_files_pod(pod)
    # pasted commands continue after an error, but the files must not be accessible while the server still runs
    return stop, replace(wait_until_stopped, then=run_second_pod.arguments), wait_until_running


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
    # no second pod is started, so none has to be removed
    _remove_second_pod, *start = start_pod(pod)
    return *stop_container(pod), *start


def _kubectl(pod: Pod, *arguments: str) -> tuple[str, ...]:
    return ("kubectl", "-n", pod.namespace, *arguments)


def _set_image(pod: Pod, image: str) -> Command:
    return Command(_kubectl(pod, "set", "image", f"pod/{pod.name}", f"{pod.container}={image}"))


def _until(pod: Pod, state: str) -> tuple[str, ...]:
    """Return the command line that waits until the status of a pod's container has the field ``state``."""
    path = f'{{.status.containerStatuses[?(@.name=="{pod.container}")].state.{state}}}'
    return _kubectl(pod, "wait", f"pod/{pod.name}", f"--for=jsonpath={path}", _WAIT)


class Containers:
    """The state of the nodes' containers while the steps of one remedy are turned into commands.

    A command depends on the steps before it: a stopped container needs a second one for access to its files, and a
    port is forwarded only once. ``refusal`` is the reason why one of the steps so far would lose files. All paths
    are full paths.
    """

    def __init__(self, pods: Mapping[str, tuple[Node, Pod]]) -> None:
        """Start with the observed state of the containers. ``pods`` has each node in one, by the node's name."""
        self._nodes = {name: node for name, (node, _) in pods.items()}
        self._pods: dict[str | None, Pod] = {name: pod for name, (_, pod) in pods.items()}
        self._stopped = {name for name, pod in self._pods.items() if pod.is_stopped}
        self._failing = {name for name, pod in self._pods.items() if fails_to_start(pod)}
        """the nodes whose containers keep exiting"""
        self._forwarded: set[str | None] = set()
        """the nodes to whose client port a command has started a port forward"""
        self._stopped_for_access: list[str] = []
        """the failing nodes that were stopped only so that a second pod can reach their files"""
        self.refusal = ""

    def control(self, name: str | None, action: str) -> tuple[Command, ...] | None:
        """Record that a step starts, stops or restarts a node, and return the ``kubectl`` commands for that ``action``.

        Return ``None`` if the node is not a pod of Kubernetes: its service manager then has the command. A restart that
        could lose the pod's data gets a command that is not printed, with the reason in its place.
        """
        if name is None or name not in self._pods:
            return None
        pod = self._pods[name]
        was_stopped = name in self._stopped
        if action == "stop":
            self._stopped.add(name)
        else:
            self._stopped.discard(name)
        # after any of these actions, a port forward to the pod is broken, and the node no longer counts as crashing
        self._forwarded.discard(name)
        self._failing.discard(name)

        is_docker = not pod.namespace
        if is_docker:
            return None
        if action == "stop":
            return self._stop_commands(pod, was_stopped=was_stopped)
        return start_pod(pod) if was_stopped else self._restart_commands(name, pod)

    def _stop_commands(self, pod: Pod, *, was_stopped: bool) -> tuple[Command, ...]:
        """Return the commands that stop a pod; none if an earlier step has stopped it.

        The files of a stopped pod are reached through a second pod. If that is impossible, set ``refusal``.
        """
        if not pod.files_manifest:
            self.refusal = f"pod {pod.name} has no persistent volume that a second pod can mount"
        return () if was_stopped else _stop_by_hand(pod)

    def _restart_commands(self, name: str, pod: Pod) -> tuple[Command, ...]:
        """Return the commands that restart the pod of the node ``name``.

        A pod that keeps its name is restarted by its deletion, which gives it a new container. If that could lose the
        node's data, the command is marked as withheld, so that the reason is printed in its place.
        """
        if keeps_name(pod) and loses_data(self._nodes[name]):
            (delete_pod,) = restart_pod(pod)
            reason = "its data is not known to be on a persistent volume, and would be lost"
            return (replace(delete_pod, withheld=reason),)
        return restart_pod(pod)

    def keeps_exiting(self, name: str | None) -> bool:
        """Tell whether no program can run in the container of a node, and no step so far has changed that."""
        return name in self._failing

    def open_volumes(self, name: str | None, paths: Iterable[str]) -> tuple[Command, ...]:
        """Return the commands that make ``paths`` reachable on a node whose container keeps exiting.

        They stop the container, and start a second pod with its volumes. There are none for any other node, or if no
        path is on a volume. ``finish`` starts the node again.
        """
        if name is None or name not in self._failing:
            return ()
        needs_volume = any(_is_on_volume(self._pods[name], path) for path in paths)
        if not needs_volume:
            return ()
        self._stopped_for_access.append(name)
        stop_commands = self.control(name, "stop") or ()
        return tuple(replace(command, node=name) for command in stop_commands)

    def finish(self) -> Iterator[Command]:
        """Yield the commands that start the pods which were stopped for access to their files, unless a step did."""
        for name in self._stopped_for_access:
            commands = self.control(name, "start") if name in self._stopped else None
            yield from (replace(command, node=name, is_here=True) for command in commands or ())

    def before_change(self, name: str | None, paths: Sequence[str]) -> tuple[Command, ...]:
        """Return the commands that must precede a change of a node's ``paths``; set ``refusal`` if it loses files.

        Only a container that keeps exiting needs such commands: they stop it, and make its volumes reachable.

        Files outside the volumes are lost when their container ends. So such a path is refused in two cases. If the
        change also has a path on a volume, it may move files off that volume. If the node is stopped, the change
        runs in a temporary container.
        """
        commands = self.open_volumes(name, paths)
        pod = self._pods.get(name)
        if pod is None:
            return commands
        outside_volumes = [path for path in paths if not _is_on_volume(pod, path)]
        has_path_on_volume = len(outside_volumes) < len(paths)
        if outside_volumes and (has_path_on_volume or name in self._stopped):
            loss = f"{outside_volumes[0]} in {pod.name} is not on a persistent volume, so files there would be lost"
            self.refusal = self.refusal or loss
        return commands

    def is_mount_point(self, name: str | None, path: str) -> bool:
        """Tell whether a container has a volume at exactly this path."""
        return name in self._pods and any(mount.path == path for mount in self._pods[name].mounts)

    def require_changeable(self, name: str | None, paths: Iterable[str]) -> None:
        """Set ``refusal`` if a change of some files in a container would be impossible, or would not last."""
        for path in paths:
            self.refusal = self.refusal or why_unchangeable(self._pods[name], path)

    def editors(self, name: str | None, paths: Iterable[str], change: SettingChange | None) -> Iterator[Command]:
        """Yield for each of the ``paths`` the command with which a person edits it; none for a node on a host.

        A file from a ConfigMap or a Secret is edited in that object, and any other file through its pod or
        container.

        Remedies are printed as blocks of commands to paste into a shell. The next change, such as a restart, must
        not be pasted together with an editor. So each command is marked ``only_reads``, although it edits: that flag
        starts a new block at the next change.
        """
        pod = self._pods.get(name)
        if pod is None:
            return
        for path in paths:
            if origin := object_key(pod, path):
                yield edit_object(origin, change)
            elif pod.namespace:
                yield edit_in_pod(path, self.inside(name, (), "-i"))
            elif name in self._stopped and _is_on_volume(pod, path):
                # a temporary Docker container with the volumes of the stopped one runs the editor
                yield Command(self.inside(name, ("vi", path), "-it"), only_reads=True)
            else:
                yield Command(("docker", "exec", "-it", pod.name, "vi", path), only_reads=True)

    def inside(self, name: str | None, arguments: tuple[str, ...], *options: str) -> tuple[str, ...]:
        """Return the command line that runs a program where it sees the files of a node's container.

        If the container is stopped, the program runs in a second one with the same volumes. ``arguments`` are the
        program and its arguments, and ``options`` are for ``kubectl`` or ``docker``. The result is empty for a node on
        a host.
        """
        pod = self._pods.get(name)
        if pod is None:
            return ()
        is_stopped = name in self._stopped
        is_kubernetes = bool(pod.namespace)
        if is_kubernetes:
            target = (pod.files_name,) if is_stopped else (pod.name, "-c", pod.container)
            return _kubectl(pod, "exec", *options, *target, "--", *arguments)
        if not is_stopped:
            return ("docker", "exec", *options, pod.name, *arguments)
        program = arguments[0]
        user_option = (f"--user={pod.user}",) if pod.user else ()
        run_options = ("--network=none", f"--volumes-from={pod.name}", *user_option, f"--entrypoint={program}")
        return ("docker", "run", "--rm", *options, *run_options, pod.image, *arguments[1:])

    def forward(self, server: str) -> tuple[str, tuple[Command, ...]]:
        """Return the address at which the nats command line reaches a ``server``, and the commands to run before it.

        A server in a pod of Kubernetes is reached through a local port. The first call for it returns the command that
        forwards that port. Any other address is returned unchanged.
        """
        for name, node in self._nodes.items():
            pod = self._pods[name]
            is_pod_of_server = pod.namespace and node.client_url == server
            if not is_pod_of_server:
                continue
            # a fixed port for each pod, so that a forward left from an earlier remedy leads to the same pod
            pod_address = f"{pod.namespace}/{pod.name}/{server}".encode(errors="replace")
            local_port = 20_000 + zlib.crc32(pod_address) % 10_000
            _, _, server_port = server.rpartition(":")
            port_forward = _kubectl(pod, "port-forward", f"pod/{pod.name}", f"{local_port}:{server_port}")
            commands = () if name in self._forwarded else (Command(port_forward, in_background=True),)
            self._forwarded.add(name)
            return f"localhost:{local_port}", commands
        return server, ()


def _is_on_volume(pod: Pod, path: str) -> bool:
    mount = pod.mount(path)
    return mount is not None and mount.kind in DATA_VOLUMES
