"""For tests of checks: the paths of clients, as they are in a healthy cluster."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.client_path import ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen

_HOST = "symphony.example.com"


def with_working_paths(cluster: Cluster) -> Cluster:
    """Return the snapshot with a public address and nodes that clients can connect to."""
    greetings = {node.name: node.greeting.get() for node in cluster.nodes}
    public = ClientPath(PathSource.GIVEN, Protocol.HTTP, f"http://{_HOST}/api/v1/ready", _HOST, Stage.PROXY, attempts=3)
    greeted = replace(public, stage=Stage.LOGIN, greeting=next(iter(greetings.values()), None))
    paths = (
        replace(public, status=200),
        replace(greeted, protocol=Protocol.WEBSOCKET, url=f"ws://{_HOST}/ws", origin=f"http://{_HOST}", status=101),
        replace(greeted, protocol=Protocol.NATS, url=f"nats://{_HOST}:4222"),
        *(
            ClientPath(
                source, protocol, f"{scheme}://{name}:{port}", name, Stage.GREETING, node=name, greeting=greeting
            )
            for name, greeting in greetings.items()
            for source, protocol, scheme, port in (
                (PathSource.NODE, Protocol.WEBSOCKET, "ws", 9222),
                (PathSource.ADVERTISED, Protocol.NATS, "nats", 4222),
            )
        ),
    )
    return replace(cluster, client_paths=Seen(paths, "connections from the doctor's machine"))
