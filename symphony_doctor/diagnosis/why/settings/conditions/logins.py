"""Conditions and evidence for the settings of logins and connections."""

from __future__ import annotations

import ipaddress
from collections import Counter
from contextlib import suppress
from datetime import datetime
from zoneinfo import ZoneInfo, available_timezones

from symphony_doctor.diagnosis.why.responses import answered, clients_in
from symphony_doctor.diagnosis.why.settings.conditions.values import is_future
from symphony_doctor.diagnosis.why.settings.model import RequestSetting, format_setting_value
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.words import first_few


def is_early(setting: RequestSetting) -> bool:
    """Tell whether a JWT is not valid yet, or was not yet valid when a server last refused the user."""
    peer = setting.owner.peer
    was_early = peer and peer.is_refused and peer.start and peer.start.timestamp() < setting.number
    return bool(was_early) or is_future(setting)


def excludes_plain_clients(setting: RequestSetting) -> bool:
    """Tell whether a user's connection types lack STANDARD, or admitted the doctor but refused the client."""
    peer = setting.owner.peer
    is_refused = peer is not None and peer.is_refused and setting.context.live.user is not None
    has_logged_in = setting.context.live.has_logged_in
    return "STANDARD" not in str(setting.value).upper() or (is_refused and has_logged_in)


def has_not_logged_in(setting: RequestSetting) -> bool:
    """Tell whether the doctor has not logged in to the account on any node."""
    return not setting.context.live.has_logged_in


def has_responses(setting: RequestSetting) -> bool:
    """Tell whether a user may reply to requests regardless of its other permissions."""
    return setting.owner.get("resp") is not None


def excludes_address(setting: RequestSetting) -> bool:
    """Tell whether a user's source networks may exclude it: none is known to contain its latest address."""
    peer = setting.owner.peer
    networks = setting.value.split(",") if isinstance(setting.value, str) else setting.value
    with suppress(ValueError, TypeError):
        address = ipaddress.ip_address(peer.ip if peer else "")
        return not any(address in ipaddress.ip_network(network.strip(), strict=False) for network in networks)
    return True


def address_of_client(setting: RequestSetting) -> str:
    """Describe the address from which the user has last connected."""
    peer = setting.owner.peer
    return f"The server saw its client at {peer.ip}." if peer and peer.ip else ""


def excludes_now(setting: RequestSetting) -> bool:
    """Tell whether a user's times of day may exclude it: none is known to contain the present moment."""
    with suppress(KeyError, TypeError, ValueError, OSError):
        zone = ZoneInfo(setting.owner.get("times_location"))
        now = datetime.fromtimestamp(setting.context.cluster.observed_at, zone).strftime("%H:%M:%S")
        return not any(span["start"] <= now < span["end"] for span in setting.value)
    return True


def is_unknown_zone(setting: RequestSetting) -> bool:
    """Tell whether this machine has a database of time zones, and that lacks the named zone."""
    if setting.value in ("", "UTC", "Local"):
        return False
    zones = available_timezones()
    return bool(zones) and str(setting.value) not in zones


def zone_of_times(setting: RequestSetting) -> str:
    """Describe the time zone of a user's times of day."""
    zone = setting.owner.get("times_location")
    return (
        f"They are in times_location = {format_setting_value(zone)}." if zone else "They are in the server's time zone."
    )


def is_forbidden_bearer(setting: RequestSetting) -> bool:
    """Tell whether a user is a bearer token in an account that forbids these."""
    limits = setting.context.live.claims.get(setting.owner.account, {}).get("limits") or {}
    return bool(setting.value and limits.get("disallow_bearer"))


def connection_count(setting: RequestSetting) -> int | None:
    """Return the client connections of an account."""
    live = setting.context.live
    is_counted = answered(live.accounts.get(setting.owner.account, {}))
    return live.connection_count(setting.owner.account) if is_counted else None


def has_no_connection_left(setting: RequestSetting) -> bool:
    """Tell whether an account has as many connections as it may."""
    return (connection_count(setting) or 0) >= setting.number


def busiest_clients(setting: RequestSetting) -> str:
    """Name the clients with the most connections."""
    counts = Counter(peer.label for _, peer in clients_in(setting.context.live.clients))
    return " ".join(f"{count} of {label}." for label, count in counts.most_common(3))


def most_subscriptions(setting: RequestSetting) -> str:
    """Name a client that has as many subscriptions as a limit allows."""
    peers = [peer for _, peer in clients_in(setting.context.live.clients) if peer.subscriptions >= setting.number > 1]
    if not peers:
        return ""
    peer = max(peers, key=lambda peer: peer.subscriptions)
    return f"The client {peer.label} has {peer.subscriptions:,}."


def server_connections(setting: RequestSetting) -> int | None:
    """Return the client connections of a server."""
    server = node_of(setting.context.cluster, setting.owner.node).server
    return server.value.connections if isinstance(server, Seen) else None


def client_address(setting: RequestSetting) -> str:
    """Name the addresses of the client ports that have the same value."""
    nodes = setting.context.cluster.nodes
    alike = [node for node in nodes if isinstance(node.greeting, Seen)]
    urls = [node.client_url for node in alike if node.greeting.get().tls_required == setting.value]
    return f"The client ports: {first_few(filter(None, urls), 3)}."
