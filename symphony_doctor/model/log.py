"""The digest of a node's log: the events that matter to the cluster, with their counts and times."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.log_history import History


class LogKind(StrEnum):
    """The kind of an event in a log. It determines the meaning of ``LogEvent.about`` and ``LogEvent.peer``.

    - quorum: JetStream waits for its quorum.
    - account: an account has no JetStream (err_code 10039). ``about`` is its key or name.
    - bucket: a key-value bucket was not created. ``about`` is its name.
    - route: a route is refused or not made. ``about`` is the reason; a second word after ``TLS`` states why a
      certificate was refused.
    - route-lost: the connections of a route to ``peer`` broke. Those that break together count once.
    - stream-deleted: the server deleted a stream that the meta group did not know. ``about`` is its account and
    name.
      ``peer`` is ``NEW_META_GROUP`` if the server had just begun a new meta group, or had run without one.
    - meta-leader: the meta group has a new leader. Only frequent changes are a problem.
    - reload: the server refused to reload its configuration. ``about`` is the reason. Only the last refusal since
    the
      start is kept.
    - files: the server cannot open another file or connection.
    - requests: the server dropped requests to the JetStream API, because too many were waiting.
    - origin: the server refused a browser, because the address of its page is not allowed for WebSockets.
    - stalled: the server needed more than 2 seconds to process the data from one connection, or single ``requests``.
    - client-tls: the TLS handshake with a client failed. ``about`` is ``untrusted`` (the client does not trust the
      certificate), ``time`` (the client finds it expired), ``no certificate``, ``no TLS``, ``old version``, or
      ``client`` and a word for a refused client certificate. ``peer`` is the client's host.
    - client-denied: a client may not do something. ``about`` is such as ``publish to orders.new``. ``peer`` is the
      name that the client gives itself, else its user.
    - resolver: the server cannot store or read the JWT of an account. ``about`` is its key. ``peer`` is the
      directory; empty if the resolver is full.
    - store: the server cannot read or write its store. ``about`` is a ``FatalReason``. ``peer`` is ``QUOTA`` if a
      quota is exceeded.
    - unsupported: the server is too old for a stream. ``about`` is its account and name.
    - other: any other known problem. ``about`` is its name in the table of messages, and ``peer`` is the value that
      the table takes from the line.
    """

    QUORUM = "quorum"
    ACCOUNT = "account"
    BUCKET = "bucket"
    ROUTE = "route"
    ROUTE_LOST = "route-lost"
    STREAM_DELETED = "stream-deleted"
    META_LEADER = "meta-leader"
    RELOAD = "reload"
    RESOLVER = "resolver"
    FILES = "files"
    REQUESTS = "requests"
    ORIGIN = "origin"
    STALLED = "stalled"
    CLIENT_TLS = "client-tls"
    CLIENT_DENIED = "client-denied"
    STORE = "store"
    UNSUPPORTED = "unsupported"
    OTHER = "other"


NEW_META_GROUP: Final = "new meta group"
SLOW_CLIENT: Final = "client consumer"  # words that --anonymize keeps; its ``peer`` is HOST,ACCOUNT,NAME
QUOTA: Final = "quota"
INTERNAL_CLIENT_CLOSED: Final = "stream client closed"  # by the connection limit of its account
INDEX_REBUILT: Final = "stream index"
START_FAILED: Final = "start failed"  # by systemd; its ``peer`` tells the steps of one attempt apart
ROUTE_ENDED: Final = "route closed"  # its ``peer`` is the server that closed the route, as at its shutdown

_REFUSALS: Final = {
    "name already in use": "name",
    "subjects overlap": "subjects",
    "no suitable peers": "peers",
    "insufficient": "storage",
    "maximum number of streams": "stream limit",
    "resource limits exceeded": "storage limit",
}
"""Errors of the JetStream API that a retry cannot repair (errors.json of nats-server)."""


class FatalReason(StrEnum):
    """The reason why a server exited or did not start, from its last fatal line."""

    CONFIGURATION = "configuration"
    PERMISSION = "permission"
    READ_ONLY = "read-only file system"
    ADDRESS_IN_USE = "address in use"
    FOREIGN_ADDRESS = "address of another host"
    SNAPSHOT = "corrupt snapshot"
    ENCRYPTION = "encryption key"
    """The store is encrypted with another key than jetstream.key, or nats.config has none."""
    OPEN_FILES = "open files"
    DISK = "disk full"
    MEMORY = "memory"
    DEVICE = "input/output error"
    STALE_MOUNT = "stale mount"
    """The server of a network file system has lost the directory, as after its restart or a restore."""
    OTHER = "other"


def failed_path(text: str) -> str:
    """Return the path on which an operation failed, as a line has it; empty if the line names none."""
    match = re.search(r"\b(?:open|write|mkdir|rename|create|remove|lstat|stat) ([^\s:]{0,255}/.{1,4095}?): ", text)
    return match[1] if match else ""


class FatalLine(Struct, frozen=True):
    """The fatal line that a log ends with. ``text`` is its message, masked and truncated; ``at`` is in Unix seconds.

    With ``is_starting``, the server was started again after this line, and is not ready yet. With ``is_corrected``, the
    owner, file, setting or port that the line is about has changed since, so that a start can succeed.
    """

    reason: FatalReason
    text: str
    where: str
    at: float | None
    is_starting: bool = False
    is_corrected: bool = False

    @property
    def port(self) -> int | None:
        """The port that the line names, if any."""
        match = re.search(r':(\d{1,5})[:," ]', self.text)
        return int(match[1]) if match else None

    @property
    def path(self) -> str:
        """The absolute path on which an operation failed; empty if the line names none."""
        path = failed_path(self.text)
        return path if path.startswith("/") else ""

    @property
    def is_about_listening(self) -> bool:
        """Whether the server failed to open a port."""
        return "istening on" in self.text or "Unable to listen for " in self.text

    @property
    def may_be_read_only(self) -> bool:
        """Whether the line has the words that a server uses both for a wrong owner and for a read-only file system."""
        return "not writable" in self.text


class LogEvent(Struct, frozen=True):
    """All log lines about one problem since the last server start.

    ``count``, ``first_at`` and ``last_at`` (Unix seconds, ``None`` without timestamps) describe the last episode. An
    episode begins after quorum is reached, after a long pause, or after the routes reconnect. ``count`` is 0 if no line
    came since then; ``total`` counts all lines read. ``text`` is the last line, masked and truncated, and ``where`` its
    location. ``routes_since`` counts the routes that opened after the last line and are still open. ``times`` are
    those of the last 20 lost routes, and empty for other kinds. With ``is_corrected``, the server could not use its
    store, and the owners and modes there have been corrected since.
    """

    kind: LogKind
    about: str
    peer: str
    count: int
    total: int
    first_at: float | None
    last_at: float | None
    text: str
    where: str
    routes_since: int = 0
    times: tuple[float, ...] = ()
    is_corrected: bool = False

    @property
    def error(self) -> str:
        """The innermost error of the last line, such as ``permission denied``."""
        return self.text.rpartition(": ")[2].rpartition(" - ")[2]

    @property
    def refusal(self) -> str:
        """Why JetStream permanently refused a stream; empty if the last line names no such reason.

        It is ``name``, ``subjects``, ``peers``, ``storage``, ``stream limit`` or ``storage limit``.
        """
        return next((reason for error, reason in _REFUSALS.items() if error in self.text), "")

    @property
    def lasted(self) -> float | None:
        """The seconds between the first and the last line, or ``None`` if they have no timestamps."""
        return None if self.first_at is None or self.last_at is None else self.last_at - self.first_at


class RepeatedLine(Struct, frozen=True):
    """A warning or an error that has no ``LogKind``, and that a server repeated since its start or a long pause.

    ``pattern`` is its words without names and numbers. ``account``, ``stream`` and ``raft_group`` name its object. If
    all three are empty, it stands for all lines with this pattern. ``text`` is the last line, masked and truncated,
    ``message`` the same without the connection, and ``where`` its location. ``first_at`` is the time of the first line,
    and ``times`` are those of the last 20, in Unix seconds. With ``is_routine``, healthy servers write such lines for
    some time after a start, an election or a peak of load. With ``is_refusal``, the server disconnected a client.
    """

    pattern: str
    account: str
    stream: str
    raft_group: str
    count: int
    first_at: float | None
    times: tuple[float, ...]
    text: str
    message: str
    where: str
    is_routine: bool = False
    is_refusal: bool = False
    is_of_server: bool = True
    """false if Symphony itself may have written it; its lines are not documented"""

    @property
    def request_flaw(self) -> str:
        """Why a JetStream request is invalid: ``field`` if one is unknown, else ``json``. Empty for other lines."""
        flaw = "field" if "unknown field" in self.pattern else "json"
        return flaw if "Invalid JetStream request" in self.pattern else ""


class StartSettings(Struct, frozen=True):
    """The settings that a server has logged at its last start. A port is ``None`` if it was not opened."""

    client: Listen | None = None
    websocket: Listen | None = None
    route: Listen | None = None
    resolver_directory: str = ""
    former_resolver_directory: str = ""
    """the last other directory of account JWTs, from an earlier start"""
    store: str = ""
    """the jetstream directory; empty without JetStream"""
    config_file: str | None = None
    """empty if the program has given its server no file; ``None`` in older bundles"""
    digest: str = ""
    """of that file; servers log it from 2.11 on"""
    reloaded_at: float | None = None
    """the last reload that the server has accepted since"""
    reloaded_digest: str = ""


class Log(Struct, frozen=True):
    """The digest of a log. Times are Unix seconds, ``None`` if the log does not contain them.

    ``first_at`` and ``last_at`` are the timestamps of the first and last lines read. ``started_at`` is the last server
    start. ``quorum_at`` and ``quorum_lost_at`` are when the server last reached and lost a quorum after that start.
    With ``stopped``, the log ends with an orderly stop. With ``truncated``, older lines were not read.
    ``store_directories`` are those that the server has used, the latest last. ``fatal`` is the last fatal line, unless
    the server was ready for clients after it. With ``is_original``, a server on this machine wrote the file; it is not
    a copy. ``former_names`` are the server names of earlier starts, or of other servers that log to the same file.

    ``starts`` are the latest starts, and ``crashes`` those that followed a run without an orderly stop. ``loading`` are
    the streams, by account and name, that the server has begun to load since its start. It opens its ports when all are
    loaded. ``interrupted`` are the latest starts that followed a run which ended while loading. ``made_alone`` are
    streams that were created while the server ran standalone, and that it loaded when it rejoined. The server deletes
    them, sometimes without a log line.

    ``repeated`` are the other warnings and errors; ``None`` if unknown, as in older bundles. ``routed_at`` is when the
    server last opened routes that are still open. ``history`` covers earlier runs too; older bundles have none.
    """

    path: str
    service: str
    server_name: str
    host: str
    first_at: float | None
    last_at: float | None
    started_at: float | None
    quorum_at: float | None
    quorum_lost_at: float | None
    stopped: bool
    truncated: bool
    events: tuple[LogEvent, ...]
    store_directories: tuple[str, ...] = ()
    fatal: FatalLine | None = None
    is_original: bool = False
    former_names: tuple[str, ...] = ()
    crashes: tuple[float, ...] = ()
    starts: tuple[float, ...] = ()
    loading: tuple[str, ...] = ()
    interrupted: tuple[float, ...] = ()
    made_alone: tuple[LogEvent, ...] = ()
    repeated: tuple[RepeatedLine, ...] | None = None
    routed_at: float | None = None
    history: History | None = None
    client_port: int | None = None
    websocket_port: int | None = None
    """the ports that the server has opened last"""
    last_errors: tuple[RepeatedLine, ...] = ()
    """the latest warnings and errors since the start that are too rare for ``repeated``, except routine ones"""
    started_with: StartSettings | None = None
    """``None`` if the log does not go back to the last start"""

    def since(self, at: float) -> Log:  # a released name
        """Return the digest without the events that last occurred before ``at``, in Unix seconds."""
        events = tuple(event for event in self.events if event.last_at is None or event.last_at >= at)
        if self.repeated is None:
            return replace(self, events=events)
        repeated = tuple(line for line in self.repeated if max(line.times, default=at) >= at)
        return replace(self, events=events, repeated=repeated)
