"""The fields of a ``NatsConfig`` as texts by key, and the way back."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from symphony_doctor.model.configuration import (
    ClusterBlock,
    JetStreamBlock,
    Listen,
    NatsConfig,
    ResolverBlock,
    RouteAddress,
)
from symphony_doctor.model.effective import (
    CLUSTER_NAME,
    JETSTREAM,
    MAX_FILE,
    MAX_MEMORY,
    RESOLVER_DIR,
    ROUTES,
    SERVER_NAME,
    STORE_DIR,
    SYSTEM_ACCOUNT,
    TLS,
    written_values,
)
from symphony_doctor.model.identity import Located
from symphony_doctor.model.listeners import ALL_INTERFACES


def values_by_key(config: NatsConfig) -> dict[str, str]:
    """Return by key the values in a nats.config that ``values_in_use`` can have, in the same spelling."""
    written = {key: located.value for key, located in written_values(config)}
    for prefix in ("", "websocket.", "cluster."):
        listener = listener_of(config, prefix)
        if listener is not None and listener.host:
            written[f"{prefix}host"] = listener.host
    if config.jetstream is not None and config.jetstream.enabled:
        written[JETSTREAM] = "true"
    if config.jetstream is not None and config.jetstream.store_dir is not None:
        written[STORE_DIR] = config.jetstream.store_dir.value
    if config.resolver is not None and config.resolver.directory is not None:
        written[RESOLVER_DIR] = config.resolver.directory.value
    if config.has_client_tls:
        written[TLS] = "true"
    if not written.get(ROUTES):
        written.pop(ROUTES, None)
    return written


def with_values(config: NatsConfig, values: Mapping[str, Located[str]]) -> NatsConfig:
    """Put values into the fields of a configuration. Its ``settings`` stay those of the file."""
    blocks = {key.partition(".")[0] for key in values}
    cluster = config.cluster
    if "cluster" in blocks:
        cluster = cluster or ClusterBlock(None, None, None, (), has_tls=False, where=config.path)
        cluster = replace(
            cluster, name=values.get(CLUSTER_NAME, cluster.name), listen=_changed_listener(config, "cluster.", values)
        )
        if routes := values.get(ROUTES):
            addresses = (address.rpartition(":") for address in routes.value.split(", "))
            listed = (RouteAddress(host.strip("[]"), int(port), routes.where) for host, _, port in addresses)
            cluster = replace(cluster, routes=tuple(listed))
    jetstream = config.jetstream
    if "jetstream" in blocks:
        jetstream = jetstream or JetStreamBlock(True, None, None, None, config.path)  # noqa: FBT003 - it is enabled
        jetstream = replace(
            jetstream,
            enabled=jetstream.enabled or JETSTREAM in values,
            store_dir=values.get(STORE_DIR, jetstream.store_dir),
            max_file=int(values[MAX_FILE].value) if MAX_FILE in values else jetstream.max_file,
            max_memory=int(values[MAX_MEMORY].value) if MAX_MEMORY in values else jetstream.max_memory,
        )
    resolver = config.resolver
    if RESOLVER_DIR in values:
        resolver = resolver or ResolverBlock("full", None, None, config.path)
        kind = "cache" if resolver.kind == "cache" else "full"  # only these have a directory
        resolver = replace(resolver, kind=kind, directory=values[RESOLVER_DIR])
    return replace(
        config,
        server_name=values.get(SERVER_NAME, config.server_name),
        system_account=values.get(SYSTEM_ACCOUNT, config.system_account),
        has_client_tls=config.has_client_tls or TLS in values,
        client=_changed_listener(config, "", values),
        websocket=_changed_listener(config, "websocket.", values),
        cluster=cluster,
        jetstream=jetstream,
        resolver=resolver,
    )


def listener_of(config: NatsConfig, prefix: str) -> Listen | None:
    """Return the address in the block with a key ``prefix``: ``cluster.``, ``websocket.``, or none for clients."""
    if prefix == "cluster.":
        return config.cluster.listen if config.cluster is not None else None
    return config.websocket if prefix else config.client


def _changed_listener(config: NatsConfig, prefix: str, values: Mapping[str, Located[str]]) -> Listen | None:
    listener = listener_of(config, prefix)
    if port := values.get(f"{prefix}port"):
        listener = Listen(listener.host if listener else None, int(port.value), port.where)
    if listener is not None and (host := values.get(f"{prefix}host")):
        listener = replace(listener, host=None if host.value in ALL_INTERFACES else host.value)
    return listener
