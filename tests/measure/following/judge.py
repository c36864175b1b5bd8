"""The state of a cluster as its clients, its servers and its files show it. The doctor has no part in this."""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import socket
import time
import urllib.request
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.layout import NodeAddress
from tests.hosts.lab import DOMAIN
from tests.measure.remedies import contents
from tests.untidy.data import STREAMS

from .entries import FORMATS
from .hosts import Site
from .shapes import OWN_CERTIFICATES
from .symphony import UNAVAILABLE, Key, extension_users, sample_buckets, stored

T = TypeVar("T")

_SEED = re.compile(r"S[A-Z2-7]{57}")
_ROUTE = re.compile(r'[^\s,"\[\]]+')
_ROUTE_HOST = re.compile(r"[^/@]+(?=:\d+$)")
_SUBJECT = re.compile(rb"\$KV\.\w+\.(?:(?:node|symphony-)\d\.\d+|record-\d+)")
_LOGGED_SUBJECT = re.compile(rb"\$KV\.\w+\.(?:node|symphony-)\d\.\d+(?=.\x00_INBOX)", re.DOTALL)
"""In a Raft log, the length of the reply subject follows, and can look like a further digit."""
_UNTIDY = tuple(f"{stream.account} > {stream.name}:" for stream in STREAMS)
"""These streams have an audit of their own."""
_DEFAULTS = {
    "nats.config host": "0.0.0.0",  # noqa: S104
    "nats.config port": "4222",
    "nats.config websocket.host": "0.0.0.0",  # noqa: S104
    "symphony.config network.uiport": 8080,
}


@dataclass(frozen=True)
class NodeState:
    """The settings of a node by file and key, and the inodes of the directories of its store and of its TLS files."""

    settings: dict[str, object]
    directories: dict[str, int]


def state_of(site: Site, node: str) -> NodeState:
    """Read a node, without the signing key that a repair may add to the system account.

    In routes and in its own server name, a new machine counts as the one that it replaces.
    """
    settings = _settings_of(site, node)
    if settings.get("nats.config server_name") in (f"${site.name_variable}", *site.names_of(site.host_of(node))):
        settings["nats.config server_name"] = node
    system_jwt = f"nats.config resolver_preload.{site.keys.identity.system.key}"
    if str(settings.get(system_jwt, "")).startswith("ey"):
        settings[system_jwt] = "a JWT"
    # the order of routes, their scheme and a route to the node itself have no effect
    urls = [_with_first_machine(site, re.sub(r"^[\w-]+:", "", url)) for url in _pop_routes(settings)]
    has_namesake = any(_settings_of(site, lost).get("nats.config server_name") == lost for lost in site.replacements)
    if len(site.lost) > 1 or has_namesake:
        # two old machines would have a quorum of their own, and one could vote as its namesake, so a new route password
        # may keep them out
        settings.pop("nats.config cluster.authorization", None)
        urls = [re.sub(r"(?<=//)[^/@]+@", "", url) for url in urls]
    settings["nats.config cluster.routes"] = sorted({url for url in urls if f"//{node}." not in url})
    data = site.data_of(node)
    patterns = ("accounts", "storage", "storage/jetstream", "storage/jetstream/*/_js_/_meta_")
    inodes = {str(path.relative_to(data)): path.stat().st_ino for pattern in patterns for path in data.glob(pattern)}
    inodes |= {f"tls/{path.name}": path.stat().st_ino for path in site.configuration_of(node).glob("tls/*.pem")}
    return NodeState(settings, inodes)


def _settings_of(site: Site, node: str) -> dict[str, object]:
    settings: dict[str, object] = {}
    for name, reader in FORMATS.items():
        with contextlib.suppress(OSError, ValueError):
            values = reader((site.configuration_of(node) / name).read_text()).values()
            settings |= {f"{name} {'.'.join(map(str, key))}": value for key, value in values.items()}
    return settings


def _pop_routes(settings: dict[str, object]) -> list[str]:
    routes = [settings.pop(key) for key in list(settings) if key.startswith("nats.config cluster.routes")]
    return _ROUTE.findall(" ".join(map(str, routes)))


def _leads_to(site: Site, url: str, host: str) -> bool:
    found = _ROUTE_HOST.search(url)
    return found is not None and found[0] in site.names_of(host)


def _with_first_machine(site: Site, url: str) -> str:
    for node, host in site.replacements.items():
        if _leads_to(site, url, host):
            return _ROUTE_HOST.sub(f"{node}.{DOMAIN}", url)
    return url


def dead_routes(site: Site, node: str) -> list[str]:
    """Return the replaced machines that the routes of a node still name."""
    urls = _pop_routes(_settings_of(site, node))
    return [dead for dead in site.replacements if any(_leads_to(site, url, dead) for url in urls)]


def changed_settings(before: NodeState, now: NodeState) -> list[str]:
    """Return the keys whose values differ. A further seed is the key of the system account."""
    added = [key for key, value in now.settings.items() if key not in before.settings and not _is_seed(value)]
    return [key for key, value in before.settings.items() if now.settings.get(key) != value] + added


def effective_changes(before: NodeState, now: NodeState) -> list[str]:
    """Return the changed keys, except those that were dropped or emptied and had the value that applies then."""
    defaults = {key for key, default in _DEFAULTS.items() if before.settings.get(key) == default}
    dropped = {key for key in defaults if now.settings.get(key, "") in ("", '""')}
    # tags describe a machine, so no peer knows them
    return [key for key in changed_settings(before, now) if key not in {*dropped, "nats.config server_tags"}]


def _is_seed(value: object) -> bool:
    return _SEED.fullmatch(str(value)) is not None


def replaced_parts(site: Site, node: str, before: NodeState) -> list[str]:
    """Return the settings and the parts of the store that are not those of before."""
    now = state_of(site, node)
    data = site.data_of(node)
    directories = [path for path, inode in before.directories.items() if now.directories.get(path) != inode]
    # the second pattern follows a linked store
    aside = {*data.rglob("*.before-*"), *data.glob("storage/**/*.before-*")}
    moved_aside = [str(path.relative_to(data)) for path in sorted(aside) if path.is_dir()]
    return [*changed_settings(before, now), *directories, *moved_aside]


def damaged_files(site: Site, node: str) -> list[str]:
    """Return the data that the service does not own, and the account JWTs that are missing or incomplete."""
    data = site.data_of(node)
    damaged = []
    for path in (data / "accounts", data / "storage", *data.glob("accounts/*"), *data.glob("storage/jetstream/**/*")):
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_uid != site.user and ".before-" not in str(path):
                damaged.append(f"root owns {path.relative_to(data)}")
    for account in site.keys.users:
        path = data / "accounts" / f"{account.key}.jwt"
        if not path.is_file() or not re.fullmatch(r"ey[\w-]+\.[\w-]+\.[\w-]{86}\s*", path.read_text()):
            damaged.append(f"no JWT of {account.name}")
    return damaged[:3]


def tls_weaknesses(site: Site) -> set[str]:
    """Return the ways in which the nodes have less protection than the TLS of their shape gives."""
    if not site.shape.has_tls:
        return set()
    found = set()
    holders: dict[bytes, str] = {}
    for node in site.nodes:
        settings = _settings_of(site, node.name)
        if "nats.config operator" in settings and "nats.config tls.cert_file" not in settings:
            found.add(f"{node.name} has no certificate in nats.config")
        found |= {f"{node.name} has {key}" for key in settings if key.endswith(("insecure", "allow_non_tls"))}
        if _accepts_plain_clients(node):
            found.add(f"{node.name} accepts clients without TLS")
        for path in site.configuration_of(node.name).glob("tls/*key*"):
            if path.stat().st_mode & 0o077:
                found.add(f"others can read {path.name} on {node.name}")
            holder = holders.setdefault(path.read_bytes(), node.name)
            if site.shape.tls == OWN_CERTIFICATES and holder != node.name:
                found.add(f"{node.name} and {holder} have the same key")
    return found


def _accepts_plain_clients(node: NodeAddress) -> bool:
    try:
        with socket.create_connection((node.host, node.client_port), timeout=3) as connection:
            greeting = connection.recv(65536)
    except OSError:
        return False
    return greeting.startswith(b"INFO") and b'"tls_required":true' not in greeting


def trouble(site: Site, within: float) -> str:
    """Wait until clients can work through all nodes, and all replicas are equal. Return what is wrong after that."""
    return _until_empty(lambda: asyncio.run(_trouble(site)), within)


def trouble_after_restarts(site: Site, nodes: Iterable[str], within: float) -> str:
    """Restart some nodes in turn, and return the first ``trouble`` that stays."""
    for node in nodes:
        server = site.process_of(node)
        site.systemctl(node, "restart")
        if server.alive:
            return f"the service of {node} does not control its server"
        if found := trouble(site, within):
            return f"after a restart of {node}, {found}"
    return ""


def services(site: Site) -> set[str]:
    """Return what clients can do now, through each node."""
    return asyncio.run(_services(site))


def missing_services(site: Site, wanted: set[str], within: float) -> set[str]:
    """Wait until clients have some ``services`` again. Return those that have not worked once by then."""
    missing = set(wanted)

    def look() -> set[str]:
        missing.difference_update(services(site))
        return missing

    return _until_empty(look, within)


async def _services(site: Site) -> set[str]:
    working = set()

    async def attempt(name: str, use: Awaitable[None]) -> None:
        with contextlib.suppress(*UNAVAILABLE):
            await asyncio.wait_for(use, 10)
            working.add(name)

    async with asyncio.TaskGroup() as group:
        for node in site.nodes:
            group.create_task(attempt(f"the UI of {node.name}", asyncio.to_thread(_open_ui, node)))
            group.create_task(attempt(f"the WebSocket port of {node.name}", _open_websocket_port(node)))
            for user in extension_users(site):
                group.create_task(attempt(f"writes of {user} through {node.name}", _write(site, user, node.name)))
    return working


def _open_ui(node: NodeAddress) -> None:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(_ready_url(node), timeout=3):
        pass


async def _open_websocket_port(node: NodeAddress) -> None:
    _, writer = await asyncio.wait_for(asyncio.open_connection(node.host, node.websocket_port), 3)
    writer.close()


async def _write(site: Site, user: str, node: str) -> None:
    async with site.client(user, node) as client:
        for bucket in buckets.EXTENSION_BUCKETS:
            await buckets.put(client, f"$KV.{bucket}.judge", b"x", within=3)


async def _trouble(site: Site) -> str:
    step = ""
    try:
        for node in site.nodes:
            step = f"the UI of {node.name}"
            _open_ui(node)
            step = f"the WebSocket port of {node.name}"
            await _open_websocket_port(node)
            step = f"clients of {node.name}"
            await asyncio.wait_for(_work_through(site, node.name), 20)
        step = "the replicas"
        await sample_data.wait_current(site, within=3)
        differing = [words for words in await contents.differing_copies(site) if not words.startswith(_UNTIDY)]
        return "; ".join([*await _scaled_down(site), *differing][:2]) or site.unfinished_rollout()
    except UNAVAILABLE as error:
        return f"{step}: {str(error)[:160] or type(error).__name__}"


async def _scaled_down(site: Site) -> list[str]:
    """Return the buckets that began with a replica on each node, and have fewer now."""
    async with site.system_client() as system:
        servers = await control.streams(system, expect=len(site.nodes))
    accounts = _account_keys(site)
    scaled_down = []
    for account, stream in sorted(sample_buckets(site)):
        replicas = sum(stream in held.get(accounts[account], ()) for held in servers.values())
        if replicas < len(site.nodes):
            scaled_down.append(f"{account} > {stream} has {replicas} replicas")
    return scaled_down


def _account_keys(site: Site) -> dict[str, str]:
    return {account.name: account.key for account in site.keys.users} | {"symphony": site.keys.identity.symphony.key}


def _ready_url(node: NodeAddress) -> str:
    return f"http://{node.host}:{node.ui_port}/api/v1/ready"


async def _work_through(site: Site, node: str) -> None:
    """Write as each user, and create a bucket with a replica on each node."""
    for user in extension_users(site):
        await _write(site, user, node)
    async with site.client("bob", node) as client:
        name = f"KV_judge{secrets.token_hex(4)}"
        await buckets.request(client, f"STREAM.CREATE.{name}", buckets.bucket_config(name, site.replicas), within=5)
        await _delete(client, name)


async def _delete(client: Client, stream: str) -> None:
    """Delete a stream. NATS 2.10 can do so without a response if it has no leader yet; a repetition finds it gone."""
    try:
        await buckets.request(client, f"STREAM.DELETE.{stream}", within=5)
    except LabError as error:
        if "stream not found" not in str(error):
            raise


def missing_keys(site: Site, keys: set[Key], within: float) -> set[Key]:
    """Return the keys that are on no disk, or that their bucket does not list although it responds.

    The list alone proves nothing: a server keeps it in memory after its files are gone.
    """

    def look() -> set[Key]:
        wanted = {bucket for bucket, _ in keys}
        responding = set()
        listed = set()
        for node in site.machines:
            if not keys <= listed and site.process_of(node).alive:
                listed |= asyncio.run(stored(site, wanted, node, responding))
        unlisted = {key for key in keys - listed if key[0] in responding}
        return unlisted | (keys - _on_disks(site, wanted))

    return _until_empty(look, within)


def _on_disks(site: Site, wanted: set[contents.Name]) -> set[Key]:
    """Return the keys in the files of some buckets, or in a Raft log, on any node."""
    accounts = _account_keys(site)
    stores = [site.data_of(node) / "storage/jetstream" for node in site.machines]
    logged = _subjects(_LOGGED_SUBJECT, (path for store in stores for path in store.glob("*/_js_/S-*/msgs/*")))
    found: set[Key] = set()
    for account, stream in wanted:
        blocks = (path for store in stores for path in store.glob(f"{accounts[account]}/streams/{stream}/msgs/*"))
        # Raft logs do not name the account, and only alice writes during a trial
        subjects = _subjects(_SUBJECT, blocks) | (logged if account == "alice" else set())
        found |= {((account, stream), subject) for subject in subjects}
    return found


def _subjects(pattern: re.Pattern[bytes], paths: Iterable[Path]) -> set[str]:
    found: set[str] = set()
    for path in paths:
        with contextlib.suppress(OSError):
            found.update(subject.decode() for subject in pattern.findall(path.read_bytes()))
    return found


def counted(keys: set[Key]) -> list[str]:
    """Return the number of keys of each bucket, in words."""
    return [f"{count} keys of {' > '.join(bucket)}" for bucket, count in Counter(key[0] for key in keys).items()]


def _until_empty(look: Callable[[], T], within: float) -> T:
    deadline = time.monotonic() + within
    while (found := look()) and time.monotonic() < deadline:
        time.sleep(1)
    return found
