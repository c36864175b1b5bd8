"""States of a cluster in which the gate forbids to stop a node."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from symphony_doctor.api import (
    Certificate,
    Cluster,
    Disk,
    HeldStream,
    Missing,
    Pod,
    Port,
    PortCertificate,
    Reason,
    RouteTrust,
    Seen,
    Signer,
)
from symphony_doctor.model.configuration import ConfigProblem
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import NOW, USER, stream_state

ROOT = Signer("root", "01")


def another_node_is_down(name: str) -> Cluster:
    cluster = healthy()
    other = next(node for node in reversed(cluster.nodes) if node.name != name)
    return changed(cluster, other.name, running=Seen(replace(other.running.get(), up=False), ""))


def with_single_copy(name: str, storage: str) -> Cluster:
    cluster = healthy()
    node = cluster.node(name)
    state = replace(stream_state("ONLY", USER, (name,), storage=storage), messages=5)
    return changed(
        cluster,
        name,
        jetstream=Seen(replace(node.jetstream.get(), streams=(*node.jetstream.get().streams, state)), "JSZ"),
        streams=Seen((*node.streams.get(), HeldStream(USER, state.config, state)), "JSZ"),
        stream_directories=Missing.of(Reason.NO_DIRECTORY),
    )


def only_copy_in_memory(name: str) -> Cluster:
    return with_single_copy(name, "memory")


def broken_configuration(name: str) -> Cluster:
    config = replace(healthy().node(name).nats_config.get(), problems=(ConfigProblem("nats.config:3", "unknown"),))
    return changed(healthy(), name, nats_config=Seen(config, "nats.config"))


def shared_store(name: str) -> Cluster:
    """Return a cluster in which a node has mounted the directory of another one from a file server."""
    cluster = healthy()
    other = next(node for node in cluster.nodes if node.name != name)
    for node in (cluster.node(name), other):
        store = replace(node.store.get(), disk=Disk(2**40, 2**39, "nfs1:/js"))
        cluster = changed(cluster, node.name, store=Seen(store, store.path))
    return cluster


def with_tls(signers: dict[str, Signer]) -> Cluster:
    """Return a cluster whose nodes accept ``ROOT``, which signed their certificates unless ``signers`` has another."""
    cluster = healthy()
    for node in cluster.nodes:
        trust = RouteTrust("cert.pem", (Signer(node.name, ""), signers.get(node.name, ROOT)), "ca.pem", (ROOT,))
        config = Seen(replace(node.nats_config.get(), route_trust=trust), "nats.config")
        cluster = changed(cluster, node.name, nats_config=config, route_tls=Seen(value=True, where="VARZ"))
    return cluster


def chain_without_intermediate(name: str) -> Cluster:
    return with_tls({name: Signer("intermediate", "02")})


def expired_certificate(name: str, not_after: float = NOW - 1) -> Cluster:
    entry = PortCertificate(Port.ROUTE, "cert.pem", Seen(Certificate("a", "b", (), 0.0, not_after), ""), live=False)
    return changed(with_tls({}), name, certificates=Seen((entry,), ""))


def still_loading(name: str) -> Cluster:
    return changed(healthy(), name, running=Seen(replace(healthy().node(name).running.get(), loading=("A > S",)), ""))


def pod_without_volume(name: str) -> Cluster:
    pod = Pod("prod", name, "main", "StatefulSet symphony", "m", 0, "", None, "", (), None)
    return changed(healthy(), name, pod=Seen(pod, ""))


STATES: dict[Callable[[str], Cluster], str] = {
    another_node_is_down: "all writes would stop",
    only_copy_in_memory: "memory stream ONLY",
    broken_configuration: "could not start again",
    chain_without_intermediate: "would reject its certificate",
    expired_certificate: "has expired",
    shared_store: "has the same store as",
    still_loading: "still loading",
    pod_without_volume: "persistent volume",
}
"""Each state, with words of the objection."""
