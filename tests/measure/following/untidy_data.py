"""The data of ``tests/untidy`` in a drawn cluster, with its clients and its audit."""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from threading import Event

from tests.untidy import audit, clients, data, reading
from tests.untidy import site as untidy

from .disks import SMALL_MAX_FILE
from .hosts import Site
from .mistake import Instruction
from .screens import Screen
from .shapes import HALF_FULL, Shape

_SLOWER = 8
"""Trials run side by side, and for minutes."""
_SETTLES_WITHIN = 60.0
_REJOINS_WITHIN = 10.0
_LOSS = re.compile(r"are missing|are doubled|is gone|is on \[\]|went back|messages again|another sequence| changed on ")


class UntidyData:
    """The streams that can have a replica on each node. The others would be findings before any mistake."""

    def __init__(self, site: Site) -> None:
        self._site = untidy.Site(site.root, streams=_streams_for(site.shape), hosts=site, has_other_streams=True)
        accounts = {stream.account for stream in self._site.streams}
        asyncio.run(data.add_accounts(site, accounts & data.ACCOUNTS.keys()))
        asyncio.run(untidy.fill(self._site, frozenset(), replicas=site.replicas))
        self._replicas = asyncio.run(reading.replicas(site))
        self._hosts = site
        self._first_servers = {node: site.process_of(node) for node in site.shape.nodes}
        self._is_memory_lost = False
        self._is_memory_on_minority = False

    @contextlib.contextmanager
    def in_use(self) -> Iterator[None]:
        ended = Event()

        async def work() -> None:
            async with clients.busy(self._site):
                await asyncio.to_thread(ended.wait)

        with ThreadPoolExecutor(1) as pool:
            working = pool.submit(asyncio.run, work())
            try:
                yield
            finally:
                ended.set()
            working.result()

    def note_damage(self) -> None:
        """Note what the mistakes have cost before the first command."""
        ended = [node for node, server in self._first_servers.items() if not server.alive]
        restarted = [node for node in ended if node not in self._hosts.lost and self._hosts.process_of(node).alive]
        size = len(self._first_servers)
        self._is_memory_on_minority = 2 * len(ended) > size
        # a majority of empty replicas can elect one of them
        self._is_memory_lost = len(ended) == size or 2 * len(restarted) > size
        self._excuse_second_copies()

    def _excuse_second_copies(self) -> None:
        """Note the single consumers that a node under another's name runs too. They deliver everything again."""
        for (_, stream), record in self._site.records.items():
            for name, consumer in record.consumers.items():
                pattern = f"storage/jetstream/*/streams/{stream}/obs/{name}"
                holders = [node for node in self._site.lab.nodes if any(node.directory.glob(pattern))]
                consumer.may_restart |= consumer.config.get("num_replicas") == 1 and len(holders) > 1

    def audit(self, mistaken: Collection[str], screens: Sequence[Screen]) -> tuple[list[str], list[str]]:
        """Return the losses and the other complaints. The cluster must work.

        A consumer may begin again if the operator has confirmed that by its name.
        """
        self._excuse_losses(mistaken, screens)
        confirmed = {name for screen in screens for name in screen.confirmed}
        for record in self._site.records.values():
            for name in record.consumers.keys() & confirmed:
                record.consumers[name].may_restart = True
        complaints = asyncio.run(audit.audit(self._site, within=_SETTLES_WITHIN))
        losses = [complaint for complaint in complaints if _LOSS.search(complaint)]
        # one replica of a consumer, on a node with a mistake, is damage that was not repaired
        losses = [loss for loss in losses if not any(f"went back on {node}:" in loss for node in mistaken)]
        return losses, [complaint for complaint in complaints if complaint not in losses]

    def _excuse_losses(self, mistaken: Collection[str], screens: Sequence[Screen]) -> None:
        """Note what the mistakes themselves can take: streams in memory, and single copies on their nodes.

        A stream that only a minority has kept in memory may be lost if a screen has named that loss.
        """
        for name, record in self._site.records.items():
            is_named = any(name[1] in screen.confirmed or screen.says(f"memory stream {name[1]}") for screen in screens)
            is_announced = self._is_memory_on_minority and is_named
            record.may_be_lost = record.config["storage"] == "memory" and (self._is_memory_lost or is_announced)
            record.may_keep_more = record.config["retention"] != "limits"
            for consumer, state in record.consumers.items():
                holders = audit.consumer_replicas(self._replicas[name], consumer)
                is_volatile = record.may_be_lost or state.config.get("mem_storage", False)
                state.may_restart |= is_volatile or (len(holders) == 1 and holders.keys() <= set(mistaken))


def tag_instruction(site: Site) -> Instruction:
    """Return the work that a new machine needs for the placement of a stream: only a person knows its tags."""

    def add_tags() -> None:
        for node in site.machines:
            path = site.configuration_of(node) / "nats.config"
            if path.exists() and "server_tags" not in path.read_text():
                path.write_text(f"server_tags: [{data.EVERYWHERE}]\n{path.read_text()}")
                site.deploy_files()
                site.systemctl(node, "restart")
        time.sleep(_REJOINS_WITHIN)

    return Instruction("adds the server tag", (f"needs the server tag {data.EVERYWHERE}",), add_tags)


def _streams_for(shape: Shape) -> tuple[data.Stream, ...]:
    streams = []
    for stream in data.STREAMS:
        lacks_tier = stream.account == "tiered" and len(shape.nodes) > 3
        is_unsupported = "allow_msg_ttl" in stream.settings and shape.oldest_series == "2.10"
        if (stream.account, stream.name) in data.UNFIT or lacks_tier or is_unsupported:
            continue
        consumers = stream.consumers
        if stream.settings.get("storage") == "memory" and shape.oldest_series < "2.12":
            # after a plain restart of a healthy node, 2.11 can fail for good to catch up on such a consumer
            consumers = {}
        settings = stream.settings
        if stream.name == "RESERVED" and shape.store == HALF_FULL:
            settings = {"max_bytes": SMALL_MAX_FILE * 6 // 10}
        streams.append(replace(stream, settings=settings, consumers=consumers, pause=stream.pause * _SLOWER))
    return tuple(streams)
