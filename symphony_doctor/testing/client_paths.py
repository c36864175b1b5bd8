"""For tests of checks: the paths of clients, as they are in a healthy cluster."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.client_path import ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen

_HOST = "symphony.example.com"


def with_working_paths(cluster: Cluster) -> Cluster:
    """Return the snapshot in which clients can connect to a public address, and to each node directly.

    A ``ClientPath`` records one test connection, and its ``stage`` is how far that got. The public address gets three:
    HTTP to the readiness endpoint, and a login through WebSocket and through NATS. Each node gets two, which end at its
    greeting: to its WebSocket port, and to its advertised NATS address.
    """
    greetings = {node.name: node.greeting.get() for node in cluster.nodes}
    first_greeting = next(iter(greetings.values()), None)
    public = ClientPath(PathSource.GIVEN, Protocol.HTTP, f"http://{_HOST}/api/v1/ready", _HOST, Stage.PROXY, attempts=3)
    logged_in = replace(public, stage=Stage.LOGIN, greeting=first_greeting)
    paths = [
        replace(public, status=200),
        replace(logged_in, protocol=Protocol.WEBSOCKET, url=f"ws://{_HOST}/ws", origin=f"http://{_HOST}", status=101),
        replace(logged_in, protocol=Protocol.NATS, url=f"nats://{_HOST}:4222"),
    ]
    for name, greeting in greetings.items():
        websocket = ClientPath(
            PathSource.NODE, Protocol.WEBSOCKET, f"ws://{name}:9222", name, Stage.GREETING, node=name, greeting=greeting
        )
        advertised = replace(websocket, source=PathSource.ADVERTISED, protocol=Protocol.NATS, url=f"nats://{name}:4222")
        paths += (websocket, advertised)
    return replace(cluster, client_paths=Seen(tuple(paths), "connections from the doctor's machine"))
