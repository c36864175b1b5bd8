"""Faults of nats.config that leave the identity alone: limits, resolver, ports."""

from __future__ import annotations

from contextlib import suppress

from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.errors import LabError, PortClashError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.servers import LabServers


async def jetstream_limits(lab: LabServers, name: str, *, limit: str = "512MB") -> MadeFault:
    """Change JetStream's disk limit on one node."""
    await common.reconfigure(lab, name, "  max_file: 1GB\n", f"  max_file: {limit}\n")
    return MadeFault(f"max_file is {limit} on {name}", nodes=(name,), key="jetstream.max_file")


async def config_pitfall(lab: LabServers, name: str) -> MadeFault:
    """Set an interval without quotes in one node's nats.config."""
    await common.reconfigure(lab, name, f"server_name: {name}\n", f"server_name: {name}\nping_interval: 2m\n")
    return MadeFault(f"ping_interval is 2m without quotes on {name}", (name,), key="ping_interval")


async def advertise_copied(lab: LabServers, name: str) -> MadeFault:
    """Make one node advertise the client address of another, as with a copied nats.config."""
    first = lab.node(common.others(lab, name)[0])
    address = first.client_url.removeprefix("nats://")
    await common.reconfigure(
        lab, name, f"server_name: {name}\n", f'server_name: {name}\nclient_advertise: "{address}"\n'
    )
    return MadeFault(f"{name} advertises {address}", nodes=(name,), key="client_advertise")


async def limit_not_set(lab: LabServers, name: str) -> MadeFault:
    """Remove JetStream's memory limit on one node."""
    await common.reconfigure(lab, name, "  max_mem: 256MB\n", "")
    return MadeFault(f"max_mem is not set on {name}", nodes=(name,), key="jetstream.max_mem")


async def resolver_memory(lab: LabServers, name: str) -> MadeFault:
    """Give one node a memory resolver, which has only the preloaded accounts."""
    text = (lab.node(name).directory / layout.NATS_CONFIG).read_text()
    block = text[text.index("resolver {") : text.index("resolver_preload")]
    common.edit_nats_config(lab, name, block, "resolver: MEMORY\n\n")
    await lab.restart_node(name)
    await sample_data.wait_settled(lab, common.names(lab))
    return MadeFault(f"{name} has a memory resolver", nodes=(name,), key="resolver")


async def resolver_interval(lab: LabServers, name: str, *, interval: str = "10m") -> MadeFault:
    """Set a long resolver interval on one node."""
    await common.reconfigure(lab, name, f'"{layout.RESOLVER_INTERVAL}"', f'"{interval}"')
    return MadeFault(f"the interval on {name} is {interval}", nodes=(name,), key="resolver.interval")


async def port_clash(lab: LabServers, name: str, *, peer: str | None = None) -> MadeFault:
    """Give two nodes on one host the same client port."""
    other_node = common.another(lab, name, peer)
    old_port = lab.node(name).client_port
    taken_port = lab.node(other_node).client_port
    await lab.stop_node(name)
    common.edit_nats_config(lab, name, f"\nport: {old_port}\n", f"\nport: {taken_port}\n")
    with suppress(PortClashError):
        await lab.start_node(name)
        # the start can seem to succeed, because the other server greets on that port
        await lab.stop_node(name)
    if lab.node(name).pid is not None:
        raise LabError(f"{name} runs although {other_node} uses its port")
    await common.settle_without(lab, name)
    return MadeFault(
        f"{name} uses the client port of {other_node}", nodes=tuple(sorted((name, other_node))), key=str(taken_port)
    )
