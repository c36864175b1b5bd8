"""The command lines of the doctor that the documentation shows."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGES = tuple(
    path.relative_to(ROOT).as_posix()
    for path in (ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md")))
)

_PROGRAM = re.compile(r"(?:^|(?<=[\s/(]))symphony-doctor +(?=[a-z-])")
_OUTPUT = re.compile(r"^```(?!sh$|console$)\w+\n.*?^```$", re.MULTILINE | re.DOTALL)
_BLOCK = re.compile(r"^```(?:sh|console)?\n(.*?)^```$|^ {4,}(\S[^\n`]*)$", re.MULTILINE | re.DOTALL)
_PLACEHOLDER = re.compile(r" (?:\.\.\.|\[[A-Z| ]+\])(?= |$)")
_END = re.compile(r" +#| (?:&&|\|\|?|2?>)|[);]")


def _text(page: str) -> str:
    return re.sub(r" *\\\n *", " ", _OUTPUT.sub("", (ROOT / page).read_text(encoding="utf-8")))


def block_lines(page: str) -> list[str]:
    """Return the lines of a page's code blocks that start the doctor, without placeholders for optional words."""
    lines = (line for groups in _BLOCK.findall(_text(page)) for line in "".join(groups).splitlines())
    return [_PLACEHOLDER.sub("", line) for line in lines if _PROGRAM.search(line)]


def inline_lines(page: str) -> list[str]:
    """Return the code in a page's sentences that starts the doctor."""
    spans = re.findall(r"`([^`]+)`", _BLOCK.sub("", _text(page)))
    return [_PLACEHOLDER.sub("", " ".join(span.split())) for span in spans if _PROGRAM.search(span)]


def invocations(lines: Iterable[str]) -> list[str]:
    """Return each call of the doctor in these lines, without the shell around it."""
    calls = (rest for line in lines for rest in _PROGRAM.split(line)[1:])
    return [f"symphony-doctor {_END.split(rest)[0]}" for rest in calls]
