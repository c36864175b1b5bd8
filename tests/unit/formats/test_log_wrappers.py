"""A line of the embedded server means the same in every format of Symphony's logger, and behind every prefix."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC

import pytest
from hypothesis import given
from hypothesis import strategies as st

from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock, read_line
from symphony_doctor.formats.logs.wrappers import unwrap
from symphony_doctor.model.log import Log

TIME = "2026-11-25T22:23:14.000Z"
TAGS = {"INFO": "INF", "WARN": "WRN", "ERROR": "ERR", "DEBUG": "DBG"}


def as_pairs(level: str, message: str) -> str:
    return f"time={TIME} level={level} msg={json.dumps(message, ensure_ascii=False)} component=nats"


def as_json(level: str, message: str) -> str:
    return json.dumps({"time": TIME, "level": level, "msg": message, "component": "nats"})


def as_default(level: str, message: str) -> str:
    return f"2026/11/25 22:23:14 {level} {message} component=nats"


LOGGERS = [as_pairs, as_json, as_default]
PREFIXES: dict[str, Callable[[str], str]] = {
    "file": lambda line: line,
    "journal": lambda line: f"2026-11-25T22:23:14.000+00:00 node1 symphony[7]: {line}",
    "syslog": lambda line: f"Nov 25 22:23:14 node1 symphony[7]: {line}",
    "journal in JSON": lambda line: json.dumps({"MESSAGE": line, "__REALTIME_TIMESTAMP": "1795645394000000"}),
    "compose": lambda line: f"symphony-1  | {TIME} {line}",
    "json-file": lambda line: json.dumps({"log": f"{line}\n", "time": TIME}),
    "container runtime": lambda line: f"{TIME} stdout F {line}",
}
LINES = [
    ("INFO", "Starting nats-server"),
    ("INFO", "  Name:     node1"),
    ("INFO", '  Store Directory: "/opt/symphony/storage/jetstream"'),
    ("INFO", "10.0.0.2:6222 - rid:9 - Router connection closed: Read Error - Remote: node2"),
    ("DEBUG", "Error trying to connect to route: dial tcp 10.0.0.3:6222: connect: connection refused"),
    *[("WARN", 'Stream "orders" has a problem that nobody knows')] * 3,
    ("ERROR", "Can't start JetStream: storage directory is not a directory"),
]


def digest(lines: list[str]) -> Log:
    reading = LogDigest("log", lambda text: text, mixed=False)
    reading.begin("log", 0, LogClock(UTC, 1795645400.0))
    reading.feed("".join(f"{line}\n" for line in lines).encode())
    return reading.result(truncated=False)[0]


@pytest.mark.parametrize("prefix", PREFIXES)
@pytest.mark.parametrize("logger", LOGGERS)
def test_no_part_of_the_wrapper_reaches_the_digest(logger: Callable[[str, str], str], prefix: str) -> None:
    log = digest([PREFIXES[prefix](logger(level, message)) for level, message in LINES])

    assert (log.server_name, log.store_directories) == ("node1", ("/opt/symphony/storage/jetstream",))
    assert [(event.peer, event.text) for event in log.events] == [("node2", f"[INF] {LINES[3][1]}")]
    assert {line.message for line in log.repeated or ()} == {LINES[5][1]}
    assert log.fatal is not None
    assert log.fatal.text == LINES[-1][1]


@pytest.mark.parametrize("logger", LOGGERS)
@given(level=st.sampled_from(sorted(TAGS)), message=st.text(' ="\\{}aé:', max_size=40))
def test_a_message_comes_back_as_the_server_wrote_it(
    logger: Callable[[str, str], str], level: str, message: str
) -> None:
    assert read_line(logger(level, message).encode(), LogClock(UTC)).message == f"[{TAGS[level]}] {message}"


@pytest.mark.parametrize(
    "line",
    [
        f'time={TIME} level=WARN msg="failed to create KV" bucket=jobs error="nats: no responders" user="a b"',
        '2026/11/25 22:23:14 WARN failed to create KV bucket=jobs error="nats: no responders" user="a b"',
        '{"level":"warn","msg":"failed to create KV","bucket":"jobs","error":"nats: no responders","user":"a b"}',
    ],
)
def test_the_fields_of_symphony_stay_and_its_error_comes_last(line: str) -> None:
    assert unwrap(line) == '[WRN] failed to create KV bucket=jobs user="a b", error: nats: no responders'


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('level=ERROR msg="a line that was cut sho', "[ERR] a line that was cut sho"),
        ("level=INFO msg=Reload error=<nil>", "[INF] Reload"),
        ('level=ERROR+4 msg="\\x41\\u00e9\\tb"', "[ERR] Aé\tb"),
        ('level=ERROR msg="[7] 2026/11/25 22:23:14 [INF] x"', "[7] 2026/11/25 22:23:14 [INF] x"),
        ("level=LOUD msg=x", "x"),
    ],
)
def test_unusual_wrappers(line: str, message: str) -> None:
    assert unwrap(line) == message


@pytest.mark.parametrize(
    "line",
    [
        '[7] 2026/11/25 22:23:14 [ERR] 10.0.0.9:1 - cid:5 - Publish Violation - Subject "level=fatal msg=x"',
        "a sentence with msg=x in it",
        '{"msg": 5}',
        '{"other": "json"}',
    ],
)
def test_a_line_without_a_wrapper_is_unchanged(line: str) -> None:
    assert unwrap(line) == line
