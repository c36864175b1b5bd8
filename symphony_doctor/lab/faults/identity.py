"""Faults of identity and of symphony.config."""

from __future__ import annotations

import json
import os
import shutil

from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt as jwts
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import LabIdentity, create_identity, credentials, sign_all, sign_symphony
from symphony_doctor.lab.servers import LabServers

_DAY = 86400


async def wizard_per_node(lab: LabServers, node: str) -> MadeFault:
    """Set up all nodes except the first, or one node, with the setup wizard."""
    wizard_nodes = (node,) if node else common.names(lab)[1:]
    # The product's High Availability page restarts the primary too, once it has its cluster block.
    restarted_nodes = wizard_nodes if node else common.names(lab)
    await common.stop_all(lab, restarted_nodes)
    for name in wizard_nodes:
        _erase_data(lab, name)
        _write_identity(lab, name, create_identity())
    await common.start_all(lab, restarted_nodes)
    untouched_nodes = common.others(lab, *wizard_nodes)
    has_quorum = len(untouched_nodes) * 2 > len(common.names(lab))
    if has_quorum:
        await sample_data.wait_settled(lab, untouched_nodes)
    else:
        await sample_data.wait_leaderless(lab, untouched_nodes[0])
    return MadeFault(f"the setup wizard ran on {', '.join(wizard_nodes)}", nodes=wizard_nodes)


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
    _erase_data(lab, name)
    directory = lab.node(name).directory
    (directory / layout.NATS_CONFIG).unlink()
    document = json.loads((directory / layout.SYMPHONY_CONFIG).read_text())
    before_setup = {key: document[key] for key in ("naming", "network")}
    layout.write_private(directory / layout.SYMPHONY_CONFIG, json.dumps(before_setup, indent=2) + "\n")
    lab.node_state(name).in_setup = True
    lab.save()
    await common.settle_without(lab, name)
    return MadeFault(f"{name} still shows the setup wizard", nodes=(name,))


async def operator_differs(lab: LabServers, name: str) -> MadeFault:
    """Give one node a different operator with the same accounts."""
    seed = create_seed(NkeyKind.OPERATOR)
    signing_seed = create_seed(NkeyKind.OPERATOR)
    changed = sign_all(replace(lab.keys.identity, operator_seed=seed, operator_signing_seed=signing_seed))
    await _restart_as(lab, name, changed)
    return MadeFault(f"{name} trusts a different operator", nodes=(name,))


async def system_account_differs(lab: LabServers, name: str) -> MadeFault:
    """Give one node a different system account."""
    identity = lab.keys.identity
    changed = sign_all(replace(identity, system=replace(identity.system, seed=create_seed(NkeyKind.ACCOUNT))))
    await _restart_as(lab, name, replace(changed, symphony=identity.symphony))
    return MadeFault(f"{name} has a different system account", nodes=(name,), account=identity.system.key)


async def preload_differs(lab: LabServers, name: str) -> MadeFault:
    """Put an older JWT of the Symphony account into one node's resolver_preload."""
    identity = lab.keys.identity
    older = sign_symphony(identity, issued_at=(jwts.decode(identity.symphony.jwt).issued_at or 0) - _DAY)
    await common.reconfigure(
        lab, name, f"{identity.symphony.key}: {identity.symphony.jwt}", f"{identity.symphony.key}: {older}"
    )
    return MadeFault(
        f"{name} preloads an older JWT of the Symphony account", nodes=(name,), account=identity.symphony.key
    )


def _erase_data(lab: LabServers, name: str) -> None:
    directory = lab.node(name).directory
    for folder in (layout.STORAGE, layout.ACCOUNTS):
        shutil.rmtree(directory / folder)
        (directory / folder).mkdir(mode=0o700)


def _write_identity(lab: LabServers, name: str, identity: LabIdentity) -> None:
    node = lab.node(name)
    layout.write_node(node.directory, node, common.addresses(lab), identity, tls=lab.state.tls)
    for kind, account in (("system", identity.system), ("symphony", identity.symphony)):
        layout.write_private(lab.credentials_of(f"{kind}-{name}"), credentials(account, kind))


async def _restart_as(lab: LabServers, name: str, identity: LabIdentity) -> None:
    await lab.stop_node(name)
    _write_identity(lab, name, identity)
    await lab.start_node(name)
    await common.settle_without(lab, name)
