"""Commands for nodes in containers: those of ``docker`` and ``kubectl`` that do what a remedy asks of a host.

Kubernetes has no command that stops one pod. With an invalid image name, the kubelet stops the container and cannot
start it again. The pod keeps its name, address and volumes, and its workload is not changed. A second pod with the same
volumes gives access to the files meanwhile.
"""

from __future__ import annotations

import posixpath
import zlib
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import EDITOR, Command, Operation, shell_line, without_sudo
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import DATA_VOLUMES, STOPPED, Pod
from symphony_doctor.steps.container_files import edit_command, is_in_container, keeps_name, why_unchangeable

_CHANGES: Final = frozenset({"mv", "cp", "mkdir", "tar", "chown"})
_READS: Final = frozenset({"ls", "df", "du", "find", "grep", "cat", "awk", "tr", "nc", "ping"})
_FILES: Final = ("symphony.config", "nats.config")
_WAIT: Final = "--timeout=4m"
_STARTS: Final = frozenset({Operation.START, Operation.RESTART, Operation.REPLACE})


def pod_of(node: Node | None) -> Pod | None:
    """Return the container in which the files of a node were read."""
    return node.pod.value if node is not None and is_in_container(node) and isinstance(node.pod, Seen) else None


def fails_to_start(pod: Pod) -> bool:
    """Return whether the container of a pod keeps exiting, so that only a second pod can reach its volumes."""
    return bool(pod.waiting and pod.last_exit and pod.files_manifest) and not pod.is_stopped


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
    (stop, stopped), (run, running) = stop_container(pod), run_files_pod(pod)
    # pasted commands go on after an error: files must not be reachable while the server still runs
    return stop, replace(stopped, then=run.arguments), running


def remove_files_pod(pod: Pod) -> Command:
    """Return the command that deletes the second pod, if it exists."""
    return Command(_kubectl(pod, "delete", f"pod/{pod.files_name}", "--ignore-not-found"))


def start_pod(pod: Pod) -> tuple[Command, ...]:
    """Return the commands that delete the second pod, and start the stopped container."""
    return remove_files_pod(pod), _set_image(pod, pod.image), Command(_until(pod, "running.startedAt"))


def restart_pod(pod: Pod) -> tuple[Command, ...]:
    """Return the commands that restart a pod. Only a StatefulSet creates it again with the same name."""
    if keeps_name(pod):
        return (Command(_kubectl(pod, "delete", "pod", pod.name)),)
    return *stop_container(pod), *start_pod(pod)[1:]


def _kubectl(pod: Pod, *words: str) -> tuple[str, ...]:
    return ("kubectl", "-n", pod.namespace, *words)


def _set_image(pod: Pod, image: str) -> Command:
    return Command(_kubectl(pod, "set", "image", f"pod/{pod.name}", f"{pod.container}={image}"))


def _until(pod: Pod, state: str) -> tuple[str, ...]:
    path = f'{{.status.containerStatuses[?(@.name=="{pod.container}")].state.{state}}}'
    return _kubectl(pod, "wait", f"pod/{pod.name}", f"--for=jsonpath={path}", _WAIT)


def in_containers(commands: Iterable[Command | str], cluster: Cluster) -> tuple[Command | str, ...]:
    """Return the commands of one remedy, with those for files running inside the containers.

    If one step would lose files, an explanation replaces the whole remedy, because later steps rely on that step.
    """
    translation = _Translation(cluster)
    found = translation.of(commands)
    return (Command((), comment=f"No commands: {translation.obstacle}"),) if translation.obstacle else found


def container_obstacle(commands: Iterable[Command | str], cluster: Cluster) -> str:
    """Return why the commands of a remedy are not safe in the containers of a cluster; empty if they are."""
    translation = _Translation(cluster)
    translation.of(commands)
    return translation.obstacle


class _Translation:
    """One pass over a remedy, which tracks the stopped nodes and the forwarded ports."""

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = {node.name: (node, pod) for node in cluster.nodes if (pod := pod_of(node)) is not None}
        self._stopped = {name for name, (_, pod) in self._nodes.items() if pod.is_stopped}
        self._forwarded: set[str] = set()
        self._failing = {name for name, (_, pod) in self._nodes.items() if fails_to_start(pod)}
        self.obstacle = ""

    def of(self, commands: Iterable[Command | str]) -> tuple[Command | str, ...]:
        found: list[Command | str] = []
        stopped_here: list[str] = []
        for command in commands:
            if isinstance(command, Command) and command.node in self._failing and self._uses_volume(command):
                stopped_here.append(command.node)
                found += self._control(Command(("kubectl",), command.node, operation=Operation.STOP), command.node)
            if isinstance(command, str) or not command.arguments or command.withheld or not self._nodes:
                found.append(command)
            else:
                found += (each for inside in self._on_node(command) for each in self._with_forward(inside))
        for name in stopped_here:
            if name in self._stopped:
                found += self._control(Command(("kubectl",), name, operation=Operation.START), name)
        return tuple(found)

    def _uses_volume(self, command: Command) -> bool:
        """Return whether a command changes files on a volume of its node."""
        name, words = command.node or "", without_sudo(command.arguments)
        if command.withheld or not words or words[0] not in {EDITOR, *_CHANGES}:
            return False
        return any(_is_on_volume(self._nodes[name][1], self._path(name, each)) for each in words[1:])

    def _on_node(self, command: Command) -> Iterable[Command]:
        name, words = command.node or "", without_sudo(command.arguments)
        if name not in self._nodes or not words:
            return (command,)
        if command.operation is Operation.STOP or command.operation in _STARTS:
            return self._control(command, name)
        if words[0] == EDITOR:
            return (command, *(Command(self._edit(name, file), name, comment=command.comment) for file in words[1:]))
        if command.configuration_of in self._nodes:
            return (self._copy_configuration(command, name, command.configuration_of),)
        if command.input is not None and words[0] in _READS:
            script = f"{shell_line(*words)} < {shell_line(self._path(name, command.input))}"
            return (replace(command, arguments=self._run(name, ("sh", "-c", script)), input=None),)
        # a filter such as grep runs where the command is pasted
        pipe = self._program(name, command.pipe, "-i") if words[0] == "tar" else command.pipe
        return (replace(command, arguments=self._program(name, command.arguments), pipe=pipe),)

    def _control(self, command: Command, name: str) -> Iterable[Command]:
        """Choose how a pod stops or starts; the commands of other service managers stay."""
        pod, was_stopped, stops = self._nodes[name][1], name in self._stopped, command.operation is Operation.STOP
        (self._stopped.add if stops else self._stopped.discard)(name)
        self._forwarded.discard(name)
        self._failing.discard(name)
        if command.arguments[0] != "kubectl":
            return (command,)
        if stops and not pod.files_manifest:
            self.obstacle = f"pod {pod.name} has no persistent volume that a second pod can mount"
        if stops and was_stopped:
            return ()
        steps = _stop_by_hand(pod) if stops else start_pod(pod) if was_stopped else restart_pod(pod)
        return (replace(command, arguments=each.arguments, then=each.then) for each in steps)

    def _edit(self, name: str, file: str) -> tuple[str, ...]:
        pod, path = self._nodes[name][1], self._path(name, file)
        if name in self._stopped and _is_on_volume(pod, path):
            return self._run(name, ("vi", path), "-it")
        return edit_command(pod, path)

    def _copy_configuration(self, command: Command, name: str, source: str) -> Command:
        for file in _FILES:
            self.obstacle = self.obstacle or why_unchangeable(self._nodes[name][1], self._path(name, file))
        return replace(
            command,
            arguments=self._run(source, ("tar", "-C", self._path(source, "."), "-ch", *_FILES)),
            pipe=self._run(name, ("tar", "-C", self._path(name, "."), "-x"), "-i"),
        )

    def _path(self, name: str, path: str) -> str:
        return posixpath.normpath(posixpath.join(self._nodes[name][0].host_directory or "/", path))

    def _program(self, name: str, arguments: tuple[str, ...], *options: str) -> tuple[str, ...]:
        words = without_sudo(arguments)
        if words[:1] == ("ssh",) and words[2:] and words[1] in self._nodes:
            name, words = words[1], without_sudo(words[2:])
        if not words or words[0] not in _CHANGES | _READS:
            return arguments
        # relative paths start at the node's directory, which is not where a container runs programs
        has_paths = words[0] in {"mv", "cp", "mkdir", "chown", "ls", "df"}
        absolute = (
            self._path(name, each)
            if (has_paths and each[:1] not in "-/") or before == "-C" or each in {*_FILES, "accounts"}
            else each
            for before, each in pairwise(words)
        )
        words = (words[0], *absolute)
        if words[0] in _CHANGES:
            self.obstacle = self.obstacle or self._loss(name, words)
        return self._run(name, words, *options)

    def _loss(self, name: str, words: tuple[str, ...]) -> str:
        """Return why a change loses files: ``mv`` copies them out of a volume, and then deletes them there."""
        pod = self._nodes[name][1]
        paths = [posixpath.normpath(each) for each in words[1:] if each.startswith("/")]
        outside = [each for each in paths if not _is_on_volume(pod, each)]
        if words[0] == "chown" or not outside or (outside == paths and name not in self._stopped):
            return ""
        return f"{outside[0]} in {pod.name} is not on a persistent volume, so files there would be lost"

    def _run(self, name: str, words: tuple[str, ...], *options: str) -> tuple[str, ...]:
        pod, is_stopped = self._nodes[name][1], name in self._stopped
        if pod.namespace:
            target = (pod.files_name,) if is_stopped else (pod.name, "-c", pod.container)
            return _kubectl(pod, "exec", *options, *target, "--", *words)
        if not is_stopped:
            return ("docker", "exec", *options, pod.name, *words)
        user = (f"--user={pod.user}",) if pod.user else ()
        same = ("--network=none", f"--volumes-from={pod.name}", *user, f"--entrypoint={words[0]}")
        return ("docker", "run", "--rm", *options, *same, pod.image, *words[1:])

    def _with_forward(self, command: Command) -> Iterator[Command]:
        """Let the nats command line reach a pod: its address exists only inside Kubernetes."""
        for name, (node, pod) in self._nodes.items():
            programs = [each for each in (command.arguments, command.pipe) if each[:1] == ("nats",)]
            if not pod.namespace or not node.client_url or not any(node.client_url in each for each in programs):
                continue
            # a forward that is left from an earlier remedy then leads to the same pod
            port = (
                20_000 + zlib.crc32(f"{pod.namespace}/{pod.name}/{node.client_url}".encode(errors="replace")) % 10_000
            )
            if name not in self._forwarded:
                self._forwarded.add(name)
                words = _kubectl(pod, "port-forward", f"pod/{pod.name}", f"{port}:{node.client_url.rpartition(':')[2]}")
                yield Command(words, command.node, comment=command.comment, in_background=True)
            arguments, pipe = (
                tuple(f"localhost:{port}" if word == node.client_url else word for word in each)
                for each in (command.arguments, command.pipe)
            )
            command = replace(command, arguments=arguments, pipe=pipe)
        yield command


def _is_on_volume(pod: Pod, path: str) -> bool:
    mount = pod.mount(path)
    return mount is not None and mount.kind in DATA_VOLUMES
