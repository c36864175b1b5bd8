"""`why` with a whole traceback, on standard input, and without a cluster."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from symphony_doctor.diagnosis.why.answer import LINKS
from symphony_doctor.diagnosis.why.complaint import MAX_ERROR_CHARACTERS, Complaint
from symphony_doctor.diagnosis.why.pasted_error import complaint_of
from symphony_doctor.diagnosis.why.without_cluster import QUESTIONS
from symphony_doctor.formats.nats.known_errors import known_error
from tests.measure.client_errors.failures import COPIES, mistakes, recordings
from tests.support.program import call
from tests.surface import RELEASED

BUNDLE = RELEASED / "clusters" / "settings.tar.gz"
PYTHON = """\
Traceback (most recent call last):
  File "/app/certificate.py", line 9, in main
    store = await js.key_value(bucket=name, timeout=5)
            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
  File "/app/nats/js/manager.py", line 450, in _api_request
    raise APIError.from_error(stream="KV_other")
nats.js.errors.APIError: nats: APIError: code=503 err_code=10008 description='JetStream system temporarily unavailable'
"""
JAVA = (
    "java.lang.IllegalStateException: Timeout while starting\n"
    + "".join(f"\tat org.example.ssl.Certificate.load(Certificate.java:{line})\n" for line in range(3000))
    + "Caused by: io.nats.client.JetStreamApiException: JetStream not enabled for account [10039]\n\t... 12 more\n"
)
JAVASCRIPT = """\
/app/node_modules/nats/core.js:119
        return new NatsError(bucket="x", certificate);
               ^

NatsError: 503
    at NatsError.errorForCode (/app/node_modules/nats/core.js:119:16)
    at Timeout._onTimeout (/app/ssl.js:3:1) {
  code: '503'
}
"""
GO = """\
panic: nats: no responders available for request

goroutine 1 [running]:
crypto/x509.parse(0xc000010000)
\t/usr/lib/go/src/crypto/x509/parser.go:12 +0x1d
"""
DOTNET = """\
Unhandled exception. NATS.Client.Core.NatsNoRespondersException: No responders
   at System.Net.Ssl.Read(Int32 certificate) in /src/Ssl.cs:line 4
"""
RUBY = "app.rb:3:in `get': nats: no responders available (NATS::IO::NoRespondersError)\n\tfrom ssl.rb:9:in `connect'\n"
RUST = """\
thread 'main' panicked at src/main.rs:4:5:
called `Result::unwrap()` on an `Err` value: no responders
stack backtrace:
   0: x509::parse
             at ./src/certificate.rs:4:5
"""
TRACEBACKS = {
    "python": (PYTHON, "10008"),
    "java": (JAVA, "10039"),
    "javascript": (JAVASCRIPT, "no responders"),
    "go": (GO, "no responders"),
    "dotnet": (DOTNET, "no responders"),
    "ruby": (RUBY, "no responders"),
    "rust": (RUST, "no responders"),
}


def assert_is_like(pasted: str, like: str) -> None:
    complaint = complaint_of(pasted, Complaint())
    assert known_error(complaint.error) is known_error(like) is not None, complaint.error
    assert complaint.with_names_in(complaint.error) == Complaint(error=complaint.error)


@pytest.mark.parametrize("language", TRACEBACKS)
def test_frames_and_source_lines_give_no_error_and_no_name(language: str) -> None:
    assert_is_like(*TRACEBACKS[language])


@pytest.mark.parametrize("copy", COPIES)
@pytest.mark.parametrize("language", ["python", "java"])
def test_a_traceback_can_be_copied_in_any_way(language: str, copy: str) -> None:
    traceback, like = TRACEBACKS[language]
    assert_is_like(COPIES[copy](traceback), like)


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("copy", COPIES)
def test_the_output_of_real_clients(copy: str) -> None:
    outputs = recordings()
    found = {case: mistakes(*case[:2], COPIES[copy](output)) for case, output in outputs.items()}
    assert {case: wrong for case, wrong in found.items() if wrong} == {}
    assert {client for client, _, _ in outputs} == {"go", "python", "java", "javascript-2", "javascript-3"}


def test_a_line_of_the_program_does_not_explain_its_timeout() -> None:
    assert_is_like(f"loaded the certificate\n{GO.replace('no responders available for request', 'timeout')}", "timeout")


def test_an_error_that_the_program_handled_does_not_count() -> None:
    handled = 'Traceback (most recent call last):\n  File "a.py", line 1\nNotFoundError: stream not found\n'
    assert_is_like(f"{handled}\nDuring handling of the above exception, another exception occurred:\n{PYTHON}", "10008")


def test_the_error_is_found_in_a_very_long_line() -> None:
    assert_is_like(
        f"{'word ' * MAX_ERROR_CHARACTERS}nats: no responders available {'word ' * MAX_ERROR_CHARACTERS}",
        "no responders",
    )


def test_a_message_that_a_terminal_wrapped_stays_whole() -> None:
    assert_is_like("nats: JetStream not enabled\nfor account", "10039")


def test_an_unknown_error_is_the_last_exception() -> None:
    traceback = PYTHON.rpartition("nats.js.errors")[0] + "KeyError: 'x'\nexit status 1\n"
    assert complaint_of(traceback, Complaint()) == Complaint(error="KeyError: 'x'")


def test_the_names_of_a_wrapping_exception_count_unless_they_are_given() -> None:
    traceback = JAVA.replace("Timeout while starting", "cannot open bucket=jobs")
    assert complaint_of(traceback, Complaint()).bucket == "jobs"
    assert complaint_of(traceback, Complaint(bucket="mine")).bucket == "mine"


@pytest.mark.parametrize("words", [["-"], []])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_standard_input_is_read(monkeypatch: pytest.MonkeyPatch, words: list[str], encoding: str) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(JAVA.encode(encoding))))
    document = json.loads(call("why", *words, "--bundle", BUNDLE, "--json").stdout)
    assert document["request"]["error"].endswith("[10039]")


def test_a_log_can_begin_with_dashes() -> None:
    done = call("why", f"-- Boot 0f76 --\n{PYTHON}", "--bundle", BUNDLE, "--json")
    assert "10008" in json.loads(done.stdout)["request"]["error"]


def test_the_input_of_a_loop_over_names_is_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", names := io.TextIOWrapper(io.BytesIO(b"bob\n")))
    call("why", "--account", "alice", "--bundle", BUNDLE)
    assert names.read() == "bob\n"


def test_a_long_error_keeps_its_meaning_on_the_screen() -> None:
    screen = call("why", f"err_code=10058 {'word ' * 700}", "--bundle", BUNDLE).stdout.splitlines()
    assert "Usual cause of this error" in " ".join(screen[-24:])


@pytest.fixture
def _without_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("symphony_doctor.cli.request.discover", lambda *_, **__: ())


@pytest.mark.usefixtures("_without_cluster")
def test_without_a_cluster_the_error_is_explained() -> None:
    done = call("why", "10039", "--no-inventory")
    assert (done.returncode, "No cluster specified" in done.stderr) == (2, True)
    assert all(
        text in done.stdout for text in ("Usual cause of this error", "Nothing was examined", QUESTIONS["account"])
    )
    assert QUESTIONS["mirror"] not in done.stdout
    document = json.loads(call("why", "10039", "--no-inventory", "--json").stdout)
    assert ("JWT" in document["meaning"], {link["state"] for link in document["links"]}) == (True, {"not seen"})


@pytest.mark.usefixtures("_without_cluster")
def test_without_a_cluster_a_pasted_secret_is_masked() -> None:
    done = call("why", "oops nats://bob:hunter2hunter2@node1", "--no-inventory")
    assert ("does not know this error" in done.stdout, "hunter2" in done.stdout + done.stderr) == (True, False)


def test_each_link_of_a_request_has_a_question() -> None:
    assert QUESTIONS.keys() == LINKS.keys() - {"logs", "advisories"}
