"""Grouping and counting of the warnings and errors that match no row of ``MESSAGES``."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern

HARMLESS: Final = (
    (
        r"TLS .{0,20}handshake (?:timeout|error.*(?:EOF|reset by peer|broken pipe|i/o timeout|use of closed))",
        "A health check or a port scan closes the connection before the TLS handshake is complete.",
    ),
    (
        r"TLS (?:route|leafnode|gateway) handshake error.*(?:provide a certificate|not look like a TLS handshake)",
        "A health check, or the doctor that reads a certificate, connects to a port for servers.",
    ),
    (
        r"parser ERROR.*proto=\W{1,4}(?:GET|HEAD|OPTIONS|x\d\d)",
        "A health check sends HTTP or TLS to a port that expects the NATS protocol.",
    ),
    (
        r"websocket handshake error: (?:invalid value for header|request method must be GET|'Host' missing)",
        "A health check sends plain HTTP to the WebSocket port. LB003 checks that a load balancer forwards handshakes.",
    ),
    (
        r"Healthcheck: js-enabled deprecated",
        "A health check uses a former name of an option, which still works.",
    ),
    (
        r"Failed to install snapshot .*: store is closed",
        "A stream or a consumer stops while it saves its state.",
    ),
    (
        r"> symphony-doctor-trial-|stream names do not match",
        "A restore of the doctor tries an archive under another name, and reports the result itself.",
    ),
    (
        r"CONSUMER\.CREATE.*unknown field \W{1,2}sourcing\b",
        "A server of 2.14 or later asks an older one for a mirror, and then asks again without this field.",
    ),
    (
        r"no longer falling behind|Quorum resumed",
        "The server reports that a problem is over.",
    ),
)
"""Lines that are never reported, each with the reason."""

_ROUTINE: Final = lazy_pattern(
    # elections, and replicas that are added or catch up
    r"^RAFT \[|Catchup for |[Ff]alling behind|Healthcheck failed|Resetting stream|[Ss]napshot|catchup|, retrying"
    r"| is not current|detected (?:stream|consumer) remapping"
    # requests to a server that is away
    r"|Did not receive |out of order remote|create (?:mirror|source) consumer|Peer selection: "
    # JWTs that are on their way
    r"|DirResolver|Account fetch failed|[Uu]nknown account|look(?:ing )?up|authentication"
    # once at each start
    r"|DO NOT USE IN PRODUCTION|Plaintext passwords"
    # peaks of load
    r"| took |Producer was stalled"
)
_REFUSAL: Final = lazy_pattern(r"authentication|maximum (?:payload|subscriptions) exceeded")

LEVEL_FRAGMENTS: Final = ("WRN", "WARN", "ERR", "level=warn", "level=error", '":"warn', '":"error')
"""One of these is in each line with the level of a warning or an error."""

_START: Final = 200
_LEVEL: Final = lazy_pattern(
    r"(?:^|[\s\[])(?:(WRN|WARN|WARNING|ERR|ERROR)|INF|INFO|NOTICE|DBG|DEBUG|TRC|TRACE|FTL)\]?:?\s+"
)
_LEVEL_FIELD: Final = lazy_pattern(r'(?:^|\s)level="?(?:(warn|warning|error)\b|\w)', re.IGNORECASE)
_CONNECTION: Final = lazy_pattern(r'^\S{1,255} - [a-z]{1,4}id(?:_ws)?:\d{1,18} - (?:\\?"[^"]{0,511}" - ){0,2}')
CLIENT_DATA: Final = lazy_pattern(r"""(?:(?<=proto=)|(?<= Token )|(?<=["'])(?=\{)).*""", re.DOTALL)
"""Client data in a log line. The server truncates it, so a secret in it may not be recognised."""
_VARIABLE: Final = lazy_pattern(r"""'[^']{0,1024}'|"[^"]{0,1024}"|\[[^\]]{0,1024}\]""")
_WORD: Final = lazy_pattern(r"(?<!\S)[A-Za-z][A-Za-z-]{0,24}(?=[:,.;]?(?:\s|$))")
_MAX_WORDS: Final = 16
_STREAM: Final = lazy_pattern(r"['`]([^'\s]{1,255})'? > '?([^'\s]{1,255})")
_STREAM_ALONE: Final = lazy_pattern(r'(?:Filestore \[|\b[Ss]tream[ =]\\?")([^\s\]"\\]{1,255})')
_ACCOUNT: Final = lazy_pattern(r'\b(A[A-Z2-7]{55})\b|\b[Aa]ccount:? \\?["\[]([^\s"\]\\/]{1,255})')
_RAFT_GROUP: Final = lazy_pattern(r"\bS-R\d{1,2}[FM]-\w{8}\b")
_LONGEST: Final = 2048
_ZEROS: Final = str.maketrans("123456789", "0" * 9)


class Concern(Struct, frozen=True):
    """The subject of a log message. ``pattern`` is its text without names and numbers; see ``RepeatedLine``."""

    pattern: str
    account: str
    stream: str
    raft_group: str
    is_routine: bool
    is_refusal: bool


def read_complaint(line: str) -> tuple[str, str] | None:
    """Return the connection that a warning or an error names, and its message. ``None`` for all other lines."""
    level = _LEVEL.search(line, 0, _START)
    field = _LEVEL_FIELD.search(line) if "level=" in line else None
    if field is not None and (level is None or field.start() <= level.start()):
        text = line.partition("msg=")[2] or line[field.end() :] if field[1] else ""
        text = text[1:].replace('"', "", 1) if text.startswith('"') and '\\"' not in text else text.lstrip('"')
    else:
        text = line[level.end() :] if level is not None and level[1] else ""
    connection = _CONNECTION.match(text)
    start = connection.end() if connection else 0
    message = text[start:].strip()
    if not message or _is_harmless(_shape(message)):
        return None
    return text[:start], CLIENT_DATA.sub("…", message, 1)


def _shape(message: str) -> str:
    """Truncate a message and replace its digits with zeros, so that similar lines are classified once."""
    return message[:_LONGEST].translate(_ZEROS)


@lru_cache(maxsize=256)
def _is_harmless(shape: str) -> bool:
    return any(re.search(pattern, shape) for pattern, _ in HARMLESS)


@lru_cache(maxsize=256)
def _overall(shape: str) -> Concern:
    """Return the concern of all messages with these words, whatever objects they name."""
    pattern = " ".join(_WORD.findall(_VARIABLE.sub(" ", shape))[:_MAX_WORDS])
    return Concern(pattern, "", "", "", _ROUTINE.search(shape) is not None, _REFUSAL.search(shape) is not None)


def concern_of(message: str) -> Concern:
    """Return what a message is about."""
    message = message[:_LONGEST]
    if named := _STREAM.search(message):
        # in a message about a request, the subject stands in the place of the stream
        account = named[1]
        stream = "" if "." in named[2] else named[2]
    else:
        found = _ACCOUNT.search(message)
        alone = _STREAM_ALONE.search(message)
        account = found[1] or found[2] if found else ""
        stream = alone[1] if alone else ""
    group = _RAFT_GROUP.search(message) if "S-R" in message else None
    account = account.partition("/")[0]
    raft_group = group[0] if group else ""
    return replace(_overall(_shape(message)), account=account, stream=stream, raft_group=raft_group)


class Tally(Struct):
    """The lines with one concern since the last long pause: their number, the latest times, and the last line."""

    first_at: float | None
    count: int = 0
    times: tuple[float, ...] = ()
    connection: str = ""
    message: str = ""
    where: str = ""


_MAX_CONCERNS: Final = 256
_MAX_TIMES: Final = 20


class Tallies:
    """Counts the complaints of one server, in bounded memory. A pause of ``silence`` seconds starts a new count."""

    def __init__(self, silence: float) -> None:
        self._silence = silence
        self.by_concern: dict[Concern, Tally] = {}

    def add(self, connection: str, message: str, at: float | None, where: str) -> None:
        """Count a line for the object that it names, and for all objects together."""
        concern = concern_of(message)
        overall = replace(concern, account="", stream="", raft_group="")
        for key in dict.fromkeys((concern, overall)):
            tally = self.by_concern.pop(key, None)
            if tally is None or (at is not None and tally.times and at - tally.times[-1] > self._silence):
                tally = Tally(at)
            tally.count += 1
            tally.times = tally.times if at is None else (*tally.times[1 - _MAX_TIMES :], at)
            tally.connection = connection
            tally.message = message
            tally.where = where
            # the dictionary is in the order of last use, so old lines cannot crowd out new ones
            self.by_concern[key] = tally
            if len(self.by_concern) > _MAX_CONCERNS:
                del self.by_concern[next(iter(self.by_concern))]
