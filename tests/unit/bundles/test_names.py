"""With --anonymize no name of a person, a company, a host or a place is left, in any field and any spelling."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from itertools import count
from pathlib import Path

import pytest

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.config.option_kinds import BLOCKS, RESOLVER, TOP
from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.raft import peer_id
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.bundles.manifest import to_json
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.sources.observation import Snapshot
from symphony_doctor.testing import NOW, OPERATOR, SYMPHONY, healthy, installed_checks, replace, token
from symphony_doctor.workflows.gather import cluster_of
from tests.support.secret_scan import scan
from tests.unit.bundles.people import NAMES
from tests.unit.bundles.planting import planted

KEY = bytes(range(32))

EXEMPT = {
    "Setting.path": "keys of a configuration, which are never renamed",
    "Override.option": "one of the server's known options",
    "Server.jetstream_limits": "the names of four fields that the doctor reads",
    "Override.key": "the setting that this option replaces",
    "SymphonyConfig.fingerprints": "made by the doctor of the bundle's key",
    "NatsConfig.fingerprints": "made by the doctor of the bundle's key",
}
"""Fields that keep their texts, and why."""

SPELLINGS = (
    "{}",
    "{}.prod.example.com",
    "*.{}.example.com",
    "/srv/{}/symphony/nats.config:12:3",
    "nats://{}:4222",
    "orders.{}.created",
    "CN={},O=x,L=y",
    "{}+news@example.com",
    "mailto:{}@example.com",
    "CORP\\{}",
    "{}-orders-2026",
    "KV_{}",
    "$KV.{}.>",
    "{}_1",
    "HOST_{}_PORT",
    "ssh://{}@10.0.0.7/opt",
)
"""How names stand in names."""

SENTENCES = (
    "user {} has left",
    "Cannot read /home/{}/x: permission denied",
    "stream '{}' refused",
    "{} refused the connection",
    "server={} level=info",
    "{}: not found",
    'tls: certificate is valid for {}.example.com, not "{}"',
    "leader {}:4222 (timeout)",
    "JetStream cluster new stream leader for 'SYS > {}'",
    '{{"user":"{}","msg":"{} is late"}}',
    "Client connection closed: {}",
)
"""How names stand in sentences."""


def names_left(names: Iterable[str], text: str) -> list[str]:
    """Return the names that a text has, as words or as parts of joined words."""
    lower = text.lower()
    words = set(re.findall(r"[^\W\d_]+", lower))
    return [each for each in names if each.lower() in (words if each.isalpha() else lower)]


def without_escapes(document: bytes) -> str:
    return json.dumps(json.loads(document), ensure_ascii=False)


@pytest.mark.quick_cases(6)
@pytest.mark.parametrize("choice", [0, 1], ids=["seen", "missing"])
@pytest.mark.parametrize("spelling", SPELLINGS)
def test_no_field_of_the_evidence_keeps_a_name(spelling: str, choice: int) -> None:
    """Every field that there is, and every one that will be: the types are walked."""
    number = count(7 * SPELLINGS.index(spelling) + choice)
    used: set[str] = set()

    def plant(field: str) -> str:
        if field in EXEMPT:
            return "port"
        at = next(number)
        name = NAMES[at % len(NAMES)]
        used.add(name)
        form = SENTENCES[at % len(SENTENCES)] if field in SENTENCE_FIELDS else spelling
        written = (name, name.upper(), name.lower())[at % 3]
        return form.format(written, written)

    evidence = planted(Snapshot, plant, choice)
    shown = without_escapes(to_json(Snapshot, Pseudonyms(KEY, evidence).of(evidence)))
    assert len(used) > 30
    assert names_left(used, shown) == []


SENTENCE_FIELDS = frozenset(
    {
        "Missing.detail",
        "Missing.part",
        "LogEvent.text",
        "FatalLine.text",
        "ConfigProblem.message",
        "UpstreamState.error",
        "Health.problems",
        "Flaw.detail",
    }
)


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("sentence", SENTENCES)
def test_no_sentence_keeps_a_name_that_nothing_else_names(sentence: str) -> None:
    names = Pseudonyms(KEY, ())
    assert [each for each in NAMES if names_left([each], names.text(sentence.format(each, each)))] == []


@pytest.mark.parametrize(
    "text",
    [
        "Zürich",
        "Zu\u0308rich",
        "Z%C3%BCrich",
        "Z\\u00fcrich",
        "ZÜRICH",
        "xn--zrich-kva.example.com",
        "/C=CH/L=Zürich/O=Müller & Söhne",
        "WsO8cmljaA==",
        "eyJhbGciOiJub25lIn0.eyJuYW1lIjoiWsO8cmljaCJ9.c2lnbmF0dXJl",
        "5a:c3:bc:72:69:63:68:00:11:22:33:44:55:66:77:88",
    ],
)
def test_other_spellings_of_a_name(text: str) -> None:
    names = Pseudonyms(KEY, ())
    for shown in (names.name(text), names.text(f"The place is {text} here")):
        assert not re.search(r"rich|kva|CH|M.ller|hne|WsO8|eyJu|c3:bc", shown), shown


def test_one_name_is_the_same_everywhere() -> None:
    names = Pseudonyms(KEY, ())
    acme = names.name("acme")
    assert names.name("nats.acme.com") == f"nats.{acme}.com"
    assert names.name("Acme") == acme.capitalize()
    assert names.name("ACME_ORDERS").startswith(f"{acme.upper()}_")
    assert names.name("acme-orders-2026").startswith(f"{acme}-")
    assert names.name("acme-orders-2026").endswith("-2026")
    assert names.name("acmeOrders").startswith(acme)
    assert f" {acme}:" in names.text("cannot reach acme: timeout")
    assert names.name("jane.doe@acme.com").endswith(f"@{acme}.com")
    assert names.name(names.name("acme-orders")) == names.name("acme-orders")


def test_different_names_stay_different() -> None:
    """Streams may differ in capital letters or hyphens alone."""
    names = Pseudonyms(KEY, ())
    written = [
        "orders",
        "Orders",
        "ORDERS",
        "OrDers",
        "oRDers",
        "orders-eu",
        "orders_eu",
        "ordersEu",
        "OrdersEU",
        "orders1",
    ]
    assert len({names.name(each) for each in written}) == len(written)


def test_names_are_the_same_in_every_version() -> None:
    """Bundles of one cluster that different doctors made are compared by them."""
    names = Pseudonyms(KEY, (), "node1.example.com")
    assert names.text("node1.example.com, 192.0.2.7, fd12::1, jane@example.org") == (
        "e9g1p4i9s1.y8f2e4d5z.com, 10.189.90.168, fdd9:d870:2e6a:21ac:82ae:2731:1542:4a0f, h4m9e3o6z@y8f2e4d5z.org"
    )


def test_a_host_can_be_told_from_its_neighbours() -> None:
    names = Pseudonyms(KEY, ())
    first = names.name("nats-1.prod.acme.com")
    second = names.name("nats-2.prod.acme.com")
    assert "nats" not in first
    assert first.replace("-1.", "-2.") == second


@pytest.mark.parametrize(
    "name",
    [
        *SYSTEM_BUCKETS,
        "$KV.symphony_roles.>",
        "$SYS.REQ.SERVER.PING.VARZ",
        "$JS.API.STREAM.INFO.*",
        "$JS.API.CONSUMER.MSG.NEXT.*.>",
        "/opt/symphony/nats.config:12:3",
        "/var/lib/docker/volumes",
        "symphony-cluster",
        "nats-route://127.0.0.1:6222",
        "localhost",
        "0.0.0.0:4222",
        "[::1]:6222",
        "255.255.255.0",
        "secret:0a0b0c0d",
        "S-R3F-AS2ExcWr",
        "2026-12-17T18:05:28.210599179Z",
        "10GB",
        "1h30m",
        "158µs",
        "2.11.4",
        "SYS",
        "memory",
        "workqueue",
        "JWT of",
    ],
)
def test_what_names_nobody_stays(name: str) -> None:
    assert Pseudonyms(KEY, ()).name(name) == name


@pytest.mark.parametrize(
    "line",
    [
        "[17410] 2026/12/17 18:05:27.585759 [INF] Starting nats-server",
        "[17410] 2026/12/17 18:05:27.585786 [INF]   Version:  2.15.1",
        "[17410] 2026/12/17 18:05:27 [ERR] 127.0.0.1:45948 - cid:13 - TLS handshake error: EOF",
        "[17410] 2026/12/17 18:05:27 [WRN] JetStream has not established contact with a meta leader",
        "[17410] 2026/12/17 18:05:27 [INF] Self is new JetStream cluster metadata leader",
        "[17410] [ERR] Error trying to connect to route (attempt 12): dial tcp 127.0.0.1:6222: connection refused",
        'level=error msg="Failed to create KV bucket" error="context deadline exceeded"',
        "tls: failed to verify certificate: x509: certificate signed by unknown authority",
        'Cannot read /opt/symphony/nats.config:12: expected "}"',
        "network.uiport is not a number",
        "jetstream.max_file: expected a size, such as 10GB",
        "open /var/lib/nats/jetstream: permission denied",
        "no space left on device",
        "the server's clock is 12.5 s behind",
    ],
)
def test_what_an_operator_needs_to_read_stays(line: str) -> None:
    assert Pseudonyms(KEY, ()).text(line) == line


WORDS = ("cluster", "server", "jetstream", "port", "data", "error", "name", "stream", "route", "missing", "is", "not")


def test_people_and_hosts_called_like_words_spoil_no_sentence_and_no_key() -> None:
    people = tuple(replace(token("account", SYMPHONY, OPERATOR), name=word) for word in WORDS)
    names = Pseudonyms(KEY, people, *WORDS)
    sentence = "the jetstream port of the cluster is not open: error, the server name is missing, data refused"
    assert names.text(sentence) == sentence
    for word in WORDS:
        assert names.of(Setting((word, "port"), "1", "x")).path == (word, "port")
        assert json.loads(names.document(json.dumps({word: {word: 1}}))) == {word: {word: 1}}


def test_every_option_of_a_server_stays_a_key() -> None:
    options = {*TOP, *RESOLVER, *(key for block in BLOCKS.values() for key in block)}
    names = Pseudonyms(KEY, (), *options)
    for option in options:
        assert names.of(Setting(("accounts", option), "1", "x")).path == ("accounts", option)
        assert json.loads(names.document(json.dumps({option: 1}))) == {option: 1}


@pytest.mark.parametrize(
    "path",
    [
        ("accounts", "ACME", "jetstream"),
        ("users", "jane", "password"),
        ("tenants", "acme-gmbh", "quota"),
        ("hosts", "nats-1.acme.com", "port"),
        ("quota", "jane@acme.com"),
        ("metadata", "jane"),
    ],
)
def test_a_key_that_is_a_name_has_a_pseudonym(path: tuple[str, ...]) -> None:
    shown = Pseudonyms(KEY, ()).of(Setting(path, "1", "x")).path
    assert [one == other for one, other in zip(path, shown, strict=True)] == [each != path[1] for each in path]
    assert names_left(["acme", "jane"], ".".join(shown)) == []


def test_keys_that_nobody_knows_stay() -> None:
    path = ("frobnicator", "grobWidth", "zorkling_count")
    assert Pseudonyms(KEY, ()).of(Setting(path, "1", "x")).path == path


def test_peers_are_known_by_a_hash_of_their_pseudonym() -> None:
    names = Pseudonyms(KEY, healthy())
    other = names.name("node1")
    assert names.mapping["node1"] == other
    assert names.mapping[peer_id("node1")] == peer_id(other)
    assert names.text(f"peer {peer_id('node1')} is offline") == f"peer {peer_id(other)} is offline"
    assert json.loads(names.document(json.dumps({"peers": {peer_id("node1"): 1}}))) == {"peers": {peer_id(other): 1}}


def test_public_keys_are_other_valid_keys() -> None:
    """Who has a bundle of the company, or credentials that it gave out, would know it by them."""
    key = nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.ACCOUNT))
    names = Pseudonyms(KEY, ())
    shown = names.name(key)
    assert shown != key
    assert nkey.is_public(shown, nkey.NkeyKind.ACCOUNT)
    assert names.text(f"/srv/accounts/{key}.jwt refused") == f"/srv/accounts/{shown}.jwt refused"


def test_the_digest_of_a_certificate_cannot_be_looked_up() -> None:
    names = Pseudonyms(KEY, ())
    digest = "1d07a3598da51454e4c9957641520a8d4aef1e0e1a9e582704271381157321bd"
    shown = names.name(digest)
    assert re.fullmatch(r"[0-9a-f]{64}", shown)
    assert not {shown[at : at + 8] for at in range(57)} & {digest[at : at + 8] for at in range(57)}
    assert names.name(f"JWT of ({digest[:12]})") == f"JWT of ({shown[:12]})"


@pytest.mark.parametrize(
    ("pattern", "host"),
    [
        ("*.acme.com", "nats-1.acme.com"),
        ("*.acme.com", "nats-1.eu.acme.com"),
        ("*.acme.com", "acme.com"),
        ("NATS-1.acme.com", "nats-1.ACME.com"),
        ("nats-1", "nats-1"),
        ("nats-1", "nats-2"),
        ("10.1.2.3", "10.1.2.3"),
        ("10.1.2.3", "10.1.2.4"),
        ("fd12::1", "fd12:0::1"),
    ],
)
def test_a_certificate_is_valid_for_the_same_hosts(pattern: str, host: str) -> None:
    certificate = Certificate("CN=x", "CN=y", (pattern,), None, NOW)
    names = Pseudonyms(KEY, certificate)
    assert names.of(certificate).is_valid_for(names.name(host)) == certificate.is_valid_for(host)


def test_a_name_of_common_words_is_replaced_where_a_certificate_names_it() -> None:
    certificate = Certificate("CN=General Field Systems,O=Home Base", "CN=y", (), None, NOW)
    shown = Pseudonyms(KEY, certificate).text("Client of General Field Systems closed: home base is late")
    assert "Field" not in shown
    assert "home base" not in shown
    assert shown.startswith("Client of ")


@pytest.mark.quick_cases(3)
@pytest.mark.parametrize(
    "piece", ["A.", "A ", "-", "a_", "%41a", "1.1.1.", "ab:", "/a", "\\u0041", "{", '"a" ', "a=b", "Aa", "é-", "A& "]
)
def test_long_texts_take_no_longer_by_the_letter(piece: str) -> None:
    """A pattern that looks back again and again would not end here."""
    text = piece * 10_000
    names = Pseudonyms(KEY, ())
    assert len(names.text(text)) > 0
    assert len(names.name(text)) > 0


@pytest.mark.parametrize("text", ["build 1.2.3.456", "1:2:3:4:5:6:7", "10:20:30"])
def test_numbers_that_are_no_addresses_stay(text: str) -> None:
    assert Pseudonyms(KEY, ()).text(text) == text


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    "bundle", sorted((Path(__file__).parents[3] / "fixtures" / "bundles").iterdir()), ids=lambda path: path.name
)
def test_a_cluster_under_pseudonyms_is_judged_alike(bundle: Path) -> None:
    seen = read_bundle(bundle).snapshot
    names = Pseudonyms(KEY, seen)
    cluster, other = (diagnose(installed_checks(), cluster_of(each)) for each in (seen, names.of(seen)))
    expected = [(each.code, each.severity, {*map(names.name, each.finding.nodes)}) for each in cluster.findings]
    assert [(each.code, each.severity, {*each.finding.nodes}) for each in other.findings] == expected != []
    assert [(each.code, each.status) for each in other.results] == [
        (each.code, each.status) for each in cluster.results
    ]


@pytest.mark.parametrize(
    "text",
    [
        "token: Jane Doe",
        "credentials: jane.creds",
        "acme_secret:0a0b0c0d_x",
        "components.secret:0a0b0c0d.password: none",
    ],
)
def test_no_pseudonym_looks_like_a_secret(text: str) -> None:
    """A file with what looks like one is not sent."""
    names = Pseudonyms(KEY, ())
    for shown in (names.text(text), names.name(text), names.document(json.dumps({"error": text}))):
        assert list(scan(shown.encode())) == []
        assert names_left(["jane", "acme"], shown) == []
        assert ("0a0b0c0d" in shown) == ("0a0b0c0d" in text)


def test_missing_evidence_keeps_its_reason_and_loses_its_names() -> None:
    every = (
        Missing.of(Reason.REFUSED, "nats-1.prod.acme.com:4222"),
        Missing.of(Reason.RESTARTED, name="mercury"),
        Missing.of(Reason.CREDENTIALS_REFUSED, "10.1.2.3:4222", name="/home/jane/acme.creds"),
        Missing.of(Reason.CREDENTIALS_REFUSED, "10.1.2.3:4222", name="the user of NATS_USER"),
        Missing.of(Reason.STREAM_LEADER_CHANGED, "JSZ", name="KV_acme_orders"),
        Missing.of(Reason.UNREACHABLE, "db.acme.com:4222", "host is down"),
        Missing.of(Reason.LACKS, "/home/jane/nats.config", "websocket block", "nats.config"),
        Missing(
            EvidenceState.UNREACHABLE, "EOF", "JSZ", Reason.CONNECTION_LOST, part="the streams of 3 of 10 accounts"
        ),
    )
    found = Pseudonyms(KEY, every).of(every)
    assert [each.reason for each in found] == [each.reason for each in every]
    said = "\n".join(each.why for each in found)
    assert not [name for name in ("acme", "prod", "mercury", "jane", "10.1.2.3", "orders") if name in said]
    assert ":4222 refuses connections\n" in said
    assert "rejected the credentials (the user of NATS_USER)" in said
    assert "nats.config has no websocket block" in said
    assert said.endswith("the streams of 3 of 10 accounts were read: JSZ: the connection was lost (EOF)")
