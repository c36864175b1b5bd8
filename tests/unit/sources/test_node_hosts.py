"""What lasts for several looks at the same nodes: connections to their hosts, and what was decoded."""

from __future__ import annotations

import asyncio
from pathlib import Path

from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.sources.remote.host import SshHost

NODE = NodeDirectory(Path("/opt/symphony"), host=SshHost("n2"))


def test_only_a_host_that_was_lost_is_connected_to_again() -> None:
    async def read_files() -> None:
        async with node_hosts((NODE,), {}) as hosts:
            first = hosts.files(NODE)
            await hosts.reconnect()
            assert hosts.files(NODE) is first

            assert isinstance(first, RemoteFiles)
            first.lost = Missing(EvidenceState.UNREACHABLE, "the connection was lost")
            await hosts.reconnect()
            assert hosts.files(NODE) is not first

    asyncio.run(read_files())


def test_decoders_last_for_many_looks_and_not_for_ever() -> None:
    hosts = NodeHosts({})
    results = [hosts.decoders.for_next_sample(str) for _ in range(101)]

    assert all(each is results[0] for each in results[:100])
    assert results[100] is not results[0]
