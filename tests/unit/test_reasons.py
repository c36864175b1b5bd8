"""Reasons for missing evidence: typed values that code decides by, and sentences that only people read."""

from __future__ import annotations

import ast
import errno
import io
import re
import socket
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.model.reason import sentence
from symphony_doctor.sources.bundles.manifest import read_json, to_json
from symphony_doctor.sources.deadline import connection_failure, describe_connection_error

ROOT = Path(__file__).parents[2]
SOURCES = [*sorted((ROOT / "symphony_doctor").rglob("*.py")), *sorted((ROOT / "checks").rglob("*.py"))]

SENTENCES = frozenset({"why", "how"})
"""Attributes that hold a sentence about missing evidence."""
PARSING = frozenset(
    {
        *("startswith", "endswith", "find", "index", "rfind", "count", "split", "rsplit", "partition", "rpartition"),
        *("removeprefix", "removesuffix", "replace", "casefold", "lower"),
    }
)
MATCHING = frozenset({"match", "search", "fullmatch", "findall", "finditer", "sub", "split"})


CANDIDATE = re.compile(r"""\.(?:why|how)\b|["']\)*\s+(?:not\s+)?in\b""")
"""What is in every source that has such a line, and in few others: these are not parsed."""


def compared_sentences(source: str) -> Iterator[int]:
    """Yield the lines on which a sentence about missing evidence is compared or parsed."""
    if not CANDIDATE.search(source):
        return
    for node in ast.walk(ast.parse(source)):
        kind = type(node)
        if kind is not ast.Compare and kind is not ast.Call:
            continue  # nine of ten are neither
        if isinstance(node, ast.Compare):
            pairs = zip([node.left, *node.comparators], node.ops, node.comparators, strict=False)
            if any(
                _is_sentence(one) or _is_sentence(other) or (isinstance(operator, ast.In) and _is_phrase(one))
                for one, operator, other in pairs
            ):
                yield node.lineno
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            name = node.func.attr
            if (name in PARSING and _is_sentence(node.func.value)) or (
                name in MATCHING and any(map(_is_sentence, node.args))
            ):
                yield node.lineno


def _is_sentence(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and node.attr in SENTENCES


EVERY_SENTENCE = "\n".join(sentence(reason, "a:1", "b", "c") for reason in Reason)


def _is_phrase(node: ast.AST) -> bool:
    """Tell whether this is a text of several words that a reason's sentence contains."""
    return (
        isinstance(node, ast.Constant)
        and isinstance(node.value, str)
        and " " in node.value.strip()
        and node.value in EVERY_SENTENCE
    )


@pytest.mark.parametrize(
    "line",
    [
        'any("says nothing" in missing.why for missing in silent)',
        'x = "refuses connections" in words',
        "missing.why == other",
        'missing.why.startswith("node2")',
        "re.match(pattern, each.greeting.why)",
        'running.how.partition(": ")',
        'found = [each for each in every if "does not resolve" not in each.why]',
    ],
)
def test_a_comparison_with_a_sentence_is_found(line: str) -> None:
    assert list(compared_sentences(line)) == [1]


@pytest.mark.extended
def test_no_code_compares_or_parses_sentences() -> None:
    """A verdict that depends on the wording of a message changes with the wording."""
    assert len(SOURCES) > 100
    assert [f"{path}:{line}" for path in SOURCES for line in compared_sentences(path.read_text("utf-8"))] == []


WITHOUT_REASON = {"diagnosis/assemble/missing_reasons.py": 1, "sources/node/accounts.py": 1, "testing/judging.py": 1}
"""Modules that may make missing evidence without a reason: those join several reasons, or stand in for any."""


def test_missing_evidence_has_a_reason() -> None:
    found = Counter(
        path.relative_to(ROOT / "symphony_doctor").as_posix()
        for path in sorted((ROOT / "symphony_doctor").rglob("*.py"))
        if "Missing(" in (source := path.read_text("utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "Missing"
    )
    assert found == WITHOUT_REASON


@pytest.mark.parametrize("reason", Reason)
def test_each_reason_has_a_state_and_a_sentence_of_its_own(reason: Reason) -> None:
    missing = Missing.of(reason, "node2:4222", "detail", "name")
    assert missing.state is reason.state
    assert "{" not in missing.why
    assert len(missing.why.split()) <= 20
    assert "  " not in replace(missing, where="").why
    assert read_json(Missing, io.BytesIO(to_json(Missing, missing)).read, "snapshot.json") == missing
    others = [Missing.of(each, "node2:4222", "detail", "name") for each in Reason if each is not reason]
    assert all((each.state, each.why) != (missing.state, missing.why) for each in others)


def test_what_was_read_before_it_failed_stands_first() -> None:
    missing = Missing(EvidenceState.UNREACHABLE, "EOF", "JSZ", Reason.CONNECTION_LOST, part="3 of 10 accounts")
    assert missing.why == "3 of 10 accounts were read: JSZ: the connection was lost (EOF)"


ASYNCIO = "Connect call failed ('10.0.0.2', 4222)"


def several(*codes: int) -> OSError:
    """Return the error of asyncio for a name with several addresses."""
    return OSError("Multiple exceptions: " + ", ".join(f"[Errno {code}] {ASYNCIO}" for code in codes))


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (ConnectionRefusedError(errno.ECONNREFUSED, ASYNCIO), Reason.REFUSED),
        (several(errno.ECONNREFUSED, errno.ECONNREFUSED), Reason.REFUSED),
        # a machine without IPv6 reaches the other address alone
        (several(errno.ENETUNREACH, errno.ECONNREFUSED), Reason.REFUSED),
        (several(errno.EADDRNOTAVAIL, errno.ECONNREFUSED), Reason.REFUSED),
        # one of two hosts may be up behind a firewall
        (several(errno.ETIMEDOUT, errno.ECONNREFUSED), Reason.CONNECT_TIMED_OUT),
        (several(errno.EHOSTUNREACH, errno.ECONNREFUSED), Reason.UNREACHABLE),
        (several(errno.EHOSTUNREACH, errno.ENETUNREACH), Reason.NO_ROUTE),
        (OSError(errno.EHOSTUNREACH, ASYNCIO), Reason.NO_ROUTE),
        (OSError(errno.ENETUNREACH, ASYNCIO), Reason.NO_ROUTE),
        (TimeoutError(errno.ETIMEDOUT, ASYNCIO), Reason.CONNECT_TIMED_OUT),
        (ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"), Reason.RESET),
        (BrokenPipeError(errno.EPIPE, "Broken pipe"), Reason.RESET),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), Reason.UNRESOLVED),
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"), Reason.UNRESOLVED),
        (UnicodeError("label too long"), Reason.INVALID_HOST),
        (OverflowError("port must be 0-65535"), Reason.INVALID_PORT),
        (OSError(errno.EACCES, ASYNCIO), Reason.UNREACHABLE),
        # words that another program chose decide nothing
        (OSError("the proxy refused the connection"), Reason.UNREACHABLE),
    ],
)
def test_the_number_of_an_error_gives_the_reason(error: BaseException, reason: Reason) -> None:
    found = connection_failure(error, "node2:4222")
    assert (found.reason, found.state, found.where) == (reason, reason.state, "node2:4222")
    assert "10.0.0.2" not in found.why


def test_other_errors_are_described_by_the_system() -> None:
    assert (
        connection_failure(OSError(errno.EACCES, ASYNCIO), "node2:4222").why
        == "node2:4222 is unreachable: permission denied"
    )
    assert describe_connection_error(ConnectionRefusedError(errno.ECONNREFUSED, ASYNCIO)) == "refuses connections"
    assert describe_connection_error(OSError(errno.EACCES, ASYNCIO)) == "is unreachable: permission denied"
