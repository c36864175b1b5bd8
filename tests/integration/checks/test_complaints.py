"""Problems without a known cause on real servers: a repeated log line, refused requests, and many symptoms."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor, StartBroken
from tests.support.program import call

pytestmark = pytest.mark.cluster

Findings = list[dict[str, Any]]


@contextmanager
def repeating(lab: Lab, subject: str, body: bytes = b"") -> Iterator[None]:
    """Send a request as a user of alice, again and again."""
    stop = threading.Event()
    running = threading.Event()

    async def repeat() -> None:
        async with lab.client("alice") as client:
            while not stop.is_set():
                await client.publish(subject, body, reply="_INBOX.nobody")
                await client.flush()
                running.set()
                await asyncio.sleep(0.02)

    thread = threading.Thread(target=lambda: asyncio.run(repeat()))
    thread.start()
    try:
        assert running.wait(60)
        yield
    finally:
        stop.set()
        thread.join()


def until(
    doctor: Doctor, mode: str, code: str, is_reached: Callable[[Findings], object] = bool, *more: str
) -> Findings:
    """Return the findings of a check once they are as expected."""
    deadline = time.monotonic() + 120
    while True:
        found = [each for each in doctor.run(mode, *more)[1]["findings"] if each["code"] == code]
        if is_reached(found):
            return found
        assert time.monotonic() < deadline, found
        time.sleep(1)


def warnings(found: Findings) -> Findings:
    return [each for each in found if each["severity"] == "warning"]


def test_lg005_fault_acknowledgements_of_messages_that_do_not_exist(start: Callable[..., Lab], tmp_path: Path) -> None:
    """A client acknowledges a sequence beyond the end of its stream. Only the log shows it."""
    lab = start(nodes=1)
    doctor = Doctor(lab)

    async def create() -> None:
        async with lab.client("alice") as client:
            jetstream = client.jetstream(timeout=30)
            await jetstream.add_stream(name="payroll", subjects=["payroll"])
            await jetstream.add_consumer("payroll", durable_name="worker")

    asyncio.run(create())
    with repeating(lab, "$JS.ACK.payroll.worker.1.999.999.0.0", b"+ACK"):
        (finding,) = until(doctor, "both", "LG005", warnings)
        bundle = tmp_path / "bundle.tar.gz"
        assert (
            call("bundle", "collect", *doctor.arguments("both"), "--anonymize", "--output", str(bundle)).returncode == 0
        )
    assert (finding["subject"]["name"], finding["nodes"], finding["cause"]) == ("payroll", ["node1"], None)
    assert "ACK sequence 999 past last stream sequence" in finding["evidence"][0]["actual"]

    (anonymous,) = (each for each in doctor.run_with("--bundle", str(bundle))[1]["findings"] if each["code"] == "LG005")
    assert "sequence 999 past last stream sequence" in anonymous["evidence"][0]["actual"]
    assert anonymous["subject"]["kind"] == "stream"
    assert not any(name in json.dumps(anonymous) for name in ("payroll", "alice", finding["subject"]["account"]))

    (note,) = until(doctor, "both", "LG005", lambda found: not warnings(found))
    assert (note["id"], note["severity"]) == (finding["id"], "info")


def test_sv015_fault_consumer_of_a_missing_stream(start: Callable[..., Lab]) -> None:
    """A client asks again and again for a consumer of a stream that does not exist."""
    lab = start()
    doctor = Doctor(lab)
    with repeating(lab, "$JS.API.CONSUMER.INFO.gone.worker"):
        (finding,) = until(doctor, "nats", "SV015")
    assert (finding["severity"], finding["cause"]) == ("warning", None)
    assert "account alice" in finding["title"]
    until(doctor, "nats", "SV015", lambda found: not found)


def test_the_replicas_of_a_node_that_is_cut_off_are_one_finding(start_broken: StartBroken) -> None:
    """The checks of routes, which know the cause, do not run."""
    lab, _ = start_broken("route-password", node="node3")
    summary, *single = until(Doctor(lab), "nats", "JS003", lambda found: len(found) > 3, "--select", "JS003")
    assert summary["is_summary"]
    assert summary["title"].startswith(f"{len(single)} streams lack a current replica on node3")
    assert {each["cause"] for each in single} == {summary["id"]}


def test_an_unknown_field_is_one_finding_and_the_setting_ends_it(start: Callable[..., Lab]) -> None:
    """The counters of the account show the same refusals. Without strict, the server still logs each request."""
    lab = start(nodes=1)
    doctor = Doctor(lab)
    request = ("$JS.API.STREAM.CREATE.TASKS", b'{"name": "TASKS", "no_such_field": 1}')
    with repeating(lab, *request):
        (finding,) = until(doctor, "both", "LG005", warnings)
        assert until(doctor, "nats", "SV015")
        assert "SV015" not in {each["code"] for each in doctor.run("both")[1]["findings"]}
        call("fix", "--select", finding["id"], "--yes", *doctor.arguments("both"))
    asyncio.run(lab.restart_node("node1"))

    async def create() -> bytes:
        async with lab.client("alice") as client:
            return (await client.request(*request, timeout=30)).data

    assert b'"error"' not in asyncio.run(create())
    with repeating(lab, *request):
        assert not warnings(until(doctor, "both", "LG005", lambda found: "still continuing" in str(found)))
