"""Messages of nats-server and of Symphony: what each says that matters to the cluster.

They are known by fragments of their text: the same line has another prefix in every kind of log, or none.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum
from functools import lru_cache
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.log import FatalReason

_FRAGMENTS: Final = (
    b"JetStream system temporarily unavailable",
    b"context deadline exceeded",
    b"has NO quorum, stalled",
    b"Detected orphaned ",
    b"Store Directory: ",
    b"JetStream cluster bootstrapping",
    b"JetStream cluster recovering state",
    b"not established contact with a meta leader",
    b"Waiting for routing to be established",
    b"10039",
    b"not enabled for account",
    b"ailed to create KV",
    b"Cluster ready",
    b"Symphony ready",
    b"metadata leader",
    b"Starting nats-server",
    b"Name:   ",
    b"Initiating Shutdown",
    b"Server Exiting",
    b"Error trying to connect to route",
    b"luster name",
    b"has a duplicate name",
    b"Route Error",
    b"handshake error",
    b"uthentication error",
    b"uthentication timeout",
    b"Unable to lookup account",
    b"Mismatch route pool size",
    b"eload server configuration",
    b".jwt: ",
    b"jwt store is full",
    b"eloaded server configuration",
    b"too many open files",
    b"FTL",
    b"level=fatal",
    b'"level":"fatal"',
    b"panic: ",
    b"fatal error: ",
    b"nats-server: ",
    b"Can't start JetStream",
    b"OOM killer",
    b"oom-kill",
    b"Server is ready",
    b"ermission denied",
    b"ead-only file system",
    b"oo many open files",
    b"queue limit reached, dropping",
    b"Readloop processing time",
    b" took too long: ",
    b"connection closed: Read Error",
    b"connection closed: Write Error",
    b"connection closed: Stale Connection",
    b"connection closed: Slow Consumer",
    b"nput/output error",
    b"Detected unsupported stream",
    b"Publish Violation",
    b"Subscription Violation",
    b'"MESSAGE":[',
    b'"MESSAGE" : [',
)


def finder(data: bytes) -> re.Pattern[bytes] | None:
    """Return what finds the lines that can matter in these bytes; ``None`` where there are none.

    A plain search for each fragment is far faster than one for all of them: most bytes hold none.
    """
    present = tuple(fragment for fragment in _FRAGMENTS if fragment in data)
    return _alternatives(present) if present else None


@lru_cache(maxsize=256)
def _alternatives(fragments: tuple[bytes, ...]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(map(re.escape, fragments)))


class LineKind(StrEnum):
    """What a line says."""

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
    QUORUM_WAIT = "waits for quorum"
    NO_JETSTREAM = "account without JetStream"
    BUCKET_FAILED = "bucket not created"
    ROUTE_ERROR = "route error"
    ROUTE_LOST = "route lost"
    NEW_META_GROUP = "new meta group"
    KNOWN_META_GROUP = "known meta group"
    STREAM_DELETED = "stream deleted"
    STORE = "store"
    RELOADED = "configuration reloaded"
    RELOAD_REFUSED = "reload refused"
    JWT_NOT_STORED = "JWT not stored"
    NO_MORE_FILES = "too many open files"
    REQUESTS_DROPPED = "JetStream requests dropped"
    ORIGIN_REFUSED = "web page refused"
    STALLED = "server stalled"
    CLIENT_TLS = "client without TLS"
    CLIENT_DENIED = "client without permission"
    FATAL = "fatal"
    READY = "ready for clients"
    STORE_FAILED = "store failed"
    UNSUPPORTED = "unsupported stream"


class Statement(Struct, frozen=True):
    """What a message says: ``about`` which account, bucket, reason or route, and which ``peer``.

    Of a fatal line ``about`` is its message, and ``peer`` the ``FatalReason``.
    """

    said: LineKind
    about: str = ""
    peer: str = ""


REQUESTS: Final = "requests"
"""``about`` of a stall that affects single requests only, such as those to the JetStream API."""

_START: Final = 200
_ROUTE_MARK: Final = lazy_pattern(rb"rid:(\d{1,18}) - Route(?: connection (created)|r connection closed)")
_LOADING: Final = b" for stream '"
_LOADING_MARK: Final = lazy_pattern(
    rb"(Starting restore|Restored [^'\n]{1,40}) for stream '([^'\n]{1,255} (?:>|\\u003e) [^'\n]{1,510})'"
)
_QUIET_LEVEL: Final = lazy_pattern(r'\blevel"?[=:] ?"?(?:debug|trace)\b', re.IGNORECASE)
_NAME: Final = lazy_pattern(r"(?:^|\s)Name: {3,}(\S{1,255})")
_RID: Final = lazy_pattern(r"(\S{1,255}) - rid:\d{1,18} - ")
_DIALLED: Final = lazy_pattern(r"dial \w+:? (?:lookup )?(\[[^\]\s]{1,64}\]:\d+|[^\s:]{1,255}(?::\d+)?)")
_ACCOUNT_KEY: Final = lazy_pattern(r"\bA[A-Z2-7]{55}\b")
_ACCOUNT_NAME: Final = lazy_pattern(r"""\baccount(?:Name)?["']?[=:] ?["']?([A-Za-z0-9_.@-]{1,128})""")
_BUCKET: Final = lazy_pattern(
    r"""ailed to create KV(?: bucket)?:? ["'\\]*(?!context\b|bucket\b|store\b|error\b|\w+=)([A-Za-z0-9_-]{1,255})"""
)
_ORPHAN: Final = lazy_pattern(r"Detected orphaned (?:stream|durable consumer) '([^']{1,255} > [^']{1,510})'")
_TLS_CLIENT: Final = lazy_pattern(r"(?:^|\s)(\S{1,255}):\d{1,5}(?: - [cw]id:\d|: )")
_TLS_REASONS: Final = (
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
_LOST_ROUTE: Final = lazy_pattern(
    r"^Router connection closed: (?:Read|Write|Stale|Slow)[^-]{1,60}(?:- Remote: (\S{1,255}))?"
)
_UNSUPPORTED: Final = lazy_pattern(r"Detected unsupported stream '([^']{1,255} > [^']{1,510})'")
_STORE: Final = lazy_pattern(r'Store Directory: +\\?"([^"\\]{1,4096})\\?"')
_REFUSED_RELOAD: Final = lazy_pattern(r"Failed to reload server configuration: (.{1,4096}?)(?:: old=|$)", re.DOTALL)
"""The reason alone: the old and the new value behind it may hold passwords."""
_JWT_FILE: Final = lazy_pattern(
    r"\b(?:open|write|rename|create|mkdir) (/[^\x00\n]{0,4095}?)/(A[A-Z2-7]{55})\.jwt: (?!no such file or directory)"
)
"""A server that looks for an account which it does not have says that there is no such file: that is no fault."""
_FULL_RESOLVER: Final = lazy_pattern(r"(?:- (A[A-Z2-7]{55}) - |: )jwt store is full")
_BUCKET_FIELD: Final = lazy_pattern(r"""\b(?:bucket|name|kv)["']?[=:] ?["']?([A-Za-z0-9_-]{1,255})""")
_QUORUM_WAIT: Final = (
    "JetStream system temporarily unavailable",
    "has NO quorum, stalled",
    "not established contact with a meta leader",
    "Waiting for routing to be established",
)
# a time out of Go's HTTP client: an identity provider or a download that is slow, not JetStream
_OTHER_DEADLINE: Final = ("http://", "https://", "Client.Timeout")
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
# what a port scan, a health check of a load balancer or our own look at a certificate leaves behind on a route port
_PROBED: Final = (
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
_OF_STORE: Final = lazy_pattern(r"JetStream|RAFT \[|[Ff]ilestore|_js_|/jetstream/")


def store_reason(message: str) -> FatalReason | None:
    """Return why a server cannot read or write its store, where that is what a message tells."""
    reason = fatal_reason(message) if _OF_STORE.search(message) else None
    return reason if reason in STORE_REASONS else None


def _fatal(message: str) -> Statement | None:
    refused = _REFUSED_CONFIGURATION.search(message)
    found = refused or _FATAL.search(message)
    if found is None:
        return None
    text = next(each for each in found.groups() if each is not None).strip()
    reason = fatal_reason(text)
    if refused and reason is FatalReason.OTHER:
        reason = FatalReason.CONFIGURATION
    return Statement(LineKind.FATAL, text, reason)


def route_marks(data: bytes) -> Iterator[tuple[int, Statement]]:
    """Give the routes that were made and closed, each with its place in the bytes.

    Where routes fail most lines are such ones, so they are read without their wrapping.
    """
    for mark in _ROUTE_MARK.finditer(data):
        yield mark.start(), Statement(LineKind.ROUTE_MADE if mark[2] else LineKind.ROUTE_CLOSED, mark[1].decode())


def loading_marks(data: bytes, *, mixed: bool) -> Iterator[tuple[int, Statement]]:
    """Give the streams that a server begins to load and has loaded, each with its place in the bytes.

    A server loads all streams before it is ready. What it loaded before that is left out, unless lines of several
    servers are ``mixed``: a start can load 100,000 streams.
    """
    last = data.rfind(_LOADING)
    if last < 0 or (not mixed and data.rfind(b"Server is ready") > last):
        return
    for mark in _LOADING_MARK.finditer(data):
        stream = mark[2].decode("utf-8", "replace").replace("\\u003e", ">")
        yield mark.start(), Statement(LineKind.LOADING if mark[1].startswith(b"Starting") else LineKind.LOADED, stream)


def last_start(data: bytes, end: int) -> bytes | None:
    """Return the lines from the last start of a server up to ``end``; ``None`` where it is not in these bytes."""
    begin = data.rfind(b"Starting nats-server", 0, end)
    return data[begin:end] if begin >= 0 else None


def stored_streams(start: bytes) -> frozenset[str]:
    """Return the streams, by account and name, that a server found on its disk in the lines of one start."""
    return frozenset(
        mark[2].decode("utf-8", "replace").replace("\\u003e", ">") for mark in _LOADING_MARK.finditer(start)
    )


def read_message(message: str) -> Statement | None:
    """Tell what a message says; ``None`` where it says nothing of interest. Debug and trace lines do not count."""
    start = message[:_START]
    if "[DBG]" in start or "[TRC]" in start or ("level" in start and _QUIET_LEVEL.search(start)):
        return None
    if "Readloop processing time" in message:
        return Statement(LineKind.STALLED)
    if "Internal subscription on " in message and " took too long: " in message:
        return Statement(LineKind.STALLED, REQUESTS)
    if " - rid:" in message and (route := _RID.search(message)) is not None:
        return _of_route(message[route.end() :], route[1])
    if "TLS handshake error" in message:
        return _of_tls_client(message)
    if " Violation - " in message and (denied := _DENIED.search(message)) is not None:
        what = "publish" if denied["what"] == "Publish" else "subscribe"
        return Statement(
            LineKind.CLIENT_DENIED, f"{what} to {denied['subject']}", denied["program"] or denied["user"] or ""
        )
    return _fatal(message) or _mark(message) or _of_store(message) or _complaint(message)


_MARKS: Final = (
    ("Starting nats-server", LineKind.STARTED),
    ("Server is ready", LineKind.READY),
    ("Initiating Shutdown", LineKind.STOPPED),
    ("Server Exiting", LineKind.STOPPED),
    ("no metadata leader", LineKind.LEADERLESS),
    ("new metadata leader", LineKind.META_LEADER),
    ("cluster metadata leader", LineKind.META_LEADER),
    ("JetStream cluster bootstrapping", LineKind.NEW_META_GROUP),
    ("JetStream cluster recovering state", LineKind.KNOWN_META_GROUP),
    ("Reloaded server configuration", LineKind.RELOADED),
    ("websocket handshake error: origin not allowed", LineKind.ORIGIN_REFUSED),
    ("JetStream API queue limit reached", LineKind.REQUESTS_DROPPED),
    ("JetStream API info queue limit reached", LineKind.REQUESTS_DROPPED),
)


def _mark(message: str) -> Statement | None:
    kind = next((kind for fragment, kind in _MARKS if fragment in message), None)
    if kind is not None:
        return Statement(kind)
    if ("Cluster ready" in message or "Symphony ready" in message) and not _NOT_YET.search(message):
        return Statement(LineKind.QUORUM)
    store = _STORE.search(message)
    if store is not None:
        return Statement(LineKind.STORE, store[1])
    named = _NAME.search(message)
    return Statement(LineKind.NAMED, named[1]) if named else None


def _of_store(message: str) -> Statement | None:
    if ".jwt: " in message:
        return None  # that is the resolver's directory
    unsupported = _UNSUPPORTED.search(message)
    if unsupported is not None:
        return Statement(LineKind.UNSUPPORTED, unsupported[1])
    reason = store_reason(message)
    if reason in {None, FatalReason.OPEN_FILES}:
        return None  # open files are missing for connections too
    return Statement(LineKind.STORE_FAILED, reason)


def _of_tls_client(message: str) -> Statement | None:
    reason = next((reason for mark, reason in _TLS_REASONS if mark in message), None)
    client = _TLS_CLIENT.search(message)
    return Statement(LineKind.CLIENT_TLS, reason, client[1]) if reason and client else None


def _complaint(message: str) -> Statement | None:
    if "too many open files" in message:
        return Statement(LineKind.NO_MORE_FILES)
    if "Failed to reload server configuration" in message:
        refused = _REFUSED_RELOAD.search(message)
        return Statement(LineKind.RELOAD_REFUSED, refused[1].strip() if refused else "")
    if "Detected orphaned " in message:
        orphan = _ORPHAN.search(message)
        return Statement(LineKind.STREAM_DELETED, orphan[1]) if orphan else None
    if ".jwt: " in message or "jwt store is full" in message:
        return _unstored_jwt(message)
    if "ailed to create KV" in message:
        found = _BUCKET.search(message) or _BUCKET_FIELD.search(message)
        return Statement(LineKind.BUCKET_FAILED, found[1].removeprefix("KV_") if found else "")
    if "not enabled for account" in message or re.search(r"err_code\D{0,4}10039", message):
        key = _ACCOUNT_KEY.search(message)
        name = None if key else _ACCOUNT_NAME.search(message)
        return Statement(LineKind.NO_JETSTREAM, key[0] if key else name[1] if name else "")
    if "Error trying to connect to route" in message:
        dialled = _DIALLED.search(message)
        reason = "TLS" if "tls:" in message or "x509:" in message else "unreachable"
        return Statement(LineKind.ROUTE_ERROR, reason, dialled[1] if dialled else "")
    if any(fragment in message for fragment in _QUORUM_WAIT):
        return Statement(LineKind.QUORUM_WAIT)
    if "context deadline exceeded" in message and not any(each in message for each in _OTHER_DEADLINE):
        return Statement(LineKind.QUORUM_WAIT)
    return None


def _unstored_jwt(message: str) -> Statement | None:
    if denied := _JWT_FILE.search(message):
        return Statement(LineKind.JWT_NOT_STORED, denied[2], denied[1])
    full = _FULL_RESOLVER.search(message)
    return Statement(LineKind.JWT_NOT_STORED, full[1] or "") if full else None


def _of_route(message: str, address: str) -> Statement | None:
    if any(each in message for each in _PROBED):
        return None
    # the port of a connection that came in means nothing: the host is all that is known of the peer
    host = address.rpartition(":")[0]
    lost = _LOST_ROUTE.search(message)
    if lost is not None:
        return Statement(LineKind.ROUTE_LOST, "", lost[1] or host)
    return next(
        (Statement(LineKind.ROUTE_ERROR, reason, host) for mark, reason in _ROUTE_REASONS if mark in message), None
    )
