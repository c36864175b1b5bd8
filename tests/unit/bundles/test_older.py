"""What changed between the schemas of bundles, one by one; whole bundles of each are in ``test_released``."""

from __future__ import annotations

import pytest

from symphony_doctor.legacy.bundles import upgrade
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.sources.bundles.codec import codec

OLD = {
    "streams": [
        {
            "account": "A",
            "name": "KV_jobs",
            "path": "/jetstream/A/streams/KV_jobs",
            "config": {
                "name": "KV_jobs",
                "num_replicas": 3,
                "settings": [["name", '"KV_jobs"'], ["subjects.0", '"$KV.jobs.>"'], ["metadata.of", '"jobs"']],
            },
        }
    ],
    "accounts": [{"name": "A.jwt", "path": "/accounts/A.jwt", "size": 7, "token": None}],
    "log": {"path": "/var/log/nats.log", "name": "nats.log"},
}
NEW = {
    "streams": [
        {
            "account": "A",
            "name": "KV_jobs",
            "config": {
                "name": "KV_jobs",
                "num_replicas": 3,
                "settings": [["subjects.0", '"$KV.\0.>"'], ["metadata.of", '"jobs"']],
            },
        }
    ],
    "accounts": [{"name": "A.jwt", "size": 7, "token": None}],
    "log": {"path": "/var/log/nats.log", "name": "nats.log"},
}


def test_up_to_schema_2_streams_held_their_names_and_files_their_paths() -> None:
    assert upgrade(OLD, 1) == upgrade(OLD, 2) == NEW


def test_from_schema_3_on_streams_are_not_changed() -> None:
    assert upgrade(OLD, 3) == OLD


def test_from_schema_4_on_nothing_is_changed() -> None:
    missing = {"state": "absent", "why": "a future field"}
    assert upgrade([OLD, missing], 4) == [OLD, missing]


def test_what_is_of_another_form_is_left_for_others_to_refuse() -> None:
    odd = {"name": "KV_jobs", "num_replicas": 3, "settings": "none"}
    assert upgrade(odd, 1) == odd
    lacking = {"name": "jobs", "settings": [["subjects.0", '"jobs"']]}
    assert upgrade(lacking, 1) == lacking


AT = "10.0.0.2:6222"
MOVES = ", and named others when they were asked before: it moves"
NOT_SYSTEM = ", which is not the system account of this server: it may ask nothing of the cluster"
SYSTEM = "$SYS.REQ.SERVER.NABC.JSZ"


def read(state: str, why: str, where: str = "") -> object:
    """Read missing evidence as bundles up to schema 3 have it."""
    document = {"state": state, "why": why} | ({"where": where} if where else {})
    return codec(Missing).decode(upgrade([document], 3)[0])


@pytest.mark.parametrize(
    ("state", "why", "where", "expected"),
    [
        ("unreachable", f"{AT} refuses connections", AT, Missing.of(Reason.REFUSED, AT)),
        ("unreachable", "[fd00::2]:4222 refuses connections", "", Missing.of(Reason.REFUSED, "[fd00::2]:4222")),
        ("unreachable", "db2:6222 does not resolve", "db2:6222", Missing.of(Reason.UNRESOLVED, "db2:6222")),
        ("unreachable", "a b:4222 does not resolve", "a b:4222", Missing.of(Reason.UNRESOLVED, "a b:4222")),
        ("unreachable", f"{AT} has no route to it", AT, Missing.of(Reason.NO_ROUTE, AT)),
        ("unreachable", f"{AT} resets connections", AT, Missing.of(Reason.RESET, AT)),
        (
            "unreachable",
            f"{AT} resets connections in the TLS handshake",
            AT,
            Missing.of(Reason.RESET, AT, "during the TLS handshake"),
        ),
        (
            "unreachable",
            f"{AT} cannot be reached: host is down",
            AT,
            Missing.of(Reason.UNREACHABLE, AT, "host is down"),
        ),
        ("unreadable", f"{AT} closes connections without a word", AT, Missing.of(Reason.CLOSED, AT)),
        ("timed out", f"{AT} accepts connections and says nothing", AT, Missing.of(Reason.NO_RESPONSE, AT)),
        (
            "timed out",
            f"{AT} does not answer a connection: down, or a firewall drops it",
            AT,
            Missing.of(Reason.CONNECT_TIMED_OUT, AT),
        ),
        (
            "unreachable",
            "JSZ: the connection was lost (ConnectionClosedError)",
            SYSTEM,
            Missing.of(Reason.CONNECTION_LOST, "JSZ", "ConnectionClosedError"),
        ),
        ("unreachable", "JSZ: no server answers to it any more", SYSTEM, Missing.of(Reason.NO_RESPONDER, "JSZ")),
        ("timed out", "JSZ was not answered in time", SYSTEM, Missing.of(Reason.REQUEST_TIMED_OUT, "JSZ")),
        (
            "denied",
            f"{AT} does not accept /etc/my system.creds",
            AT,
            Missing.of(Reason.CREDENTIALS_REFUSED, AT, name="/etc/my system.creds"),
        ),
        (
            "contradictory",
            "node2 restarted while it was asked, and again when it was asked once more",
            "",
            Missing.of(Reason.RESTARTED, name="node2"),
        ),
        (
            "contradictory",
            f"the servers name different leaders of the meta group{MOVES}",
            "JSZ",
            Missing.of(Reason.META_LEADER_CHANGED, "JSZ"),
        ),
        (
            "contradictory",
            f"the servers name different leaders of KV_jobs{MOVES}",
            "JSZ",
            Missing.of(Reason.STREAM_LEADER_CHANGED, "JSZ", name="KV_jobs"),
        ),
        (
            "unreachable",
            "1,200 of 3,000 accounts were read: JSZ: the connection was lost (EOF)",
            SYSTEM,
            Missing(EvidenceState.UNREACHABLE, "EOF", "JSZ", Reason.CONNECTION_LOST, part="1,200 of 3,000 accounts"),
        ),
        ("absent", "no TLS there", AT, Missing.of(Reason.NO_TLS, AT)),
        ("absent", "/opt/a b/nats.config does not exist", "", Missing.of(Reason.NOT_FOUND, "/opt/a b/nats.config")),
        (
            "denied",
            "/opt/jwt: permission denied; run as its owner or as root",
            "/opt/jwt",
            Missing.of(Reason.PERMISSION_DENIED, "/opt/jwt"),
        ),
        (
            "denied",
            f"lab.creds belongs to account A{NOT_SYSTEM}",
            AT,
            Missing.of(Reason.NOT_SYSTEM_ACCOUNT, AT, "account A", "lab.creds"),
        ),
        # another sentence, and a known one with a state that it never had, stay as they are
        ("absent", "no network", AT, Missing(EvidenceState.ABSENT, "no network", AT)),
        (
            "unreachable",
            "the proxy refused the connection",
            AT,
            Missing(EvidenceState.UNREACHABLE, "the proxy refused the connection", AT),
        ),
        (
            "not asked",
            f"{AT} refuses connections",
            AT,
            Missing(EvidenceState.NOT_ASKED, f"{AT} refuses connections", AT),
        ),
    ],
)
def test_up_to_schema_3_missing_evidence_held_a_sentence(state: str, why: str, where: str, expected: Missing) -> None:
    assert read(state, why, where) == expected


def test_what_only_looks_like_missing_evidence_stays() -> None:
    odd = [
        {"state": "absent", "why": 7},
        {"state": "absent", "why": "x", "more": 1},
        {"why": "too large", "name": "log"},
    ]
    assert upgrade(odd, 3) == odd
