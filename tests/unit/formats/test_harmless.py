"""A value is shown where its key is known and it looks like what that takes; everything else is masked."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any

import pytest

from symphony_doctor.formats import symphony_config
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.config.known_values import OPTIONS
from symphony_doctor.formats.nats.config.option_kinds import BLOCKS, RESOLVER, TOP
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.formats.secrets.harmless import Rule, SettingGroup, Shape, is_key_name, is_variable_name, shown
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.identity import Flaw

SEED = nkey.create_seed(nkey.NkeyKind.ACCOUNT)
KEY = nkey.public_of_seed(SEED)


def nats(text: str) -> dict[str, Setting]:
    """Return the settings of a nats.config by their keys."""
    secrets = Secrets(os.urandom(32))

    def show(path: tuple[str, ...], value: str, rule: Rule) -> tuple[str, bool]:
        return shown(rule, value, secrets.fingerprint, names=path)

    def no_token(_: str) -> Flaw:
        return Flaw("unreadable", "not needed")

    tree = nats_config.parse(text.encode(), "nats.config", read_include=lambda _: b"", environment={})
    return {each.key: each for each in nats_settings(tree, "nats.config", no_token, no_token, show).settings}


SECRET = frozenset(
    {
        # the default login for clients without credentials
        "default_sentinel",
        # free text, which can contain secrets
        "server_metadata", "websocket.headers", "ws.headers",
        "authorization.user", "authorization.username", "authorization.pass", "authorization.password",
        "authorization.token", "authorization.users",
        "jetstream.key", "jetstream.ek", "jetstream.encryption_key",
        "jetstream.prev_key", "jetstream.prev_ek", "jetstream.prev_encryption_key",
    }
)  # fmt: skip
"""Options that are masked whatever their value is."""


def test_every_option_of_the_server_is_harmless_or_secret() -> None:
    undecided = {key for key in TOP if OPTIONS.inside(key) is None} - SECRET
    blocks: dict[str, Mapping[str, Any]] = {**BLOCKS, "resolver": RESOLVER}
    for name, options in blocks.items():
        block = OPTIONS.inside(name)
        assert isinstance(block, SettingGroup)
        undecided |= {f"{name}.{key}" for key in options if block.inside(key) is None} - SECRET
    assert undecided == set()


@pytest.mark.parametrize(
    "text",
    [
        "port: 4222", "server_name: node1", "Max_Payload: 8MB", "max_payload: 1048576", 'ping_interval: "2m"',
        "debug: true", "http: 127.0.0.1:8222", "monitor_port: 8222", 'log_file: "/var/log/nats.log"',
        "cluster { name: symphony-cluster }", "cluster { routes: [ nats-route://node2.example.com:6223 ] }",
        "jetstream { max_mem: 256MB, max_file: 1GB, cipher: chacha, unique_tag: az }", "jetstream: enabled",
        'tls { min_version: "1.2", cipher_suites: [ "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384" ] }',
        "websocket { no_tls: true, port: 9222, jwt_cookie: session }", "ws { same_origin: yes }",
        'resolver { type: full, dir: "accounts", interval: "2m", timeout: "1.9s" }', "resolver: MEMORY",
        'resolver: URL("https://symphony.example.com/jwt/v1/accounts/")',
        "system_account: KEY", 'server_tags: [ "region:eu", "az:1" ]', "lame_duck_duration: 30s",
        "accounts { ORDERS { jetstream: enabled, limits { max_conn: 100 } } }",
        'authorization { timeout: 2, default_permissions { publish: ["orders.>"] } }',
        "mqtt { port: 1883, ack_wait: 30s }",
        "gateway { name: east, gateways: [ { name: west, url: nats://w:7222 } ] }",
        'leafnodes { remotes: [ { url: "nats-leaf://hub:7422", credentials: "/etc/nats/leaf.creds" } ] }',
        "mappings { orders.new: orders.v2.new }",
    ],
)  # fmt: skip
def test_what_an_operator_needs_stays_readable(text: str) -> None:
    settings = nats(text.replace("KEY", KEY))
    assert settings
    assert [each.key for each in settings.values() if each.secret or "secret:" in each.key] == []


SECRETS = [
    "jetstream { key: @ }", "jetstream { ek: @ }", "JetStream { Encryption_Key: @ }", "jetstream { prev_key: @ }",
    "jetstream { prev_encryption_key: @ }", "jetstream { tpm { encryption_password: @, srk_password: @ } }",
    "authorization { password: @ }", "authorization { PASS: @ }", "authorization { token: @ }",
    "authorization { pin: @ }",
    "authorization { users: [ { user: alice, password: @ } ] }", "authorization { users { alice: @ } }",
    "authorization { users { @: alice } }", "authorization { users: [ [ alice, @ ] ] }", "authorization: @",
    "accounts { A { users: [ { user: a, pass: @ } ] } }", "accounts { A { users { a: @ } } }", "accounts { A: @ }",
    "accounts { A { nkey: @ } }", "leafnodes { remotes: [ { seed: @ } ] }", "leaf { authorization { password: @ } }",
    "leafnodes { remotes: [ { proxy { password: @ } } ] }", "gateway { authorization { password: @ } }",
    "mqtt { authorization { token: @ } }", "websocket { authorization { password: @ } }",
    "websocket { headers { X-Api-Key: @ } }", "cluster { authorization { password: @ } }",
    "server_metadata { pepper: @ }",
    "default_sentinel: @", "unbekannt: @", "passwort: @", "port: { x: @ }",
    "resolver { password: @ }", "vault { a { b { c: [ 1, { d: @ } ] } } }",
]  # fmt: skip
VALUES = [
    "hunter2",
    "letmein",
    '"correct horse battery"',
    "4815162342",
    '"4815"',
    "true",
    "3.14159",
    "2026-01-01T00:00:00Z",
]


@pytest.mark.parametrize("text", SECRETS)
@pytest.mark.parametrize("value", VALUES)
def test_what_is_not_known_to_be_harmless_is_masked(text: str, value: str) -> None:
    if "@:" in text and (value == "true" or ":" in value):
        value = "hunter2"  # the others are no keys
    settings = nats(text.replace("@", value))
    plain = value.strip('"')
    assert settings
    for each in settings.values():
        # a fingerprint has any digits
        key, shown = (re.sub(r"secret:[0-9a-f]{8}", "", text) for text in (each.key, each.shown))
        assert plain not in shown
        if not plain.isalpha():
            assert plain not in key
    assert any(each.secret for each in settings.values())


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("cluster { routes: [ nats-route://ruser:r0utepw@node2:6222 ] }", "r0utepw"),
        ("cluster { routes: [ nats-route://ruser:r0utepw@node2:6222 ] }", "ruser"),
        ("cluster { routes: [ nats-route://t0kenalone@node2:6222 ] }", "t0kenalone"),
        ('resolver: URL("https://u:pw4711@h/jwt/v1/accounts/")', "pw4711"),
        ('resolver: URL("https://h/jwt/v1/accounts/?sig=abc4711")', "abc4711"),
        ("port: hunter2", "hunter2"),
        ("debug: hunter2", "hunter2"),
        ("jetstream: hunter2", "hunter2"),
        ("jetstream { max_mem: hunter2 }", "hunter2"),
        ("server_name: SEED", "SEED"),
        ("server_name: x-SEED", "SEED"),
        ("cluster { name: kZ8w3nQ1vX5tR7yB2mD4fG6hJ9lP0sAc }", "kZ8w3nQ1vX5tR7yB2mD4fG6hJ9lP0sAc"),
        ('log_file: "-----BEGIN PRIVATE KEY-----\\nabcd\\n-----END PRIVATE KEY-----"', "abcd"),
    ],
)
def test_a_harmless_key_with_a_value_that_is_not_is_masked(text: str, secret: str) -> None:
    (setting,) = nats(text.replace("SEED", SEED)).values()
    assert secret.replace("SEED", SEED) not in setting.shown
    assert setting.secret


def test_a_route_without_its_login_stays_readable() -> None:
    (setting,) = nats("cluster { routes: [ nats-route://ruser:r0utepw@node2:6222 ] }").values()
    assert setting.shown.startswith("nats-route://secret:")
    assert setting.shown.endswith("@node2:6222")


UNKNOWN: dict[str, Any] = {
    "pepper": "@", "passwort": "@", "contraseña": "@", "mot_de_passe": "@", "пароль": "@", "密码": "@", "hasło": "@",
    "bind_pw": "@", "ldap": {"bind_pw": "@", "bindpw": "@"}, "pin": "@", "x": "@", "key": "@", "api": {"key": "@"},
    "users": {"alice": "@"}, "passwords": {"host": "@", "port": "@", "server": "@"}, "list": ["@", ["@", {"a": "@"}]],
    "geheim": {"name": "@", "enabled": "@", "port": "@"}, "smtp": {"user": "@", "auth": "@"}, "secret_number": "@",
    "storage": {"salt": "@"}, "extra": {"cluster": {"name": "@"}}, "network": {"knock": "@"}, "oidc": {"hint": "@"},
}  # fmt: skip


def planted(value: Any, secret: Any) -> Any:
    if isinstance(value, dict):
        return {key: planted(part, secret) for key, part in value.items()}
    return [planted(part, secret) for part in value] if isinstance(value, list) else secret


@pytest.mark.parametrize(
    "secret", ["hunter2", "letmein", "correct horse", 4815162342, 3.14159, True, "/9xKq2ZpL0aB3c=="]
)
def test_in_symphony_config_values_of_unknown_keys_are_masked(secret: object) -> None:
    text = json.dumps(planted(UNKNOWN, secret))
    config = symphony_config.parse(text.encode(), "symphony.config", Secrets(os.urandom(32)).fingerprint)
    assert [each.path for each in config.settings if not each.secret] == []
    assert str(secret) not in str([each.display for each in config.settings])


@pytest.mark.parametrize("key", ["Tr0ub4dor&3", "hunter2", "4815", "correct horse", "p@ssword", "a=b", "x" * 65])
def test_a_password_as_a_key_is_masked(key: str) -> None:
    assert not is_key_name(key)
    for value in ({"users": {key: "alice"}}, {"a": {"b": {key: 1}}}, {key: {"name": "x"}}):
        config = symphony_config.parse(json.dumps(value).encode(), "f", Secrets(os.urandom(32)).fingerprint)
        assert key not in str([each.path for each in config.settings])


@pytest.mark.parametrize(
    "key", ["uiport", "tls_skip_verify", "apiKey", "x-api-key", "größe", "s3", "oauth2_client", "node1"]
)
def test_names_of_settings_are_readable(key: str) -> None:
    assert is_key_name(key)


def test_variables_are_told_from_passwords_with_a_dollar_sign() -> None:
    assert all(map(is_variable_name, ("PORT", "NATS_PASSWORD", "NODE_1")))
    assert not any(map(is_variable_name, ("ecret", "up3rS3cret", "HUNTER2", "x_y", "")))


def test_what_may_be_harmless_is_not_searched_for() -> None:
    """A host under an unknown key stands in every report as well: it must not be taken for a leak there."""
    secrets = Secrets(os.urandom(32))
    values = {
        "a": "node1.example.com",
        "b": True,
        "c": 3,
        "d": "/opt/symphony/storage",
        "e": "symphony-7f9c6b5d4-x2x7k",
    }
    config = symphony_config.parse(json.dumps(values).encode(), "f", secrets.fingerprint)
    assert all(each.secret for each in config.settings)
    assert secrets.leaks("\n".join(f"password: {value} {value}" for value in values.values())) == ()
    assert "not known to be harmless" in secrets.kind_of(config.settings[0].display)


def test_a_number_and_its_text_are_not_the_same() -> None:
    secrets = Secrets(os.urandom(32))
    one, two, three = (
        symphony_config.parse(text, "f", secrets.fingerprint).settings[0].display
        for text in (b'{"x": 1}', b'{"x": "1"}', b'{"x": 1}')
    )
    assert one == three != two


@pytest.mark.extended
def test_ten_thousand_settings_are_classified() -> None:
    values = {f"group{one}": {f"key{two}": f"value {one} of {two}" for two in range(100)} for one in range(50)}
    values |= {"naming": {f"k{at}": "x" * 300 for at in range(5000)}}
    secrets = Secrets(os.urandom(32))
    config = symphony_config.parse(json.dumps(values).encode(), "f", secrets.fingerprint)
    assert len(config.settings) == 10_000


def test_no_shape_takes_a_seed() -> None:
    for shape in Shape:
        text, secret = shown(shape, SEED, Secrets(os.urandom(32)).fingerprint)
        assert SEED not in text
        assert secret
