"""The log of a control master tells why each forwarded connection has failed."""

import pytest

from symphony_doctor.model.evidence import EvidenceState, Reason
from symphony_doctor.sources.deadline import connection_failure
from symphony_doctor.sources.remote.forwarding_log import ForwardingLog

REQUESTS = {
    "7.4": "debug1: channel_connect_stdio_fwd {address}\r\ndebug1: channel {id}: new [stdio-forward]\r\n",
    "9.2": (
        "debug1: channel_connect_stdio_fwd: {address}\r\n"
        "debug1: channel {id}: new stdio-forward [stdio-forward] (inactive timeout: 0)\r\n"
    ),
}


def failure(log, host, port):
    return connection_failure(log.error_for(host, port), f"{host}:{port}")


@pytest.mark.parametrize("version", REQUESTS)
def test_failures_that_overtake_each_other_keep_their_addresses(version):
    text = (
        REQUESTS[version].format(address="gone:6222", id=3)
        + REQUESTS[version].format(address="fd00::2:4222", id=5)
        + "channel 5: open failed: connect failed: Connection refused\r\n"
        + "channel 3: open failed: connect failed: No route to host\r\n"
    )
    log = ForwardingLog()
    for byte in text.encode():
        log.feed(bytes([byte]))

    assert failure(log, "gone", 6222).reason is Reason.NO_ROUTE
    assert failure(log, "fd00::2", 4222).reason is Reason.REFUSED


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ("connect failed: Connection timed out", Reason.CONNECT_TIMED_OUT),
        ("connect failed: Name or service not known", Reason.UNRESOLVED),
        ("connect failed: Temporary failure in name resolution", Reason.UNRESOLVED),
        ("administratively prohibited: open failed", Reason.NOT_FORWARDED),
        # SELinux can keep sshd from a port that clients reach
        ("connect failed: Permission denied", Reason.NOT_FORWARDED),
    ],
)
def test_only_an_error_of_the_network_is_evidence(message, reason):
    log = ForwardingLog()
    log.feed(f"{REQUESTS['9.2'].format(address='node2:4222', id=2)}channel 2: open failed: {message}\r\n".encode())

    assert failure(log, "node2", 4222).reason is reason


def test_a_log_in_an_unknown_form_is_no_evidence():
    log = ForwardingLog()
    log.feed(b"channel 2: open failed: connect failed: Connection refused\r\n")

    assert failure(log, "node2", 4222).state is EvidenceState.NOT_ASKED
