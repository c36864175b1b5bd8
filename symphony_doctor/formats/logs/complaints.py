"""Grouping and counting of the warnings and errors that match no row of ``MESSAGES``."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.logs.lines import LogLine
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

_OF_SERVER: Final = lazy_pattern(
    r"[\d\]] \[(?:WRN|ERR)\] |JetStream|RAFT|Filestore|Resolver| > | - [a-z]{1,4}id(?:_ws)?:"
)
"""The server's own format, in which the level follows the process or the time, and words of its messages."""

_MAX_LEVEL_OFFSET: Final = 200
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
_MAX_MESSAGE_CHARACTERS: Final = 2048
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
    """Split a warning or an error into the prefix that names its connection, if any, and its message.

    Return ``None`` for lines of other levels, and for those in ``HARMLESS``. Data that a client has sent is cut from
    the message, because it can contain a secret.
    """
    text = _text_of_warning_or_error(line)
    connection = _CONNECTION.match(text)
    message_start = connection.end() if connection else 0
    message = text[message_start:].strip()
    if not message or _is_harmless(_shape(message)):
        return None
    return text[:message_start], CLIENT_DATA.sub("…", message, 1)


def is_of_server(line: LogLine) -> bool:
    """Tell whether the embedded server has written a warning or an error, and not Symphony itself.

    Symphony may pass the server's lines on in a format of its own. Such a line is known only by its words.
    """
    return line.names_nats or _OF_SERVER.search(line.message, 0, _MAX_MESSAGE_CHARACTERS) is not None


def _text_of_warning_or_error(line: str) -> str:
    """Return the message of a log line if its level is warning or error, and else an empty text.

    The level is a tag such as ``[WRN]``, or a field such as ``level=warn``. If the line has both, the first counts.
    Both patterns match any level, but their group 1 is set only for a warning or an error.
    """
    tag = _LEVEL.search(line, 0, _MAX_LEVEL_OFFSET)
    field = _LEVEL_FIELD.search(line) if "level=" in line else None
    if field is None or (tag is not None and tag.start() < field.start()):
        return line[tag.end() :] if tag is not None and tag[1] else ""
    return _message_of_fields(line, field.end()) if field[1] else ""


def _message_of_fields(line: str, level_end: int) -> str:
    """Return the text after ``msg=`` in a line, or else all after its level, without the quotes around the message."""
    _, _, message = line.partition("msg=")
    text = message or line[level_end:]
    # if the message contains escaped quotes, the next quote need not be the closing one, so the closing one stays
    if text.startswith('"') and '\\"' not in text:
        return text[1:].replace('"', "", 1)
    return text.lstrip('"')


def _shape(message: str) -> str:
    """Truncate a message and replace its digits with zeros, so that similar lines are classified once."""
    return message[:_MAX_MESSAGE_CHARACTERS].translate(_ZEROS)


@lru_cache(maxsize=256)
def _is_harmless(shape: str) -> bool:
    return any(re.search(pattern, shape) for pattern, _ in HARMLESS)


@lru_cache(maxsize=256)
def _general_concern(shape: str) -> Concern:
    """Return the concern of all messages with these words, whatever objects they name."""
    pattern = " ".join(_WORD.findall(_VARIABLE.sub(" ", shape))[:_MAX_WORDS])
    return Concern(pattern, "", "", "", _ROUTINE.search(shape) is not None, _REFUSAL.search(shape) is not None)


def concern_of(message: str) -> Concern:
    """Return what a message is about: its words without names and numbers, and the objects that it names."""
    message = message[:_MAX_MESSAGE_CHARACTERS]
    account, stream = _account_and_stream(message)
    group = _RAFT_GROUP.search(message) if "S-R" in message else None
    raft_group = group[0] if group else ""
    return replace(_general_concern(_shape(message)), account=account, stream=stream, raft_group=raft_group)


def _account_and_stream(message: str) -> tuple[str, str]:
    """Return the account and the stream that a message names, as ``'ACCOUNT > STREAM'`` or separately; else empty."""
    if pair := _STREAM.search(message):
        account, stream = pair.groups()
        if "." in stream:  # in a message about a request, the subject stands in the place of the stream
            stream = ""
    else:
        account_match = _ACCOUNT.search(message)
        stream_match = _STREAM_ALONE.search(message)
        account = (account_match[1] or account_match[2]) if account_match else ""
        stream = stream_match[1] if stream_match else ""
    account, _, _ = account.partition("/")  # a server logs an account as KEY/name
    return account, stream


class Tally(Struct):
    """The lines with one concern since the last long pause: their number, the latest times, and the last line."""

    first_at: float | None
    count: int = 0
    times: tuple[float, ...] = ()
    connection: str = ""
    message: str = ""
    where: str = ""
    is_of_server: bool = True


_MAX_CONCERNS: Final = 256
_MAX_TIMES: Final = 20


class Tallies:
    """Counts the complaints of one server, in bounded memory. A pause of ``silence`` seconds starts a new count."""

    def __init__(self, silence: float) -> None:
        self._silence = silence
        self.by_concern: dict[Concern, Tally] = {}

    def add(self, connection: str, message: str, logged_at: float | None, where: str, *, is_of_server: bool) -> None:
        """Count a line twice: for the account or stream that it names, and for all lines with the same words.

        A concern is what a line complains about: its words, and the account, stream and Raft group that it names. A
        tally counts the lines of one concern, and keeps the latest. It starts again after a long pause.
        """
        concern = concern_of(message)
        general_concern = replace(concern, account="", stream="", raft_group="")
        for key in dict.fromkeys((concern, general_concern)):  # they are equal if the line names nothing
            # the dictionary is in the order of last use, so old lines cannot crowd out new ones
            tally = self.by_concern.pop(key, None)
            if tally is None or self._has_paused(tally, logged_at):
                tally = Tally(logged_at)
            tally.count += 1
            if logged_at is not None:
                tally.times = (*tally.times, logged_at)[-_MAX_TIMES:]
            tally.connection = connection
            tally.message = message
            tally.where = where
            tally.is_of_server = is_of_server
            self.by_concern[key] = tally
            if len(self.by_concern) > _MAX_CONCERNS:
                least_recent = next(iter(self.by_concern))
                del self.by_concern[least_recent]

    def _has_paused(self, tally: Tally, logged_at: float | None) -> bool:
        return logged_at is not None and bool(tally.times) and logged_at - tally.times[-1] > self._silence
