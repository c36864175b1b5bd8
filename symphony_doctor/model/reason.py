"""Reasons why evidence is missing, and the one place that turns a reason into a sentence."""

from __future__ import annotations

from enum import StrEnum
from typing import Self

from symphony_doctor.model.offers import node_options


class EvidenceState(StrEnum):
    """Conclusion from a piece of missing evidence.

    ``ABSENT`` is evidence in itself (the file is not there, the key is not set);
    the others are lack of evidence, and nothing may be concluded from them.
    """

    ABSENT = "absent"
    NOT_ASKED = "not asked"
    DENIED = "denied"
    TIMED_OUT = "timed out"
    UNREACHABLE = "unreachable"
    UNREADABLE = "unreadable"
    TOO_LARGE = "too large"
    INTERRUPTED = "interrupted"
    CONTRADICTORY = "contradictory"
    """it changed while it was read, in both attempts"""


class Reason(StrEnum):
    """The exact cause of missing evidence. Code decides by these values, never by the sentences made of them."""

    state: EvidenceState
    pattern: str

    def __new__(cls, value: str, state: EvidenceState, pattern: str) -> Self:
        """Create a reason with its stored ``value``, its ``state`` and the ``pattern`` of its sentence."""
        reason = str.__new__(cls, value)
        reason._value_ = value
        reason.state = state
        reason.pattern = pattern
        return reason

    REFUSED = "connection refused", EvidenceState.UNREACHABLE, "{where} refuses connections"
    """The host responds, but nothing listens on the port."""
    UNRESOLVED = "name does not resolve", EvidenceState.UNREACHABLE, "{where} does not resolve"
    INVALID_HOST = "invalid host name", EvidenceState.UNREACHABLE, "{where} is not a valid host name"
    INVALID_PORT = (
        "invalid port",
        EvidenceState.UNREACHABLE,
        "{where} is not a valid address: expected a port from 1 to 65535",
    )
    NO_ROUTE = "no route to host", EvidenceState.UNREACHABLE, "{where} is unreachable: no route to host"
    RESET = "connection reset", EvidenceState.UNREACHABLE, "{where} resets connections"
    CLOSED = "connection closed", EvidenceState.UNREADABLE, "{where} closes connections without a response"
    UNREACHABLE = "unreachable", EvidenceState.UNREACHABLE, "{where} is unreachable: {detail}"
    """A connection failed with a system error that has no specific reason. The detail is that error."""
    CONNECT_TIMED_OUT = (
        "connection timed out",
        EvidenceState.TIMED_OUT,
        "{where} does not accept a connection in time: the host is down, or a firewall drops packets",
    )
    NO_RESPONSE = "no response", EvidenceState.TIMED_OUT, "{where} accepts connections but does not respond"
    """The port accepts connections, but the server does not respond: it hangs."""
    SERVER_DOWN = "server is down", EvidenceState.UNREACHABLE, "its server is down"
    NO_POD = "no pod", EvidenceState.UNREACHABLE, "its pod does not exist"

    CONNECTION_FAILED = "connection failed", EvidenceState.UNREACHABLE, "{where}: the connection failed ({detail})"
    CONNECTION_LOST = "connection lost", EvidenceState.UNREACHABLE, "{where}: the connection was lost ({detail})"
    NO_RESPONDER = "no responder", EvidenceState.UNREACHABLE, "{where}: the server no longer responds to requests"
    """A server that responded earlier no longer listens for requests."""
    REQUEST_TIMED_OUT = "request timed out", EvidenceState.TIMED_OUT, "{where} did not respond in time"
    CREDENTIALS_REFUSED = "credentials refused", EvidenceState.DENIED, "{where} rejected the credentials ({name})"
    """The name is that of the credentials."""

    IDENTITY_REFUSED = "identity refused", EvidenceState.DENIED, "{where} rejected a user signed by a seed in {name}"
    """The name is the file of the seed."""

    NO_META_LEADER = "no meta leader", EvidenceState.UNREACHABLE, "{where}: JetStream system temporarily unavailable"

    CREDENTIALS_EXPIRED = (
        "credentials expired",
        EvidenceState.DENIED,
        "{where} rejected the credentials ({name}): their user JWT has expired",
    )
    """The name is that of the credentials."""

    TOO_MANY_CLIENTS = "too many clients", EvidenceState.DENIED, "{where} refuses new clients: {detail}"
    """The detail is the server's message about the limit."""

    LOGIN_REFUSED = "login refused", EvidenceState.DENIED, "{where} refused the login: {detail}"
    """The detail is the server's error, which is neither about the credentials nor about a limit of connections."""

    NOT_ALLOWED = "request not allowed", EvidenceState.DENIED, "{where}: the credentials do not allow this request"
    """The user may send other requests to the system account."""

    NOT_ACCEPTED = "credentials not accepted", EvidenceState.DENIED, "no server accepts the credentials in {name}"
    """The name is that of the credentials."""

    ACCOUNT_LIMIT = "limit of the account", EvidenceState.DENIED, "the account does not allow it: {detail}"
    """The detail is the server's message about the limit."""

    NO_ORDINARY_USER = (
        "no ordinary user",
        EvidenceState.DENIED,
        "no user of an ordinary account, and no readable seed. Use --creds with `cirata nats credentials`",
    )

    NOT_SYSTEM_ACCOUNT = (
        "not the system account",
        EvidenceState.DENIED,
        "{name} belongs to {detail}, which is not the system account; use system-account credentials",
    )
    """The name is that of the credentials, the detail that of their account."""
    NO_TLS = "no TLS", EvidenceState.ABSENT, "{where} does not use TLS"
    UNEXPECTED_RESPONSE = "unexpected response", EvidenceState.UNREADABLE, "{where} returned {detail}"
    """The detail describes the response, with the message of the server or the parser."""
    NO_SERVICE = "no service", EvidenceState.UNREACHABLE, "{where}: no service responds for account {name}"
    """The name is the account that has no service for the request."""
    NO_CONNECTION = "no connection", EvidenceState.UNREACHABLE, "{where}: {detail}"
    """A server, a host or a container cannot be reached. The detail is the cause, often with a remedy."""

    NO_SHELL = (
        "no shell",
        EvidenceState.UNREACHABLE,
        "{where}: the image has no shell. The doctor needs sh, tar and find in the container. Use {detail}",
    )
    """The detail is the option that reads the same files in another way."""

    NOT_FOUND = "not found", EvidenceState.ABSENT, "{where} does not exist"
    PERMISSION_DENIED = (
        "permission denied",
        EvidenceState.DENIED,
        "{where}: permission denied; run as its owner or as root",
    )
    REMOTE_PERMISSION_DENIED = (
        "permission denied on another host",
        EvidenceState.DENIED,
        "{where}: permission denied on its host; connect as its owner, or read with --sudo",
    )
    KUBERNETES_PERMISSION = (
        "Kubernetes permission missing",
        EvidenceState.DENIED,
        "{where}: your Kubernetes user cannot {detail}. Check it with `kubectl auth can-i {detail}`",
    )
    """The detail is the verb, the resource and the namespace, as ``kubectl auth can-i`` takes them."""

    LINK_NOT_FOLLOWED = (
        "link not followed",
        EvidenceState.DENIED,
        "{where} is behind a link to {detail}, which is not trusted. Run the doctor as the node's owner",
    )
    """Only in the bundles and reports of earlier versions. The detail is the target."""

    SERVICE_DENIED = (
        "closed to the service",
        EvidenceState.DENIED,
        "{where}: the user that runs Symphony may not read it. Check its owner and its mode",
    )

    LINK_LOOP = "loop of symbolic links", EvidenceState.UNREADABLE, "{where} is a loop of symbolic links"
    DATA_NOT_FOUND = (
        "data directory not found",
        EvidenceState.NOT_ASKED,
        "{detail} is not in {where}, and no unit or process shows the working directory of the server",
    )
    """The detail is the path in nats.config."""

    ONLY_DATA = (
        "data directory without configuration",
        EvidenceState.DENIED,
        "{where} has data but no configuration. Use --node with the directory of symphony.config and nats.config",
    )

    NO_DIRECTORY_IN_PATH = (
        "part of the path is not a directory",
        EvidenceState.UNREADABLE,
        "{where}: part of the path is not a directory; expected {detail}",
    )
    """The detail is the kind of file that was expected at the path."""
    TOO_MANY_ENTRIES = "too many entries", EvidenceState.TOO_LARGE, "{where} contains more than {detail} entries"
    """The detail is the largest number that is read."""
    READ_TIMED_OUT = "read timed out", EvidenceState.TIMED_OUT, "{where} could not be read in time"
    LOG_TIMED_OUT = "log timed out", EvidenceState.TIMED_OUT, "the log ({detail}) could not be read in time"
    TIMED_OUT = "timed out", EvidenceState.TIMED_OUT, "{where}: timed out {detail}"
    """The detail is the step that did not end in time, as in "during the login"."""
    PARTLY_READ = "partly read", EvidenceState.TIMED_OUT, "{detail}"
    """The detail is how much was read, and what to try."""
    UNREADABLE = "unreadable", EvidenceState.UNREADABLE, "{where}: {detail}"
    """The detail is the error, often the message of the operating system."""
    INVALID = "invalid", EvidenceState.UNREADABLE, "{detail}"
    """The detail is the message of a parser, including the location."""
    WRONG_KIND = "wrong kind", EvidenceState.UNREADABLE, "{where} is {detail}"
    """The path or the port exists, but is not of the expected kind. The detail names both kinds."""
    TOO_LARGE = "too large", EvidenceState.TOO_LARGE, "{where} is too large: {detail}"
    """The detail is the size and the limit."""
    NOT_READ = "not read", EvidenceState.NOT_ASKED, "{where} {detail}"
    """The doctor does not read it, or cannot reach it from this machine. The detail is the cause."""
    ENCRYPTED = "encrypted", EvidenceState.NOT_ASKED, "the store is encrypted; only the server can read it"
    CHANGING = "changed while it was read", EvidenceState.CONTRADICTORY, "{where} changed while it was read"
    INCOMPLETE_CONFIG = "incomplete configuration", EvidenceState.UNREACHABLE, "nats.config: {detail}"
    """The detail is which included files and variables of nats.config are unknown."""
    SET_BY_SYMPHONY = "set by Symphony", EvidenceState.NOT_ASKED, "Symphony does not take {detail} from nats.config"
    """The program sets these options of its server itself, and no source shows their values."""
    NOT_MOUNTED = "not mounted", EvidenceState.NOT_ASKED, "{where} cannot be read in the container: it is not mounted"
    """A path in a container is on no volume and no host directory, so it is lost with the container."""

    INTERRUPTED = "interrupted", EvidenceState.INTERRUPTED, "interrupted before it was read"
    OFFLINE = "offline", EvidenceState.NOT_ASKED, "no network (--offline)"
    NOT_FORWARDED = "not forwarded", EvidenceState.NOT_ASKED, "{detail}, and this machine cannot reach the ports"
    """The doctor runs outside the cluster, where a firewall may block it. The detail is why SSH does not help."""
    NO_CREDENTIALS = "no credentials", EvidenceState.NOT_ASKED, "no access to the system account"
    NO_DIRECTORY = "no directory given", EvidenceState.NOT_ASKED, "its files were not read ({options})"
    NOT_GIVEN = "not given", EvidenceState.NOT_ASKED, "no {detail}"
    """The detail is the missing input, with its option."""
    SUPPRESSED = (
        "suppressed",
        EvidenceState.TOO_LARGE,
        "journald suppressed log lines; raise LogRateLimitBurst of the unit",
    )
    NO_LOG = "no log", EvidenceState.NOT_ASKED, "{detail}; use --log"
    """The detail is why the log that the configuration names cannot be read."""
    NOT_REQUESTED = "not requested", EvidenceState.NOT_ASKED, "not requested"
    ONE_SAMPLE = "one sample", EvidenceState.NOT_ASKED, "only one sample was taken; use --samples 2"
    UNCONFIRMED = "unconfirmed", EvidenceState.CONTRADICTORY, "seen in one sample only, and may be temporary: {detail}"
    """The detail is what looked wrong. In a live run, this reason makes the doctor take a second sample."""
    UNKNOWN = "unknown", EvidenceState.NOT_ASKED, "{detail} is unknown"
    """The detail is the unknown value that this evidence depends on."""

    LACKS = "lacks", EvidenceState.ABSENT, "{name} has no {detail}"
    """The name is that of a file, a server or a program. The detail is the missing part."""
    NOT_CLUSTERED = "not in a cluster", EvidenceState.ABSENT, "the server is not in a cluster"
    NO_CONTAINER = "not in a container", EvidenceState.ABSENT, "is not read in a container"
    UNRELATED = "unrelated", EvidenceState.ABSENT, "it does not forward to a node of the cluster"
    """A load balancer forwards to other servers."""
    NO_AFFINITY = "no affinity", EvidenceState.ABSENT, "{detail}"
    """The detail is how a load balancer chooses a server instead, quoted from its configuration."""
    NOT_IN_PROXY_FILE = "not in the load balancer's file", EvidenceState.NOT_ASKED, "{where}: {detail}"
    """The detail names the setting that the given files do not determine."""
    UNDECIDED = (
        "undecided by the configuration",
        EvidenceState.UNREADABLE,
        "{where}: {detail} is unknown from the configuration alone",
    )
    """The detail is the value that the configuration does not determine."""

    RESTARTED = (
        "server restarted",
        EvidenceState.CONTRADICTORY,
        "{name} restarted during both attempts to read its state",
    )
    """The name is that of the server."""
    META_LEADER_CHANGED = (
        "leader of the meta group changed",
        EvidenceState.CONTRADICTORY,
        "the leader of the meta group changed during both attempts",
    )
    STREAM_LEADER_CHANGED = (
        "leader of a stream changed",
        EvidenceState.CONTRADICTORY,
        "the leader of stream {name} changed during both attempts",
    )
    """The name is that of the stream."""


def sentence(reason: Reason, where: str, detail: str = "", name: str = "") -> str:
    """Return the sentence for a reason. Without ``where`` it has no subject, as in "refuses connections"."""
    options = node_options("--ssh, --node")
    text = reason.pattern.format(where=where, detail=detail, name=name, options=options).lstrip(" :")
    return f"{text} ({detail})" if detail and "{detail}" not in reason.pattern else text


SLOW_READS = frozenset({Reason.READ_TIMED_OUT, Reason.TIMED_OUT, Reason.PARTLY_READ})
"""The reasons for missing files that a longer timeout can remove."""
