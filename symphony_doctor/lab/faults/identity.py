"""Faults of identity and of symphony.config."""

from __future__ import annotations

import json
import os
import shutil

from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt as jwts
from symphony_doctor.formats.nats.nkey import Kind, create_seed
from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import Identity, create_identity, credentials, sign_all, sign_symphony
from symphony_doctor.lab.servers import LabServers

_DAY = 86400


async def wizard_per_node(lab: LabServers, node: str) -> MadeFault:
    """Set up all nodes except the first, or one node, with the setup wizard."""
    chosen = (node,) if node else common.names(lab)[1:]
    # The page has the primary restarted too, once its cluster block is there.
    restarted = chosen if node else common.names(lab)
    await common.stop_all(lab, restarted)
    for name in chosen:
        _forget(lab, name)
        _give_identity(lab, name, create_identity())
    await common.start_all(lab, restarted)
    rest = common.others(lab, *chosen)
    if len(rest) * 2 > len(common.names(lab)):
        await sample_data.wait_settled(lab, rest)
    else:
        await sample_data.wait_leaderless(lab, rest[0])
    return MadeFault(f"the setup wizard ran on {', '.join(chosen)}", nodes=chosen)


async def config_drift(lab: LabServers, name: str, *, key: str = "oidc.issuer", value: str | None = None) -> MadeFault:
    """Give one key of symphony.config on one node an outdated value, as if the node had missed a change."""
    path = lab.node(name).directory / layout.SYMPHONY_CONFIG
    yesterday = path.stat().st_mtime - 24 * 3600
    common.edit_symphony_config(lab, name, key, value)
    os.utime(path, (yesterday, yesterday))
    return MadeFault(f"{key} of symphony.config differs on {name}", nodes=(name,), key=key)


async def wizard_showing(lab: LabServers, name: str) -> MadeFault:
    """Reset one node, so that it shows the setup wizard."""
    await lab.stop_node(name)
    _forget(lab, name)
    directory = lab.node(name).directory
    (directory / layout.NATS_CONFIG).unlink()
    document = json.loads((directory / layout.SYMPHONY_CONFIG).read_text())
    kept = {key: document[key] for key in ("naming", "network")}
    layout.write_private(directory / layout.SYMPHONY_CONFIG, json.dumps(kept, indent=2) + "\n")
    lab.node_state(name).in_setup = True
    lab.save()
    await common.settle_without(lab, name)
    return MadeFault(f"{name} still shows the setup wizard", nodes=(name,))


async def operator_differs(lab: LabServers, name: str) -> MadeFault:
    """Give one node a different operator with the same accounts."""
    seed = create_seed(Kind.OPERATOR)
    signing_seed = create_seed(Kind.OPERATOR)
    changed = sign_all(replace(lab.keys.identity, operator_seed=seed, operator_signing_seed=signing_seed))
    await _restart_as(lab, name, changed)
    return MadeFault(f"{name} trusts a different operator", nodes=(name,))


async def system_account_differs(lab: LabServers, name: str) -> MadeFault:
    """Give one node a different system account."""
    own = lab.keys.identity
    changed = sign_all(replace(own, system=replace(own.system, seed=create_seed(Kind.ACCOUNT))))
    await _restart_as(lab, name, replace(changed, symphony=own.symphony))
    return MadeFault(f"{name} has a different system account", nodes=(name,), account=own.system.key)


async def preload_differs(lab: LabServers, name: str) -> MadeFault:
    """Put an older JWT of the Symphony account into one node's resolver_preload."""
    own = lab.keys.identity
    older = sign_symphony(own, issued_at=(jwts.decode(own.symphony.jwt).issued_at or 0) - _DAY)
    await common.reconfigure(lab, name, f"{own.symphony.key}: {own.symphony.jwt}", f"{own.symphony.key}: {older}")
    return MadeFault(f"{name} preloads an older JWT of the Symphony account", nodes=(name,), account=own.symphony.key)


def _forget(lab: LabServers, name: str) -> None:
    directory = lab.node(name).directory
    for folder in (layout.STORAGE, layout.ACCOUNTS):
        shutil.rmtree(directory / folder)
        (directory / folder).mkdir(mode=0o700)


def _give_identity(lab: LabServers, name: str, identity: Identity) -> None:
    node = lab.node(name)
    layout.write_node(node.directory, node, common.addresses(lab), identity, tls=lab.state.tls)
    for kind, account in (("system", identity.system), ("symphony", identity.symphony)):
        layout.write_private(lab.credentials_of(f"{kind}-{name}"), credentials(account, kind))


async def _restart_as(lab: LabServers, name: str, identity: Identity) -> None:
    await lab.stop_node(name)
    _give_identity(lab, name, identity)
    await lab.start_node(name)
    await common.settle_without(lab, name)
