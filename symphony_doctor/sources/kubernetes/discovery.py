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
from pathlib import Path
from typing import Final, TypeVar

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
from symphony_doctor.sources.discovery.docker import ITS_OWN_PATHS, docker_of, with_running_containers
from symphony_doctor.sources.discovery.program import ask
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, FoundNode, Search, directories_in
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost, harmless_line, missing_permission, pod_host

T = TypeVar("T")
_ReadValues = Callable[[str, str, str], Mapping[str, str]]
"""Returns the values of an object by its namespace, kind and name."""

_USUAL: Final = ("/opt/symphony", "/etc/symphony", "/var/lib/symphony")
_PORTS: Final = frozenset({4222, 8080})
"""The default ports for NATS clients and for the UI."""

_MAX_PODS: Final = 64
"""Most containers that are searched for a configuration."""

_FIND: Final = """for f in nats.config symphony.config; do
  for d; do [ -f "$d/$f" ] && { printf '%s\\n' "$d"; break; }; done || echo
done"""
"""Prints the directories of nats.config and symphony.config, or an empty line for a file that is missing."""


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


def find_kubernetes(namespace: str, kubectl: Kubectl) -> Search:
    """Find the nodes in a namespace. If it is empty, search that of the current context, then all namespaces."""
    search = Search(Path("/"))
    pods = _pods(search, namespace, kubectl)
    candidates = [
        (pod, container)
        for pod in pods
        for container in sorted(pod.spec.containers, key=_rank)
        if _may_be(pod, container)
    ]
    for pod, _ in candidates[_MAX_PODS:]:
        search.note(f"pod {pod.metadata.name} was not searched: more than {_MAX_PODS} pods look like Symphony")
    with ThreadPoolExecutor(8) as threads:
        places = list(threads.map(lambda each: _places(search, kubectl, *each), candidates[:_MAX_PODS]))
    # a pod that does not run has its files where the others of its workload have them
    known = {
        (pod.workload, container.name): found
        for (pod, container), found in zip(candidates, places, strict=False)
        if found and pod.workload
    }
    read = cache(partial(_values, kubectl))
    taken: set[tuple[str, str]] = set()
    for (pod, container), own in zip(candidates, places, strict=False):
        found = own or known.get((pod.workload, container.name)) or _mounted_places(pod, container, kubectl)
        # a sidecar that reloads the server mounts the same files
        if found is not None and pod.key not in taken:
            taken.add(pod.key)
            why = f"pod of {pod.workload}" if pod.workload else "pod without a workload"
            search.found.append(FoundNode(_node(pod, container, *found, read), why))
    namespaces = sorted({each.node.host.url.split("/")[2] for each in search.found if each.node.host is not None})
    if len(namespaces) > 1:
        search.found.clear()
        search.note(f"several namespaces have Symphony pods: {', '.join(namespaces)}. Use --kubernetes NAMESPACE")
    return search


def with_containers(
    nodes: Iterable[NodeDirectory], environment: Mapping[str, str], *, adds_pods: bool = False
) -> tuple[NodeDirectory, ...]:
    """Return the nodes with the current addresses of their containers, which a restart can change.

    With ``adds_pods``, add the pods that their StatefulSet has created since.
    """
    docker = docker_of(environment)
    every = tuple(
        replace(each, container=docker.as_running(each.container))
        if each.container and each.container.output_of
        else each
        for each in nodes
    )
    if not any(isinstance(each.host, ContainerHost) for each in every):
        return every
    unknown = (replace(each, container=None) if isinstance(each.host, ContainerHost) else each for each in every)
    kubectl = kubectl_of(environment)
    present = with_running_containers(unknown, environment)
    return with_pods((*present, *_new_pods(present, kubectl)) if adds_pods else present, kubectl)


def _new_pods(nodes: Sequence[NodeDirectory], kubectl: Kubectl) -> Iterator[NodeDirectory]:
    """Yield the further pods in the StatefulSet of the first pod among some nodes. They have the same paths."""
    hosts = [(node.host, node) for node in nodes if isinstance(node.host, ContainerHost) and node.host.is_pod]
    if not hosts:
        return
    model_host, model = hosts[0]
    known = {host.host for host, _ in hosts}
    pods = kubectl.get("pods", PodObject, "--namespace", model_host.namespace)
    workload = f"StatefulSet {model_host.host.rpartition('-')[0]}"
    for pod in () if isinstance(pods, Missing) else pods:
        if pod.workload == workload and pod.metadata.name not in known:
            container = container_of(pod, model_host.container)
            places = str(model.directory), str(model.symphony_config.parent)
            yield _node(pod, container, *places, partial(_values, kubectl))


def with_pods(nodes: Iterable[NodeDirectory], kubectl: Kubectl) -> tuple[NodeDirectory, ...]:
    """Return the nodes, with the API server's description added to each ``k8s://`` node.

    Errors are ignored here, because reading the node's files then fails too and reports the reason.
    """
    read = cache(partial(_values, kubectl))

    def described(node: NodeDirectory) -> NodeDirectory:
        host = node.host
        if node.container is not None or not isinstance(host, ContainerHost) or not host.is_pod:
            return node
        pod = get_pod(host, kubectl)
        return (
            node if pod is None else replace(node, container=_container(pod, container_of(pod, host.container), read))
        )

    with ThreadPoolExecutor(8) as threads:
        return tuple(threads.map(described, nodes))


def get_pod(host: ContainerHost, kubectl: Kubectl) -> PodObject | None:
    """Return the pod of a container; ``None`` if the API server does not return it."""
    found = kubectl.get_one("pod", host.host, PodObject, host.namespace)
    return found if isinstance(found, PodObject) and found.spec.containers else None


def container_of(pod: PodObject, name: str) -> ContainerSpec:
    """Return the container of that name; the first one where none has it."""
    return next((each for each in pod.spec.containers if each.name == name), pod.spec.containers[0])


def mounted_contents(pod: PodObject, container: ContainerSpec, kubectl: Kubectl) -> Iterator[tuple[str, bytes]]:
    """Yield path and content of each file that a container gets from the API server."""
    for mount in container.volume_mounts:
        volume = next((each for each in pod.spec.volumes if each.get("name") == mount.name), {})
        projected = volume.get("projected")
        for part in projected.get("sources") or () if isinstance(projected, dict) else (volume,):
            for kind in ("configMap", "secret"):
                source = part.get(kind)
                if isinstance(source, dict):
                    name = str(source.get("secretName") or source.get("name"))
                    yield from _files(
                        mount, source.get("items"), _contents(kubectl, pod.metadata.namespace, kind, name)
                    )


def _values(kubectl: Kubectl, namespace: str, kind: str, name: str) -> dict[str, str]:
    return {key: value.decode("utf-8", "replace") for key, value in _contents(kubectl, namespace, kind, name).items()}


def _contents(kubectl: Kubectl, namespace: str, kind: str, name: str) -> dict[str, bytes]:
    """Return the data of a ConfigMap or a Secret; nothing if it cannot be read."""
    found = kubectl.get_one(kind, name, ConfigObject, namespace)
    if isinstance(found, Missing):
        return {}
    if kind == "secret":
        return {name: base64.b64decode(value) for name, value in found.data.items()}
    return {name: value.encode() for name, value in found.data.items()} | found.binary_data


def _files(mount: VolumeMount, items: object, contents: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    """Yield the files of one volume as they are mounted: all keys, or those that ``items`` give a path."""
    chosen = items if isinstance(items, list) else [{"key": name, "path": name} for name in contents]
    for each in chosen:
        content = contents.get(str(each.get("key")))
        path = str(each.get("path"))
        if content is not None and mount.sub_path in {"", path}:
            yield mount.mount_path if mount.sub_path else f"{mount.mount_path.rstrip('/')}/{path}", content


def _pods(search: Search, namespace: str, kubectl: Kubectl) -> tuple[PodObject, ...]:
    """Return the pods of the first scope that has any which may be Symphony."""
    scopes = [("--namespace", namespace)] if namespace else [(), ("--all-namespaces",)]
    for scope in scopes:
        title = " ".join(("kubectl get pods", *scope))
        found = kubectl.get("pods", PodObject, *scope)
        if isinstance(found, Missing):
            search.note(found.why)
            continue
        search.note(f"{title}: {len(found)} pods")
        if any(_may_be(pod, container) for pod in found for container in pod.spec.containers):
            return found
    return ()


def _may_be(pod: PodObject, container: ContainerSpec) -> bool:
    """Tell whether a container may run Symphony: by its image, names, labels and ports, or by files that it names."""
    if pod.status.phase in {"Succeeded", "Failed"} and not pod.workload.startswith("StatefulSet"):
        return False
    if pod.is_helper:
        return False
    if {each.container_port for each in container.ports} >= _PORTS:
        return True
    names = (container.image, container.name, pod.metadata.name, *pod.metadata.labels.values())
    words = (*container.command, *container.args, *(each.mount_path for each in container.volume_mounts))
    return any(map(SYMPHONY.search, names)) or any(name in word for word in words for name in FILES)


def _rank(container: ContainerSpec) -> tuple[bool, bool]:
    """Sort the container of the server before sidecars."""
    has_port = any(each.container_port in _PORTS for each in container.ports)
    return not has_port, not SYMPHONY.search(f"{container.name} {container.image}")


def _places(search: Search, kubectl: Kubectl, pod: PodObject, container: ContainerSpec) -> tuple[str, str] | None:
    """Return the directories of nats.config and symphony.config in a container."""
    if pod.status_of(container.name).state.running is None:
        return None
    namespace, name = pod.key
    host = pod_host(namespace, name, container.name)
    directories = dict.fromkeys(_candidates(container))
    found = kubectl.run(*host.words[1:], "sh", "-c", _FIND, "sh", *directories)
    if isinstance(found, Missing):
        search.note(f"pod {name}: {found.why}")
        return None
    nats, symphony, *_ = (*found.decode("utf-8", "replace").split("\n"), "", "")
    if not (nats or symphony):
        search.note(f"pod {name}, container {container.name}: no nats.config in {', '.join(directories)}")
        return None
    return nats or symphony, symphony or nats


def _mounted_places(pod: PodObject, container: ContainerSpec, kubectl: Kubectl) -> tuple[str, str] | None:
    """Infer the directories of nats.config and symphony.config without a shell, from the mounts or the command."""
    paths = [Path(path) for path, _ in mounted_contents(pod, container, kubectl)]
    paths += (Path(word) for each in (*container.command, *container.args) for word in each.split() if word[0] == "/")
    nats, symphony = (next((str(each.parent) for each in paths if each.name == name), "") for name in FILES[::-1])
    return (nats or symphony, symphony or nats) if nats or symphony else None


def _candidates(container: ContainerSpec) -> Iterator[str]:
    """Yield the directories in which a container may have its configuration, the most certain first."""
    words = [word for each in (*container.command, *container.args) for word in each.split()]
    yield from directories_in(words, container.working_dir or None)
    yield from directories_in([each.value for each in container.env if each.value], None)
    for each in container.volume_mounts:
        yield from (each.mount_path, os.path.dirname(each.mount_path))  # noqa: PTH120 - of a container
    yield from _USUAL


def _node(pod: PodObject, container: ContainerSpec, nats: str, symphony: str, read: _ReadValues) -> NodeDirectory:
    namespace, name = pod.key
    host = pod_host(namespace, name, "" if len(pod.spec.containers) == 1 else container.name)
    return NodeDirectory(
        Path(nats),
        name,
        _container(pod, container, read),
        host,
        service=host.service,
        mounted_symphony=Path(symphony) / "symphony.config" if symphony != nats else None,
    )


def _container(pod: PodObject, container: ContainerSpec, read: _ReadValues) -> Container:
    namespace, name = pod.key
    address = pod.status.pod_ip
    # the DNS names of a StatefulSet's pod with a headless Service
    own = f"{pod.spec.hostname}.{pod.spec.subdomain}" if pod.spec.hostname and pod.spec.subdomain else ""
    names = (own, f"{own}.{namespace}", f"{own}.{namespace}.svc", f"{own}.{namespace}.svc.cluster.local") if own else ()
    return Container(
        names=frozenset(filter(None, (name, address, *names))),
        mounts=ITS_OWN_PATHS,
        environment=pod.environment_of(container, partial(read, namespace)),
        working_directory=container.working_dir,
    )
