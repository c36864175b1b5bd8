"""Values of Symphony that are found by their shape."""

from __future__ import annotations

import base64
import json

import pytest

from symphony_doctor.formats.symphony_info import MAX_ADDRESSES, host_names, nats_addresses, version


def body(document: object) -> bytes:
    return json.dumps(document).encode()


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({"version": "1.4.9"}, "1.4.9"),
        ({"Version": "v1.5.0-rc.1"}, "1.5.0-rc.1"),
        ({"symphony_version": "1.4"}, "1.4"),
        ({"data": {"appVersion": "1.4.9"}}, "1.4.9"),
        ({"build": {"version": "1.4.9"}, "components": {"nats": {"version": "2.11.1"}}}, "1.4.9"),
        ({"nats": {"version": "2.11.1"}, "go_version": "1.25.0", "apiVersion": "1.0"}, ""),
        ({"version": "1.4.9", "release": "2.0.0"}, ""),
        ({"version": "dev"}, ""),
        ({"version": "10.0.0.1"}, ""),
        ({"version": 1}, ""),
        (["1.4.9"], ""),
    ],
)
def test_version(document: object, expected: str) -> None:
    assert version(body(document)) == expected


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({"x": "nats://A.example.com:4223"}, [("a.example.com", 4223)]),
        ({"x": {"y": "tls://a"}}, [("a", 4222)]),
        ({"natsAddress": "a:4222"}, [("a", 4222)]),
        ({"natsServer": "a:4222"}, [("a", 4222)]),
        ({"nats": {"urls": ["nats://a:1, nats://[::1]:2", "nats://a:1"]}}, [("a", 1), ("::1", 2)]),
        ({"x": "nats://user:password@a:1"}, [("a", 1)]),
        ({"nats": "wss://a:9222"}, []),
        ({"nats_ws": "a:9222", "nats": {"routes": ["nats://a:6222"]}}, []),
        ({"nats": "connected", "oidc": {"issuer": "login.example.com:8443/realms/a"}}, []),
        ({"nats": ["nats://a:0", "nats://a:99999", "nats://[", "nats://a b:1", "nats://\x1b:1"]}, []),
    ],
)
def test_nats_addresses(document: object, expected: list[tuple[str, int]]) -> None:
    assert list(nats_addresses(body(document))) == expected


def test_a_response_cannot_name_many_addresses() -> None:
    assert len(nats_addresses(body([f"nats://a:{port}" for port in range(1, 1000)]))) == MAX_ADDRESSES


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({"name": "symphony.example.com"}, ["symphony.example.com"]),
        ({"name": "10.0.0.9:8443"}, ["10.0.0.9"]),
        ({"name": "Symphony", "nats": {"info_url": "https://intranet/x"}}, ["intranet"]),
        ({"nats": {"tags": ["hostname:sym", "team:data"]}}, ["sym"]),
        ({"name": "a.example.de", "nats": {"description": "nats://a.example.de:4222"}}, ["a.example.de"]),
        ({"name": "Symphony", "nats": {"description": "See example.com", "type": "account"}}, []),
        ({"name": "symphony.system"}, []),
        ({"name": "admin@example.com"}, []),
        ({"nats": {"info_url": "https://docs.cirata.com/symphony"}}, []),
        ({"nats": {"exports": [{"subject": "services.cluster.info"}]}}, []),
    ],
)
def test_host_names(claims: object, expected: list[str]) -> None:
    assert list(host_names(f"eyJ.{base64.urlsafe_b64encode(body(claims)).decode().rstrip('=')}.x")) == expected


@pytest.mark.parametrize("text", ["", "<html>", "[" * 100_000, "a.b.c", "a.é.c"], ids=range(5))
def test_other_input_has_no_values(text: str) -> None:
    assert (version(text.encode()), nats_addresses(text.encode()), host_names(text)) == ("", (), ())
