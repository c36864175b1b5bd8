"""``--kubernetes [NAMESPACE]``: the pods that Symphony runs in, found with the user's kubectl and its permissions.

Pods are chosen by image, names, labels, ports and mounted files. A short script in each finds its configuration.
"""

from __future__ import annotations

import base64
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.services.kubernetes_objects import (
    ConfigObject,
    ContainerSpec,
    PodObject,
    VolumeMount,
    parse_list,
    parse_object,
)
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.sources.discovery.container import Container
from symphony_doctor.sources.discovery.docker import ITS_OWN_PATHS, Docker, docker_of, with_running_containers
from symphony_doctor.sources.discovery.program import ask
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, FoundNode, NodeSearch, directories_in
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost, harmless_line, missing_permission, pod_host

T = TypeVar("T")
_ReadValues = Callable[[str, str, str], Mapping[str, str]]
"""Returns the values of an object by its namespace, kind and name."""

_USUAL_DIRECTORIES: Final = ("/opt/symphony", "/etc/symphony", "/var/lib/symphony")
_PORTS: Final = frozenset({4222, 8080})
"""The default ports for NATS clients and for the UI."""

_MAX_PODS: Final = 64
"""Most containers that are searched for a configuration."""

_FIND_SCRIPT: Final = """for f in nats.config symphony.config; do
  for d; do [ -f "$d/$f" ] && { printf '%s\\n' "$d"; break; }; done || echo
done"""
"""Prints the directories of nats.config and symphony.config, or an empty line for a file that is missing."""


class _Candidate(NamedTuple):
    """A container that may run Symphony, with its pod."""

    pod: PodObject
    container: ContainerSpec


class _ConfigDirectories(NamedTuple):
    """The directories of nats.config and of symphony.config in a container."""

    nats: str
    symphony: str


class Kubectl(Struct, frozen=True):
    """The kubectl program; ``environment`` leads it to the user's kubeconfig and context."""

    program: str | None
    environment: Mapping[str, str]

    def get(self, resource: str, kind: type[T], *options: str) -> tuple[T, ...] | Missing:
        """Return the objects of a resource, or the reason why the request failed."""
        return self._get(partial(parse_list, kind=kind), resource, "--output=json", *options)

    def get_one(self, resource: str, name: str, kind: type[T], namespace: str) -> T | Missing:
        """Return one object, or the reason why the request failed."""
        return self._get(partial(parse_object, kind=kind), resource, name, "--output=json", "--namespace", namespace)

    def _get(self, parse: Callable[[bytes], T], resource: str, *arguments: str) -> T | Missing:
        output = self.run("get", resource, *arguments)
        if isinstance(output, Missing):
            return output
        try:
            return parse(output)
        except ValueError as error:
            return Missing.of(Reason.INVALID, detail=f"unexpected response of kubectl get {resource}: {error}")

    def run(self, *arguments: str) -> bytes | Missing:
        """Return what kubectl prints, or why it failed."""
        if self.program is None:
            return Missing.of(Reason.NO_CONNECTION, detail="kubectl is not installed")
        title = f"kubectl {arguments[0]}"
        answer = ask(self.program, arguments, self.environment, title)
        if isinstance(answer, str):
            return Missing.of(Reason.NO_CONNECTION, detail=answer)
        if answer.status:
            why = f"{title} failed: {harmless_line(answer.errors)}"
            return missing_permission(title, answer.errors) or Missing.of(Reason.NO_CONNECTION, detail=why)
        return answer.output


def kubectl_of(environment: Mapping[str, str]) -> Kubectl:
    """Return the kubectl program in ``PATH``."""
    return Kubectl(shutil.which("kubectl", path=environment.get("PATH", "")), environment)


def find_kubernetes(namespace: str, kubectl: Kubectl) -> NodeSearch:
    """Find the nodes in a Kubernetes namespace. Without a name, search the current namespace, and then all of them.

    If several namespaces have nodes, none is returned, and a note asks the user to choose one.
    """
    search = NodeSearch(Path("/"))
    candidates = _candidates_in(_list_pods(search, namespace, kubectl))
    for pod, _ in candidates[_MAX_PODS:]:
        search.note(f"pod {pod.metadata.name} was not searched: more than {_MAX_PODS} pods look like Symphony")
    search.found.extend(_nodes_among(candidates[:_MAX_PODS], search, kubectl))

    urls = (found.node.host.url for found in search.found if found.node.host is not None)
    namespaces = sorted({url.split("/")[2] for url in urls})  # k8s://NAMESPACE/POD
    if len(namespaces) > 1:
        search.found.clear()
        search.note(f"several namespaces have Symphony pods: {', '.join(namespaces)}. Use --kubernetes NAMESPACE")
    return search


def _candidates_in(pods: Iterable[PodObject]) -> list[_Candidate]:
    """Return the containers of these pods that may run Symphony, the likeliest of each pod first."""
    candidates: list[_Candidate] = []
    for pod in pods:
        containers = sorted(pod.spec.containers, key=_rank)
        candidates += (_Candidate(pod, container) for container in containers if _may_run_symphony(pod, container))
    return candidates


def _nodes_among(candidates: Sequence[_Candidate], search: NodeSearch, kubectl: Kubectl) -> Iterator[FoundNode]:
    """Yield a node for each pod in which one of the candidate containers has a configuration.

    Only the first such container of a pod counts, because a sidecar that reloads the server mounts the same files.
    """
    read_values = cache(partial(_read_values, kubectl))
    pods_with_node: set[tuple[str, str]] = set()
    for (pod, container), directories in _locate_configurations(candidates, search, kubectl):
        if directories is not None and pod.key not in pods_with_node:
            pods_with_node.add(pod.key)
            origin = f"pod of {pod.workload}" if pod.workload else "pod without a workload"
            yield FoundNode(_node_of_pod(pod, container, directories, read_values), origin)


def _locate_configurations(
    candidates: Sequence[_Candidate], search: NodeSearch, kubectl: Kubectl
) -> Iterator[tuple[_Candidate, _ConfigDirectories | None]]:
    """Yield each container with the directories of its configuration files, or with ``None`` if it has none.

    The running containers are searched concurrently. A pod that does not run has its files where another pod of its
    workload has them. Failing that, the directories are inferred from the pod's specification.
    """
    with ThreadPoolExecutor(8) as threads:
        results = list(threads.map(lambda candidate: _search_container(search, kubectl, *candidate), candidates))
    by_workload = {
        (pod.workload, container.name): directories
        for (pod, container), directories in zip(candidates, results, strict=True)
        if directories and pod.workload
    }
    for candidate, result in zip(candidates, results, strict=True):
        pod, container = candidate
        of_sibling = by_workload.get((pod.workload, container.name))
        yield candidate, result or of_sibling or _infer_directories(pod, container, kubectl)


def with_containers(
    nodes: Iterable[NodeDirectory], environment: Mapping[str, str], *, adds_pods: bool = False
) -> tuple[NodeDirectory, ...]:
    """Return the nodes with the current addresses of their containers, which a restart can change.

    With ``adds_pods``, add the pods that their StatefulSet has created since.
    """
    docker = docker_of(environment)
    updated_nodes = [_with_running_container(node, docker) for node in nodes]
    if not any(isinstance(node.host, ContainerHost) for node in updated_nodes):
        return tuple(updated_nodes)

    # The look-ups below skip a node whose container is described already, so remove the outdated descriptions first.
    undescribed = (
        replace(node, container=None) if isinstance(node.host, ContainerHost) else node for node in updated_nodes
    )
    kubectl = kubectl_of(environment)
    with_docker = with_running_containers(undescribed, environment)
    new_pods = _new_pods(with_docker, kubectl) if adds_pods else ()
    return with_pods((*with_docker, *new_pods), kubectl)


def _with_running_container(node: NodeDirectory, docker: Docker) -> NodeDirectory:
    """Return a node with the present state of its container, if it has one whose output Docker provides."""
    if node.container and node.container.output_of:
        return replace(node, container=docker.as_running(node.container))
    return node


def _new_pods(nodes: Sequence[NodeDirectory], kubectl: Kubectl) -> Iterator[NodeDirectory]:
    """Yield a node for each pod that the StatefulSet of the known ``nodes`` has beyond them, as after a scale-up.

    All pods of a StatefulSet have their files at the same paths, so the first known pod serves as the model.
    """
    pod_nodes = [(node.host, node) for node in nodes if isinstance(node.host, ContainerHost) and node.host.is_pod]
    if not pod_nodes:
        return
    first_host, first_node = pod_nodes[0]
    known_names = {host.host for host, _ in pod_nodes}
    pods = kubectl.get("pods", PodObject, "--namespace", first_host.namespace)
    if isinstance(pods, Missing):
        return
    stateful_set, _, _ordinal = first_host.host.rpartition("-")
    directories = _ConfigDirectories(str(first_node.directory), str(first_node.symphony_config.parent))
    for pod in pods:
        if pod.workload == f"StatefulSet {stateful_set}" and pod.metadata.name not in known_names:
            container = container_of(pod, first_host.container)
            yield _node_of_pod(pod, container, directories, partial(_read_values, kubectl))


def with_pods(nodes: Iterable[NodeDirectory], kubectl: Kubectl) -> tuple[NodeDirectory, ...]:
    """Return the nodes, with the API server's description added to each ``k8s://`` node.

    Errors are ignored here, because reading the node's files then fails too and reports the reason.
    """
    read_values = cache(partial(_read_values, kubectl))

    def describe(node: NodeDirectory) -> NodeDirectory:
        host = node.host
        if node.container is not None or not isinstance(host, ContainerHost) or not host.is_pod:
            return node  # it is described already, or is not in a pod
        pod = get_pod(host, kubectl)
        if pod is None:
            return node
        return replace(node, container=_describe_container(pod, container_of(pod, host.container), read_values))

    with ThreadPoolExecutor(8) as threads:
        return tuple(threads.map(describe, nodes))


def get_pod(host: ContainerHost, kubectl: Kubectl) -> PodObject | None:
    """Return the pod of a container; ``None`` if the API server does not return it."""
    pod = kubectl.get_one("pod", host.host, PodObject, host.namespace)
    return pod if isinstance(pod, PodObject) and pod.spec.containers else None


def container_of(pod: PodObject, name: str) -> ContainerSpec:
    """Return the container of that name; the first one where none has it."""
    return next((container for container in pod.spec.containers if container.name == name), pod.spec.containers[0])


def mounted_contents(pod: PodObject, container: ContainerSpec, kubectl: Kubectl) -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of each file that a container mounts from a ConfigMap or a Secret."""
    for mount in container.volume_mounts:
        volume = next((volume for volume in pod.spec.volumes if volume.get("name") == mount.name), {})
        for kind, source in _object_sources(volume):
            name = str(source.get("secretName") or source.get("name"))
            contents = _read_object(kubectl, pod.metadata.namespace, kind, name)
            yield from _mounted_files(mount, source.get("items"), contents)


def _object_sources(volume: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the kind and the reference of each ConfigMap or Secret in a volume. A projected volume has several."""
    projected = volume.get("projected")
    parts = (projected.get("sources") or ()) if isinstance(projected, dict) else (volume,)
    for part in parts:
        for kind in ("configMap", "secret"):
            source = part.get(kind)
            if isinstance(source, dict):
                yield kind, source


def _read_values(kubectl: Kubectl, namespace: str, kind: str, name: str) -> dict[str, str]:
    return {
        key: value.decode("utf-8", "replace") for key, value in _read_object(kubectl, namespace, kind, name).items()
    }


def _read_object(kubectl: Kubectl, namespace: str, kind: str, name: str) -> dict[str, bytes]:
    """Return the data of a ConfigMap or a Secret; nothing if it cannot be read."""
    config_object = kubectl.get_one(kind, name, ConfigObject, namespace)
    if isinstance(config_object, Missing):
        return {}
    if kind == "secret":
        return {name: base64.b64decode(value) for name, value in config_object.data.items()}
    return {name: value.encode() for name, value in config_object.data.items()} | config_object.binary_data


def _mounted_files(mount: VolumeMount, items: object, contents: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    """Yield the files of one volume as they are mounted: all keys, or those that ``items`` give a path."""
    chosen_items = items if isinstance(items, list) else [{"key": name, "path": name} for name in contents]
    for item in chosen_items:
        content = contents.get(str(item.get("key")))
        path = str(item.get("path"))
        if content is not None and mount.sub_path in {"", path}:
            yield mount.mount_path if mount.sub_path else f"{mount.mount_path.rstrip('/')}/{path}", content


def _list_pods(search: NodeSearch, namespace: str, kubectl: Kubectl) -> tuple[PodObject, ...]:
    """Return the pods of the first scope that has any which may be Symphony."""
    scopes = [("--namespace", namespace)] if namespace else [(), ("--all-namespaces",)]
    for scope in scopes:
        pods = kubectl.get("pods", PodObject, *scope)
        if isinstance(pods, Missing):
            search.note(pods.why)
            continue
        command = " ".join(("kubectl get pods", *scope))
        search.note(f"{command}: {len(pods)} pods")
        for pod in pods:
            if any(_may_run_symphony(pod, container) for container in pod.spec.containers):
                return pods
    return ()


def _may_run_symphony(pod: PodObject, container: ContainerSpec) -> bool:
    """Tell whether a container may run Symphony: by its image, names, labels and ports, or by files that it names."""
    has_ended = pod.status.phase in {"Succeeded", "Failed"} and not pod.workload.startswith("StatefulSet")
    if has_ended or pod.is_helper:
        return False
    if {port.container_port for port in container.ports} >= _PORTS:
        return True
    names = (container.image, container.name, pod.metadata.name, *pod.metadata.labels.values())
    if any(map(SYMPHONY.search, names)):
        return True
    texts = " ".join((*container.command, *container.args, *(mount.mount_path for mount in container.volume_mounts)))
    return any(file_name in texts for file_name in FILES)


def _rank(container: ContainerSpec) -> tuple[bool, bool]:
    """Sort the container of the server before sidecars."""
    has_port = any(port.container_port in _PORTS for port in container.ports)
    return not has_port, not SYMPHONY.search(f"{container.name} {container.image}")


def _search_container(
    search: NodeSearch, kubectl: Kubectl, pod: PodObject, container: ContainerSpec
) -> _ConfigDirectories | None:
    """Run a script in a container to find nats.config and symphony.config.

    Return ``None`` if the container does not run, if the script fails, or if it finds neither file.
    """
    if pod.status_of(container.name).state.running is None:
        return None
    namespace, name = pod.key
    host = pod_host(namespace, name, container.name)
    candidates = dict.fromkeys(_candidate_directories(container))
    output = kubectl.run(*host.words[1:], "sh", "-c", _FIND_SCRIPT, "sh", *candidates)
    if isinstance(output, Missing):
        search.note(f"pod {name}: {output.why}")
        return None
    # the script prints the directory of nats.config, then that of symphony.config; a missing line counts as empty
    nats, symphony, *_ = (*output.decode("utf-8", "replace").split("\n"), "", "")
    directories = _complete_directories(nats, symphony)
    if directories is None:
        search.note(f"pod {name}, container {container.name}: no nats.config in {', '.join(candidates)}")
    return directories


def _infer_directories(pod: PodObject, container: ContainerSpec, kubectl: Kubectl) -> _ConfigDirectories | None:
    """Infer the directories of nats.config and symphony.config without a shell, from the mounts or the command."""
    paths = [Path(path) for path, _ in mounted_contents(pod, container, kubectl)]
    paths += (Path(argument) for argument in _split_command(container) if argument.startswith("/"))

    def directory_of(file_name: str) -> str:
        return next((str(path.parent) for path in paths if path.name == file_name), "")

    return _complete_directories(directory_of("nats.config"), directory_of("symphony.config"))


def _complete_directories(nats: str, symphony: str) -> _ConfigDirectories | None:
    """Assume that a file which was not found belongs beside the other one; ``None`` if neither was found."""
    if not nats and not symphony:
        return None
    return _ConfigDirectories(nats or symphony, symphony or nats)


def _split_command(container: ContainerSpec) -> list[str]:
    """Return the command and the arguments of a container, each split at spaces, as it may be a line of a shell."""
    return list(chain.from_iterable(map(str.split, (*container.command, *container.args))))


def _candidate_directories(container: ContainerSpec) -> Iterator[str]:
    """Yield the directories in which a container may have its configuration, the most certain first."""
    yield from directories_in(_split_command(container), container.working_dir or None)
    yield from directories_in([variable.value for variable in container.env if variable.value], None)
    for mount in container.volume_mounts:
        yield from (mount.mount_path, os.path.dirname(mount.mount_path))  # noqa: PTH120 - of a container
    yield from _USUAL_DIRECTORIES


def _node_of_pod(
    pod: PodObject, container: ContainerSpec, directories: _ConfigDirectories, read_values: _ReadValues
) -> NodeDirectory:
    """Return the node that runs in a container. Its address names the container only if the pod has several."""
    namespace, name = pod.key
    container_name = "" if len(pod.spec.containers) == 1 else container.name
    host = pod_host(namespace, name, container_name)
    is_symphony_apart = directories.symphony != directories.nats
    return NodeDirectory(
        Path(directories.nats),
        name,
        _describe_container(pod, container, read_values),
        host,
        service=host.service,
        mounted_symphony=Path(directories.symphony) / "symphony.config" if is_symphony_apart else None,
    )


def _describe_container(pod: PodObject, container: ContainerSpec, read_values: _ReadValues) -> Container:
    """Return the variables and the working directory of a container, and the names by which its pod is reached."""
    namespace, name = pod.key
    names = [name, pod.status.pod_ip]
    if pod.spec.hostname and pod.spec.subdomain:
        # the DNS names of a StatefulSet's pod with a headless Service
        host = f"{pod.spec.hostname}.{pod.spec.subdomain}"
        names += (host, f"{host}.{namespace}", f"{host}.{namespace}.svc", f"{host}.{namespace}.svc.cluster.local")
    return Container(
        names=frozenset(filter(None, names)),
        mounts=ITS_OWN_PATHS,
        environment=pod.environment_of(container, partial(read_values, namespace)),
        working_directory=container.working_dir,
    )
