"""Messages of nats-server and of Symphony: each one that matters is a row of ``MESSAGES``.

They are known by fragments of their text: the same line has another prefix in every kind of log, or none.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from functools import cache, lru_cache
from itertools import chain
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.logs.complaints import LEVEL_FRAGMENTS
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.log import (
    INDEX_REBUILT,
    INTERNAL_CLIENT_CLOSED,
    QUOTA,
    ROUTE_ENDED,
    SLOW_CLIENT,
    START_FAILED,
    FatalReason,
    LogEvent,
    LogKind,
)
from symphony_doctor.model.log_history import EntryKind


class LineKind(StrEnum):
    """A line that changes the known state of a server. A complaint has a ``LogKind`` instead."""

    STARTED = "started"
    NAMED = "named"
    STOPPED = "stopped"
    QUORUM = "quorum reached"
    META_LEADER = "new meta leader"
    LEADERLESS = "quorum lost"
    ROUTE_MADE = "route made"
    ROUTE_CLOSED = "route closed"
    LOADING = "loading stream"
    LOADED = "stream loaded"
    NEW_META_GROUP = "new meta group"
    KNOWN_META_GROUP = "known meta group"
    STORE = "store directory"
    CLIENT_PORT = "client port"
    WEBSOCKET_PORT = "WebSocket port"
    ROUTE_PORT = "route port"
    RESOLVER = "resolver directory"
    CONFIG_FILE = "configuration file"
    RELOADED = "configuration reloaded"
    FATAL = "fatal"
    READY = "ready for clients"


class Statement(Struct, frozen=True):
    """A parsed message: ``about`` is its account, bucket, reason or route, and ``peer`` the other party.

    For a fatal line, ``about`` is the message, and ``peer`` the ``FatalReason``.
    """

    kind: LineKind | LogKind
    about: str = ""
    peer: str = ""


class HistoryFact(Struct, frozen=True, gc=False):
    """A ``HistoryEntry`` without its time."""

    kind: EntryKind
    about: str = ""
    peer: str = ""
    stream: int = 0
    text: str = ""


_LISTENING: Final = r' on (?:wss?://)?([^\s"/]{0,300}:\d{1,5})'


class MessageRule(Struct, frozen=True):
    """A row of the table: how one message is recognised, and what it states.

    The row applies to lines with one of its ``fragments``. ``states`` is a kind, a function that reads the
    line, or a name for a complaint of the kind ``LogKind.OTHER``. A ``pattern`` must match as well. Its first group
    becomes ``about``, or ``peer`` of a named complaint. A row without ``states`` is only for the timeline.
    """

    states: LineKind | LogKind | str | Callable[[str], Statement | None] | None
    fragments: tuple[str, ...]
    pattern: str = ""
    is_final: bool = False
    """a line with one of the fragments belongs to no later row"""
    on_routes: bool = False
    """it applies to lines about a route connection too"""
    history: EntryKind | Callable[[str], HistoryFact | None] | None = None
    """its entry in the timeline: a kind, or a function that reads the line"""

    def read(self, message: str) -> Statement | None:
        """Return what a line with one of the fragments states, or ``None`` if it is not this message."""
        if callable(self.states):
            return self.states(message)
        match = re.search(self.pattern, message)
        if match is None or self.states is None:
            return None
        value = match[1] if match.lastindex else ""
        if isinstance(self.states, LineKind | LogKind):
            return Statement(self.states, value)
        return Statement(LogKind.OTHER, self.states, value)

    def read_fact(self, message: str) -> HistoryFact | None:
        """Return what a line with one of the fragments adds to the timeline."""
        if callable(self.history):
            return self.history(message)
        match = re.search(self.pattern, message)
        if match is None or not self.history:
            return None
        about = match[1] if match.lastindex else ""
        return HistoryFact(self.history, about)


_MAX_LEVEL_OFFSET: Final = 200
_ROUTE_CHANGE: Final = lazy_pattern(rb"rid:(\d{1,18}) - Route(?: connection (created)|r connection closed)")
_LOADING: Final = b" for stream '"
_LOADING_CHANGE: Final = lazy_pattern(
    rb"(Starting restore|Restored [^'\n]{1,40}) for stream '([^'\n]{1,255} (?:>|\\u003e) [^'\n]{1,510})'"
)
_QUIET_LEVEL: Final = lazy_pattern(r'\blevel"?[=:] ?"?(?:debug|trace)\b', re.IGNORECASE)
_RID: Final = lazy_pattern(r"(\S{1,255}) - rid:\d{1,18} - ")
_DIALLED: Final = lazy_pattern(r"(?:lookup (?!for )|dial \w+ )(\[[^\]\s]{1,64}\]:\d+|[^\s:]{1,255}(?::\d+)?)")
_ACCOUNT_KEY: Final = lazy_pattern(r"\bA[A-Z2-7]{55}\b")
_ACCOUNT_NAME: Final = lazy_pattern(r"""\baccount(?:Name)?["']?[=:] ?["']?([A-Za-z0-9_.@-]{1,128})""")
_BUCKET: Final = lazy_pattern(
    r"""ailed to create KV(?: bucket)?:? ["'\\]*(?!context\b|bucket\b|store\b|error\b|\w+=)([A-Za-z0-9_-]{1,255})"""
)
_TLS_CLIENT: Final = lazy_pattern(r"(?:^|\s)(\S{1,255}):\d{1,5}(?: - [cw]id:\d|: )")
_CERTIFICATE_ERRORS: Final = (
    ("contain any IP SANs", "ip"),
    ("relies on legacy Common Name", "cn"),
    ("not valid for any names", "cn"),
    ("certificate is valid for ", "host"),
    ("has expired or is not yet valid", "time"),
    ("incompatible key usage", "role"),
    ("insecure algorithm", "rsa"),
    ("signed by unknown authority", "ca"),
    ("certificate not pinned", "key"),
)
"""Why a server refuses a certificate (crypto/x509), each with a word that ``--anonymize`` keeps."""
_TLS_REASONS: Final = (
    ("remote error: tls: expired certificate", "time"),
    ("certificate authority", "untrusted"),
    ("remote error: tls: bad certificate", "untrusted"),
    ("remote error: tls: unknown certificate", "untrusted"),
    ("provide a certificate", "no certificate"),
    ("does not look like a TLS handshake", "no TLS"),
    ("unsupported versions", "old version"),
    ("protocol version not supported", "old version"),
)
"""Errors of a failed TLS handshake (crypto/tls), and the reason for each."""
_DENIED: Final = lazy_pattern(
    r"""(?: - \\?"[^":]{0,99}:[^":]{0,99}:(?P<program>[^"\\]{1,255})\\?")?"""
    r"""(?: - \\?"[^" ]{1,511}\\?")? - (?P<what>Publish|Subscription) Violation - """
    r"""(?:[\w ]{1,20} \\?"(?P<user>[^"\\]{1,255})\\?", )?Subject \\?"(?P<subject>[^"\\]{1,1024})"""
)
"""Servers name the program of a client from 2.11 on, and its user before that."""
_CLIENT: Final = lazy_pattern(
    r'(?P<host>[\w.:%]{1,64})\]?:\d{1,5} - [cwm]id\w{0,3}:\d{1,18}(?: - \\?"(?!A\w{55}/)'
    r'(?:v[^":]{0,99}:[^":\\]{0,99}:?)?(?P<name>[^"\\]{0,255})\\?")?(?: - \\?"(?P<account>[^"/]{1,255})/)?'
)
_LOST_ROUTE: Final = lazy_pattern(
    r"^Router connection closed: (?:Read|Write|Stale|Slow)[^-]{1,60}(?:- Remote: (\S{1,255}))?"
)
_REFUSED_RELOAD: Final = lazy_pattern(r"Failed to reload server configuration: (.{1,4096}?)(?:: old=|$)", re.DOTALL)
"""Captures only the reason: the old and new values after it may contain passwords."""
_JWT_FILE: Final = lazy_pattern(
    r"\b(?:open|write|rename|create|mkdir) (/[^\x00\n]{0,4095}?)/(A[A-Z2-7]{55})\.jwt: (?!no such file or directory)"
)
"""Excludes "no such file", which a healthy server logs when it looks up an unknown account."""
_FULL_RESOLVER: Final = lazy_pattern(r"(?:- (A[A-Z2-7]{55}) - |: )jwt store is full")
_BUCKET_FIELD: Final = lazy_pattern(r"""\b(?:bucket|name|kv)["']?[=:] ?["']?([A-Za-z0-9_-]{1,255})""")
# Go has the same words for every timeout, such as that of an identity provider or of a request to an extension
_OF_JETSTREAM: Final = lazy_pattern(r"(?i:jetstream|\bstream|\bkv|key-?value|bucket|data ?store|quorum)")
_NOT_YET: Final = lazy_pattern(r"\bnot\b|wait|fail|exceeded|unavailable", re.IGNORECASE)
_ROUTE_REASONS: Final = (
    ("luster name", "cluster name"),
    ("has a duplicate name", "server name"),
    ("handshake", "TLS"),
    ("Unable to lookup account", "account"),
    ("uthentication", "authorization"),
    ("Authorization", "authorization"),
    ("Mismatch route pool size", "pool size"),
    ("Route Error", "refused"),
)
# errors on a route port that come from port scans, health checks or the doctor's own certificate probe
_ERRORS_FROM_PORT_PROBES: Final = (
    "handshake error: EOF",
    "connection reset by peer",
    "i/o timeout",
    "client didn't provide a certificate",
)


_FATAL: Final = lazy_pattern(
    r"\[FTL\] (.+)"
    r"""|^(.*\blevel"?[=:] ?"?fatal\b.*)"""
    r"|(?:^|Z )((?:panic|fatal error): .+)"
    r"|((?:Can't start JetStream|Error listening on |Unable to listen for ).+)"
    r"|^(.*(?:killed by the OOM killer|result 'oom-kill').*)",
    re.DOTALL,
)
_REFUSED_CONFIGURATION: Final = lazy_pattern(r"(?:^|Z )nats-server: ([^\[\s].+)", re.DOTALL)
"""What nats-server prints before it has a log."""
_FATAL_REASONS: Final = (
    (FatalReason.PERMISSION, lazy_pattern(r"permission denied|operation not permitted|storage directory is not ")),
    (FatalReason.READ_ONLY, lazy_pattern(r"read-only file system")),
    (FatalReason.ADDRESS_IN_USE, lazy_pattern(r"address already in use")),
    (FatalReason.FOREIGN_ADDRESS, lazy_pattern(r"cannot assign requested address")),
    (FatalReason.SNAPSHOT, lazy_pattern(r"snapshot corrupt")),
    (FatalReason.ENCRYPTION, lazy_pattern(r"encrypted store encountered|message authentication failed")),
    (FatalReason.OPEN_FILES, lazy_pattern(r"too many open files")),
    (FatalReason.DISK, lazy_pattern(r"no space left on device|disk quota exceeded")),
    (FatalReason.DEVICE, lazy_pattern(r"input/output error")),
    (FatalReason.STALE_MOUNT, lazy_pattern(r"stale (?:NFS )?file handle")),
    (FatalReason.MEMORY, lazy_pattern(r"OOM killer|oom-kill|out of memory|cannot allocate memory")),
)


def fatal_reason(message: str) -> FatalReason:
    """Return the reason that a fatal message names."""
    return next((reason for reason, pattern in _FATAL_REASONS if pattern.search(message)), FatalReason.OTHER)


STORE_REASONS: Final = frozenset(
    {
        FatalReason.PERMISSION,
        FatalReason.READ_ONLY,
        FatalReason.OPEN_FILES,
        FatalReason.DISK,
        FatalReason.DEVICE,
        FatalReason.STALE_MOUNT,
    }
)
"""Reasons why a server that runs cannot use its store."""
_OF_STORE: Final = lazy_pattern(r"JetStream|RAFT \[|[Ff]ilestore|_js_|/jetstream/|(?:Stream|Consumer) create failed")


def is_refused_login(event: LogEvent) -> bool:
    """Tell whether a route error is about a user or password. One without a user can come from TLS on one side only."""
    return "Authorization Violation" in event.text or "authentication error - User" in event.text


def store_reason(message: str) -> FatalReason | None:
    """Return why a server cannot read or write its store, from a line of its log.

    Return ``None`` if the line is not about JetStream's files, or names no such reason.
    """
    reason = fatal_reason(message) if _OF_STORE.search(message) else None
    return reason if reason in STORE_REASONS else None


def _fatal_statement(message: str) -> Statement | None:
    """Return the text and the reason of a line with which a server ends; ``None`` for any other line."""
    refused_configuration = _REFUSED_CONFIGURATION.search(message)
    match = refused_configuration or _FATAL.search(message)
    if match is None:
        return None
    # each form of such a line has its own group
    text = next(group for group in match.groups() if group is not None).strip()
    reason = fatal_reason(text)
    if refused_configuration and reason is FatalReason.OTHER:
        reason = FatalReason.CONFIGURATION
    return Statement(LineKind.FATAL, text, reason)


def route_statements(data: bytes) -> Iterator[tuple[int, Statement]]:
    """Yield each opening and closing of a route, with its byte offset.

    Failing routes flood the log with these lines, so their prefixes are not parsed.
    """
    for match in _ROUTE_CHANGE.finditer(data):
        route_id, is_created = match.groups()
        kind = LineKind.ROUTE_MADE if is_created else LineKind.ROUTE_CLOSED
        yield match.start(), Statement(kind, route_id.decode())


def loading_statements(data: bytes, *, mixed: bool) -> Iterator[tuple[int, Statement]]:
    """Yield the start and the end of each stream's loading, with its byte offset.

    A start can load 100,000 streams. So nothing is yielded if the server became ready afterwards, unless the lines of
    several servers are ``mixed``.
    """
    last_loading = data.rfind(_LOADING)
    if last_loading < 0 or (not mixed and data.rfind(b"Server is ready") > last_loading):
        return
    # these lines begin with "Starting restore for stream 'ACCOUNT > NAME'" or "Restored ... for stream ..."
    for match in _LOADING_CHANGE.finditer(data):
        action, raw_stream = match.groups()
        kind = LineKind.LOADING if action.startswith(b"Starting") else LineKind.LOADED
        stream = raw_stream.decode("utf-8", "replace").replace("\\u003e", ">")  # as JSON escapes it
        yield match.start(), Statement(kind, stream)


def last_start(data: bytes, end: int) -> bytes | None:
    """Return the lines from the last start of a server up to ``end``; ``None`` where it is not in these bytes."""
    begin = data.rfind(b"Starting nats-server", 0, end)
    return data[begin:end] if begin >= 0 else None


def stored_streams(start: bytes) -> frozenset[str]:
    """Return the streams, by account and name, that a server found on its disk in the lines of one start."""
    return frozenset(statement.about for _, statement in loading_statements(start, mixed=True))


def _first_reason(message: str, reasons: Iterable[tuple[str, str]]) -> str | None:
    """Return the reason of the first pair of fragment and reason whose fragment is in the message."""
    return next((reason for fragment, reason in reasons if fragment in message), None)


def _failed_client_handshake(message: str) -> Statement | None:
    certificate_error = _first_reason(message, _CERTIFICATE_ERRORS)
    reason = f"client {certificate_error}" if certificate_error else _first_reason(message, _TLS_REASONS)
    client = _TLS_CLIENT.search(message)
    return Statement(LogKind.CLIENT_TLS, reason, client[1]) if reason and client else None


def _unstored_jwt(message: str) -> Statement | None:
    if denied := _JWT_FILE.search(message):
        return Statement(LogKind.RESOLVER, denied[2], denied[1])
    full = _FULL_RESOLVER.search(message)
    return Statement(LogKind.RESOLVER, full[1] or "") if full else None


def _route_problem(message: str) -> Statement | None:
    """Return the peer of a route that was lost or refused, with the reason of a refusal; else ``None``.

    Errors that a port scan or a health check causes do not count.
    """
    # a message about a route has "HOST:PORT - rid:NUMBER - " before its text; the first group is the address
    route = _RID.search(message) if " - rid:" in message else None
    if route is None or any(fragment in message for fragment in _ERRORS_FROM_PORT_PROBES):
        return None
    # the port of a connection that came in means nothing: the host is all that is known of the peer
    host, _, _ = route[1].rpartition(":")
    text = message[route.end() :]
    # a statement has its kind, a reason (none for a lost route), and the peer
    if lost := _LOST_ROUTE.search(text):
        server_name = lost[1]
        return Statement(LogKind.ROUTE_LOST, "", server_name or host)
    if certificate_error := _first_reason(text, _CERTIFICATE_ERRORS):
        return Statement(LogKind.ROUTE, f"TLS {certificate_error}", host)
    reason = _first_reason(text, _ROUTE_REASONS)
    return Statement(LogKind.ROUTE, reason, host) if reason else None


def _slow_request(message: str) -> Statement | None:
    return Statement(LogKind.STALLED, "requests") if "Internal subscription on " in message else None


def _denied_subject(message: str) -> Statement | None:
    denied = _DENIED.search(message)
    if denied is None:
        return None
    what = "publish" if denied["what"] == "Publish" else "subscribe"
    return Statement(LogKind.CLIENT_DENIED, f"{what} to {denied['subject']}", denied["program"] or denied["user"] or "")


def _slow_client(message: str) -> Statement | None:
    client = _CLIENT.search(message)
    return Statement(LogKind.OTHER, SLOW_CLIENT, client.expand(r"\g<host>,\g<account>,\g<name>")) if client else None


def _loaded_config(message: str) -> Statement:
    """Read the line of a start or a reload. ``about`` is the path of the file, and ``peer`` its digest."""
    path = re.search(r'Using configuration file: (.{0,4096}?) ?(?:\(sha256:|\\?"|$)', message)
    digest = re.search(r"sha256:[0-9a-f]{64}", message)
    kind = LineKind.CONFIG_FILE if path else LineKind.RELOADED
    return Statement(kind, path[1].strip() if path else "", digest[0] if digest else "")


def _cluster_ready(message: str) -> Statement | None:
    return None if _NOT_YET.search(message) else Statement(LineKind.QUORUM)


def _failed_store(message: str) -> Statement | None:
    # a JWT is in the resolver's directory, and open files are missing for connections too
    reason = None if ".jwt: " in message else store_reason(message)
    if reason is None or reason is FatalReason.OPEN_FILES:
        return None
    return Statement(LogKind.STORE, reason, QUOTA if "disk quota exceeded" in message else "")


def _refused_reload(message: str) -> Statement:
    refused = _REFUSED_RELOAD.search(message)
    return Statement(LogKind.RELOAD, refused[1].strip() if refused else "")


def _failed_bucket(message: str) -> Statement:
    bucket = _BUCKET.search(message) or _BUCKET_FIELD.search(message)
    return Statement(LogKind.BUCKET, bucket[1].removeprefix("KV_") if bucket else "")


def _no_jetstream(message: str) -> Statement | None:
    if "not enabled for account" not in message and not re.search(r"err_code\D{0,4}10039", message):
        return None
    if key := _ACCOUNT_KEY.search(message):
        return Statement(LogKind.ACCOUNT, key[0])
    name = _ACCOUNT_NAME.search(message)
    return Statement(LogKind.ACCOUNT, name[1] if name else "")


def _failed_dial(message: str) -> Statement:
    dialled = _DIALLED.search(message)
    reason = "TLS" if "tls:" in message or "x509:" in message else "unreachable"
    return Statement(LogKind.ROUTE, reason, dialled[1] if dialled else "")


def _deadline(message: str) -> Statement | None:
    return Statement(LogKind.QUORUM) if _OF_JETSTREAM.search(message) else None


_META_LEADER: Final = lazy_pattern(r"new metadata leader: ([^\s/\"\\]{1,255})")
_STREAM_LEADER: Final = lazy_pattern(r"new stream leader for '([^']{1,770})'")
_ROUTE: Final = lazy_pattern(
    r"([^\s\"=]{1,255}):\d{1,5} - rid:\d{1,18} - Route(?: connection created"
    r"|r connection closed: (Client Closed|Read|Write|Stale|Slow)[^-]{0,60}(?:- Remote: ([^\s\"\\]{1,255}))?)"
)
_EXIT: Final = lazy_pattern(r"(?i:symphony)\S*: Main process exited, code=(\w+), status=(\d{1,3})(?:/(\w{1,20}))?")


def _stream_leader(message: str) -> HistoryFact | None:
    match = _STREAM_LEADER.search(message)
    name = match[1].replace("\\u003e", ">").encode(errors="replace") if match else b""
    return HistoryFact(EntryKind.STREAM_LEADER, stream=zlib.crc32(name)) if name else None


def _meta_leader(message: str) -> HistoryFact | None:
    if leader := _META_LEADER.search(message):
        return HistoryFact(EntryKind.META_LEADER, leader[1])
    if "new remote metadata leader" in message:
        return HistoryFact(EntryKind.META_LEADER, "?")
    return HistoryFact(EntryKind.META_LEADER) if "Self is new JetStream cluster metadata leader" in message else None


def _route_fact(message: str) -> HistoryFact | None:
    match = _ROUTE.search(message)
    if match is None:
        return None
    host, close_reason, server_name = match.groups()
    kind = EntryKind.ROUTE_CLOSED if close_reason else EntryKind.ROUTE_OPENED
    return HistoryFact(kind, host.strip("[]"), server_name or "")


def _exit_fact(message: str) -> HistoryFact | None:
    """Return how Symphony's process has ended, from a line of systemd; ``None`` for the exit status 0."""
    match = _EXIT.search(message)
    if match is None:
        return None
    code, status, signal_name = match.groups()
    if status == "0":
        return None
    if code == "exited":
        return HistoryFact(EntryKind.EXITED, text=f"exit status {status}")
    kind = {"TERM": EntryKind.STOPPED, "KILL": EntryKind.KILLED}.get(signal_name)
    return HistoryFact(kind) if kind else HistoryFact(EntryKind.EXITED, text=f"signal {signal_name or status}")


def _fatal_fact(message: str) -> HistoryFact | None:
    if (statement := _fatal_statement(message)) is None:
        return None
    return (
        HistoryFact(EntryKind.OUT_OF_MEMORY)
        if "OOM killer" in message
        else HistoryFact(EntryKind.FATAL, text=statement.about)
    )


def _full_disk(message: str) -> HistoryFact | None:
    failure = _failed_store(message)
    return HistoryFact(EntryKind.DISK_FULL) if failure is not None and failure.about == FatalReason.DISK else None


def _reload_fact(message: str) -> HistoryFact:
    return HistoryFact(EntryKind.RELOAD_REFUSED, text=_refused_reload(message).about)


_STREAM: Final = r"'([^']{1,255} > [^']{1,510})'"

_START_FAILURES: Final = (
    "Failed at step ", "Failed to load environment files", "Control process exited", "start operation timed out",
    "start-pre operation timed out", "Start request repeated too quickly", "Dependency failed for ",
    "Assertion failed for ", "unmet condition check",
)  # fmt: skip
"""Why systemd has not started a unit, in the words of its job.c, service.c, unit.c and execute.c."""

MESSAGES: Final = (
    MessageRule(LogKind.STALLED, ("Readloop processing time",), on_routes=True),
    MessageRule(_slow_request, (" took too long: ",), on_routes=True),
    MessageRule(
        _route_problem,
        ("luster name", "has a duplicate name", "Route Error", "handshake error", "uthentication error",
         "uthentication timeout", "Unable to lookup account", "Mismatch route pool size",
         "connection closed: Read Error", "connection closed: Write Error", "connection closed: Stale Connection",
         "connection closed: Slow Consumer"),
        on_routes=True,
    ),
    MessageRule(ROUTE_ENDED, ("Client Closed - Remote: ",), r"Client Closed - Remote: (\S{1,255})", on_routes=True),
    MessageRule(_failed_client_handshake, ("TLS handshake error",), is_final=True),
    MessageRule(_slow_client, ("Slow Consumer Detected",)),
    MessageRule(_denied_subject, ("Publish Violation", "Subscription Violation")),
    MessageRule(_fatal_statement, ("FTL", "fatal", "panic: ", "OOM killer"), history=_fatal_fact),
    MessageRule(_fatal_statement, ("nats-server: ", "Can't start JetStream", "Error listening on ",
                                   "Unable to listen for ",
                     "oom-kill")),
    MessageRule(LineKind.STARTED, ("Starting nats-server",), history=EntryKind.STARTED),
    MessageRule(LineKind.READY, ("Server is ready",), history=EntryKind.READY),
    MessageRule(LineKind.STOPPED, ("Initiating Shutdown",), history=EntryKind.STOPPED),
    MessageRule(LineKind.STOPPED, ("Server Exiting",)),
    MessageRule(LineKind.LEADERLESS, ("no metadata leader",), history=EntryKind.NO_META_LEADER),
    MessageRule(LineKind.META_LEADER, ("new metadata leader", "cluster metadata leader")),
    MessageRule(LineKind.NEW_META_GROUP, ("JetStream cluster bootstrapping",)),
    MessageRule(LineKind.KNOWN_META_GROUP, ("JetStream cluster recovering state",)),
    MessageRule(_loaded_config, ("Reloaded server configuration",), history=EntryKind.RELOADED),
    MessageRule(_loaded_config, ("Using configuration file: ",)),
    MessageRule(LogKind.ORIGIN, ("websocket handshake error: origin not allowed",)),
    MessageRule(LogKind.REQUESTS, ("queue limit reached",), r"JetStream API (?:info )?queue limit reached"),
    MessageRule(_cluster_ready, ("Cluster ready", "Symphony ready")),
    MessageRule(LineKind.STORE, ("Store Directory: ",), r'Store Directory: +\\?"([^"\\]{1,4096})\\?"'),
    MessageRule(LineKind.CLIENT_PORT, ("Listening for client connections on ",), _LISTENING),
    MessageRule(LineKind.WEBSOCKET_PORT, ("Listening for websocket clients on ",), _LISTENING),
    MessageRule(LineKind.ROUTE_PORT, ("Listening for route connections on ",), _LISTENING),
    MessageRule(LineKind.RESOLVER, ("Managing all jwt in exclusive directory ",), r' directory ([^"\\]{1,4096})'),
    # before 2.11 a name can have several words. A logger may add fields such as key=value after it
    MessageRule(LineKind.NAMED, ("Name:   ",), r"(?:^|\s)Name: {3,}(\S{1,255}(?: [\w.-]{1,64}(?!\S)){0,8})"),
    MessageRule(LogKind.UNSUPPORTED, ("Detected unsupported stream",), f"Detected unsupported stream {_STREAM}"),
    MessageRule(_failed_store, ("ermission denied", "ead-only file system", "nput/output error",
                                "operation not permitted",
                            "storage directory is not ", "disk quota exceeded", " file handle")),
    MessageRule(_failed_store, ("no space left on device",), history=_full_disk),
    MessageRule(INTERNAL_CLIENT_CLOSED, ("JETSTREAM - maximum account active connections exceeded",)),
    MessageRule(LogKind.FILES, ("too many open files",)),
    MessageRule(INDEX_REBUILT, ("Recovering stream state from index errored",)),
    MessageRule(_refused_reload, ("Failed to reload server configuration",), history=_reload_fact),
    MessageRule(LogKind.STREAM_DELETED, ("Detected orphaned stream",), f"orphaned stream {_STREAM}",
            history=EntryKind.STREAM_DELETED),
    MessageRule(LogKind.STREAM_DELETED, ("Detected orphaned ",), f"orphaned durable consumer {_STREAM}", is_final=True),
    MessageRule(_unstored_jwt, (".jwt: ", "jwt store is full"), is_final=True),
    MessageRule(_failed_bucket, ("ailed to create KV",)),
    MessageRule(_no_jetstream, ("not enabled for account", "10039")),
    MessageRule(_failed_dial, ("Error trying to connect to route",)),
    MessageRule(
        LogKind.QUORUM,
        ("JetStream system temporarily unavailable", "has NO quorum, stalled",
         "not established contact with a meta leader", "Waiting for routing to be established"),
    ),
    MessageRule(_deadline, ("context deadline exceeded",)),
    MessageRule(None, ("new stream leader for",), history=_stream_leader),
    MessageRule(None, ("metadata leader",), history=_meta_leader),
    MessageRule(None, ("Detected another leader",), " - S-R", history=EntryKind.DEPOSED),
    MessageRule(None, ("has NO quorum, stalled",), "JetStream cluster stream '", history=EntryKind.STALLED),
    MessageRule(None, ("Route connection created", "Router connection closed"), history=_route_fact, on_routes=True),
    MessageRule(None, (", will be DISABLED",), "JetStream out of ", history=EntryKind.JETSTREAM_DISABLED),
    MessageRule(None, ("Suppressed ",), r"\d messages from \S*(?i:symphony(?!-doctor)|nats)",
                history=EntryKind.SUPPRESSED),
    MessageRule(START_FAILED, _START_FAILURES, f"({'|'.join(_START_FAILURES)})"),
    MessageRule(None, ("Main process exited",), history=_exit_fact),
    MessageRule(None, ("Stopping ",), r"^Stopping (?i:symphony)(?!-doctor)", history=EntryKind.STOPPED),
    MessageRule(None, ("Killed process ",), r"ut of memory: Killed process \d+ \((?:symphony(?!-doc)|nats-server)",
            history=EntryKind.KERNEL_KILL),
)  # fmt: skip
"""All messages that are read. The first row that matches a line decides."""

_AS_BYTES: Final = ('"MESSAGE":[', '"MESSAGE" : [')
"""journald writes a message with control characters as numbers, among which no fragment can be found."""


def fragments_of(messages: Iterable[MessageRule]) -> tuple[bytes, ...]:
    """Return the fewest fragments that find all lines of these messages, and all other warnings and errors."""
    message_fragments = chain.from_iterable(row.fragments for row in messages if row.states)
    return fewest_fragments([*message_fragments, *_AS_BYTES, *LEVEL_FRAGMENTS])


def fewest_fragments(fragments: Iterable[str]) -> tuple[bytes, ...]:
    """Return the fragments that contain no other one."""
    distinct_fragments = dict.fromkeys(fragments)

    def contains_another(fragment: str) -> bool:
        return any(other != fragment and other in fragment for other in distinct_fragments)

    return tuple(fragment.encode() for fragment in distinct_fragments if not contains_another(fragment))


_FRAGMENTS: Final = fragments_of(MESSAGES)


def finder(data: bytes) -> re.Pattern[bytes] | None:
    """Return a pattern for the message fragments that occur in these bytes; ``None`` if none occurs.

    A plain search for each fragment is far faster than one for all of them: most bytes hold none.
    """
    present = tuple(fragment for fragment in _FRAGMENTS if fragment in data)
    return _alternatives(present) if present else None


@lru_cache(maxsize=256)
def _alternatives(fragments: tuple[bytes, ...]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(map(re.escape, fragments)))


def is_quiet(message: str) -> bool:
    """Tell whether a message is of the level debug or trace."""
    start = message[:_MAX_LEVEL_OFFSET]
    return "[DBG]" in start or "[TRC]" in start or ("level" in start and _QUIET_LEVEL.search(start) is not None)


def is_of_route(message: str) -> bool:
    """Tell whether a message is about a route connection."""
    return " - rid:" in message and _RID.search(message) is not None


def read_message(message: str) -> Statement | None:
    """Return what a message states, or ``None`` if no row knows it. Debug and trace lines do not count."""
    if is_quiet(message):
        return None
    for fragment, row in _rows(is_route=is_of_route(message)):
        if fragment in message:
            statement = row.read(message)
            if statement is not None or row.is_final:
                return statement
    return None


@cache
def _rows(*, is_route: bool) -> tuple[tuple[str, MessageRule], ...]:
    """Return each fragment with its row: one flat loop is several times as fast as a loop for each row."""
    pairs: list[tuple[str, MessageRule]] = []
    for row in MESSAGES:
        if row.states and (row.on_routes or not is_route):
            pairs += ((fragment, row) for fragment in row.fragments)
    return tuple(pairs)
