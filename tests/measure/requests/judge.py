"""Verdicts on the answers of `why`, given the field that was changed."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import Any

from .fields import FIELDS, Field

RIGHT = "right"
RIGHT_AT_ONCE = "right without --listen"
ON_SCREEN = "named anywhere on the screen"
RULED_OUT = "guilty link ruled out"
FALSE_STATEMENT = "false statement"
UNSTABLE = "unstable"
TOO_LONG = "longer than 24 rows"
CRASH = "crash"
OFFERS_FIX = "offers fix"
FALSE_ALARM = "false alarm"
DISTURBED = "client failed while why listened"

MERITS = (RIGHT, RIGHT_AT_ONCE, ON_SCREEN)
DEFECTS = (RULED_OUT, FALSE_STATEMENT, UNSTABLE, TOO_LONG, CRASH, OFFERS_FIX)

_MOST_ASSIGNMENTS = 4
_ROWS = 24
_COLUMNS = 80
_OWNER_WORDS = {
    "user": "users?",
    "account": "accounts?",
    "import": "imports?",
    "export": "exports?",
    "mapping": "mappings?|maps",
    "stream": "streams?|buckets?",
    "consumer": "consumers?",
    "server": r"servers?|nodes?|node\d+",
    "request": "requests?|clients?|declarations?|pulls?|headers?",
}
_QUALIFIERS = {
    "template": "template|scope|signing.key",
    "tiered_limits": r"tier|\bR\d\b",
    "default_permissions": "default",
}
"""An account has some fields twice. These words tell the nested one from the other."""
_REQUEST_PARTS = {"declaration", "watch", "pull", "headers"}
_ORDINARY_WORDS = re.compile(
    "allow|deny|max|ttl|name|src|dest|api|deliver|cluster|tags|key|role|description|sampling|results|timeout|preferred"
    "|data|payload|imports|exports|streams|consumer|times|domain|strict"
)
_LOGIN_FIELDS = re.compile("src|times|times_location|bearer_token|proxy_required|allowed_connection_types")
_ASSIGNMENT = re.compile(r"(?<![\w.-])([A-Za-z][\w.-]*) = (\S+)")
_KNOWN_NAMES = {field.name.rpartition(".")[2] for field in FIELDS.values()}
_FORMATTED_KINDS = {"size", "duration", "duration_text", "date", "unix_time"}


@dataclass(frozen=True)
class Answer:
    """Two runs of one question: for the JSON, and for the screen."""

    arguments: list[str]
    report: dict[str, Any] | None
    screen: str
    statuses: tuple[int, int] = (1, 1)
    errors: str = ""

    @property
    def findings(self) -> list[dict[str, Any]]:
        return (self.report or {}).get("findings", [])


@dataclass(frozen=True)
class Truth:
    workload: str
    field: Field
    old: Any
    new: Any


def judge(truth: Truth, answers: list[Answer]) -> set[str]:
    """Return the merits and defects of the answers to one failing request."""
    verdicts = {
        RIGHT: _is_right(truth, answers[-1]),
        RIGHT_AT_ONCE: _is_right(truth, answers[0]),
        ON_SCREEN: _names_field(truth, _unwrapped(answers[-1].screen.partition("\n  ")[2])),
        RULED_OUT: any(guilty_links(truth) & _excluded_links(answer) for answer in answers),
        FALSE_STATEMENT: any(_is_false(truth, finding) for answer in answers for finding in answer.findings),
    }
    return {verdict for verdict, holds in verdicts.items() if holds}.union(*map(_defects_of_form, answers))


def judge_healthy(answers: list[Answer]) -> set[str]:
    """Return the defects of the answers about a workload that works."""
    # the status 3 reports missing evidence, as with credentials that may not read, and blames nothing
    has_alarm = any(answer.findings or 1 in answer.statuses for answer in answers)
    return ({FALSE_ALARM} if has_alarm else set()).union(*map(_defects_of_form, answers))


def guilty_links(truth: Truth) -> set[str]:
    """Return the links that the changed field belongs to."""
    name = truth.field.name
    parts = name.split(".")
    is_permission = len(parts) > 1 and parts[-2] in {"pub", "sub", "resp"}
    match truth.field.owner:
        case "user" | "account" if is_permission:
            return {"permission"}
        case "user":
            return {"client"} if name in {"subs", "data", "payload"} else {"login"}
        case "account" if "template" in parts:
            return {"login"} if _LOGIN_FIELDS.fullmatch(parts[-1]) else {"client"}
        case "import" | "export" | "mapping":
            return {"import", "mirror"} if truth.workload == "mirror" else {"import"}
        case "stream" if parts[0] in {"mirror", "sources"}:
            return {"mirror"}
        case "server":
            return {"servers"}
        case "request":
            return {"client"}
    return {truth.field.owner}


def _is_right(truth: Truth, answer: Answer) -> bool:
    if not answer.findings:
        return False
    text = _text_of(answer.findings[0])
    is_focused = len(set(_assignments(text))) <= _MOST_ASSIGNMENTS
    return is_focused and _names_field(truth, text) and _names_owner(truth.field.owner, text)


def _names_field(truth: Truth, text: str) -> bool:
    if truth.field.kind == "own":
        return _has_word(truth.new, text)
    parts = truth.field.name.split(".")
    if not all(re.search(_QUALIFIERS[part], text, re.IGNORECASE) for part in parts[:-1] if part in _QUALIFIERS):
        return False
    if truth.field.owner == "request" and parts[0] in _REQUEST_PARTS:
        parts = parts[1:]
    if len(parts) == 1 or not _ORDINARY_WORDS.fullmatch(parts[-1]):
        return _has_word(parts[-1], text)
    is_limit = parts[-2] in {"limits", "tiered_limits", "template"}
    is_assigned = any(name.rpartition(".")[2] == parts[-1] for name, _ in _assignments(text))
    return _has_word(".".join(parts[-2:]), text) or (is_limit and is_assigned)


def _has_word(word: str, text: str) -> bool:
    return re.search(rf"(?<![\w-]){re.escape(word)}(?![\w-])", text) is not None


def _names_owner(owner: str, text: str) -> bool:
    return re.search(rf"(?<![\w.$-])({_OWNER_WORDS[owner]})(?![\w-])", text, re.IGNORECASE) is not None


def _excluded_links(answer: Answer) -> set[str]:
    passed = {link["name"] for link in (answer.report or {}).get("links", ()) if link["state"] == "passed"}
    listed = re.search(r"Ruled out:\s+((?:\w+,\s+)*\w+(?:\s+and\s+\w+)?)", answer.screen)
    return passed | set(re.findall(r"\w+", listed[1] if listed else ""))


def _is_false(truth: Truth, finding: dict[str, Any]) -> bool:
    text = _text_of(finding)
    has_setting = any(name.rpartition(".")[2] in _KNOWN_NAMES for name, _ in _assignments(text))
    if finding["severity"] in {"error", "critical"} and has_setting and not _names_field(truth, text):
        return True
    return _states_old_value(truth, text)


def _states_old_value(truth: Truth, text: str) -> bool:
    """Tell whether the old value is assigned to the field, and the last owner before that is the changed one."""
    if truth.field.kind in _FORMATTED_KINDS | {"own"} or not isinstance(truth.old, int | str):
        return False
    old = str(truth.old).lower()
    for sentence in re.split(r"\.\s", text):
        for found in _ASSIGNMENT.finditer(sentence):
            is_old = _names_field(truth, f"{found[1]} = ?") and _plain(found[2]).lower() == old
            if is_old and _last_owner(sentence[: found.start()]) == truth.field.owner:
                return True
    return False


def _last_owner(text: str) -> str | None:
    for word in reversed(text.split()):
        for owner in _OWNER_WORDS:
            if _names_owner(owner, word):
                return owner
    return None


def _defects_of_form(answer: Answer) -> set[str]:
    if answer.statuses == (2, 2) and "is not a valid credentials file" in answer.errors:
        return set()  # `why` refuses such a file, which is a miss
    if answer.report is None or "Traceback" in answer.errors or not set(answer.statuses) <= {0, 1, 3}:
        return {CRASH}
    defects = {
        UNSTABLE: not _shows_same_cause(answer),
        TOO_LONG: sum(map(_rows_of, answer.screen.splitlines())) > _ROWS,
        OFFERS_FIX: "symphony-doctor fix" in _unwrapped(answer.screen),
    }
    return {defect for defect, holds in defects.items() if holds}


def _rows_of(line: str) -> int:
    """Count a command as one row, because its length comes from the lab's paths."""
    return 1 if "symphony-doctor " in line else max(1, math.ceil(len(line) / _COLUMNS))


def _shows_same_cause(answer: Answer) -> bool:
    """Tell whether the screen's first cause is the first finding of the JSON. A check's code can interrupt a title."""
    screen = re.sub(r" +[A-Z]+\d{3}$", "", answer.screen, flags=re.MULTILINE)
    cause = re.search(r"^(?:CRITICAL|ERROR|WARNING|INFO)\b(.*)", screen, re.MULTILINE | re.DOTALL)
    if not answer.findings:
        return cause is None
    title = _letters(answer.findings[0]["title"])
    return _letters(cause[1]).startswith(title) if cause else title in _letters(screen)


def _text_of(finding: dict[str, Any]) -> str:
    return f"{finding['title']}. {finding['detail']}"


def _assignments(text: str) -> list[tuple[str, str]]:
    return [(name, _plain(value)) for name, value in _ASSIGNMENT.findall(text)]


def _plain(value: str) -> str:
    return value.strip("\"'`.,;:()").replace(",", "")


def _unwrapped(text: str) -> str:
    return " ".join(text.split())


def _letters(text: str) -> str:
    return re.sub(r"[\d\s]", "", text)
