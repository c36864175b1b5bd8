"""How the doctor logs in on a host that only a route names: as on the host that the operator named."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.remote.host import SshHost, is_user_name
from symphony_doctor.sources.remote.ssh_client import ssh_command, ssh_environment, ssh_user_ids

_DEFAULT_PORT: Final = 22


def login_for_peers(login: SshHost, named: SshHost) -> SshHost:
    """Return the login for peers. What ``--ssh`` and ``--sudo`` leave open comes from the URL of a named host."""
    return replace(login, user=login.user or named.user, port=login.port or named.port, sudo=login.sudo or named.sudo)


async def with_configured_login(
    peer: SshHost, named: SshHost, environment: Mapping[str, str], seconds: float
) -> SshHost:
    """Give a peer the SSH user and port that ssh_config has for ``named``, the host that the operator specified.

    The peer keeps a user or port that is already set, or that ssh_config sets for it.
    """
    if peer.user is not None and peer.port is not None:
        return peer
    # ssh reports a user and a port for every host: the local user and 22 if ssh_config sets none
    named_settings, peer_settings = await asyncio.gather(
        _settings(named, environment, seconds), _settings(peer, environment, seconds)
    )
    if peer.user is None and peer_settings.get("user") == _local_user(named, environment):
        peer = _with_user(peer, named_settings.get("user", ""), default_user=peer_settings["user"])
    if peer.port is None and peer_settings.get("port") == str(_DEFAULT_PORT):
        peer = _with_port(peer, named_settings.get("port", ""))
    return peer


def _with_user(host: SshHost, user: str, default_user: str) -> SshHost:
    """Return a host with this SSH user, unless the name is invalid or ssh would use it anyway."""
    return replace(host, user=user) if user != default_user and is_user_name(user) else host


def _with_port(host: SshHost, port: str) -> SshHost:
    """Return a host with this SSH port, unless the port is not a number or is the default."""
    return replace(host, port=int(port)) if port.isdecimal() and int(port) != _DEFAULT_PORT else host


async def _settings(host: SshHost, environment: Mapping[str, str], seconds: float) -> dict[str, str]:
    """Return the configuration of ssh for a host, without connecting; empty if ssh does not print it."""
    command = ssh_command(host, environment, options=("-G",))
    with contextlib.suppress(OSError):
        async with asyncio.timeout(seconds), child_process(command, ssh_environment(host, environment)) as process:
            output, _ = await process.communicate()
            lines = (line.partition(" ") for line in output.decode("utf-8", "replace").splitlines())
            return {keyword: value for keyword, _, value in lines}
    return {}


def _local_user(host: SshHost, environment: Mapping[str, str]) -> str:
    """Return the name of the user that ssh runs as, which is its default for the remote user."""
    user_id, _ = ssh_user_ids(host, environment) or (os.getuid(), os.getgid())
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return ""
