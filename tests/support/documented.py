"""The command lines that the documentation shows."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = tuple(
    path.relative_to(ROOT).as_posix()
    for path in (ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md")))
)
_USER_PAGE = re.compile(r"README\.md|docs/(reference/)?(?!(rules|checks|symptoms|api|licences)\.md)[^/]+")
USER_PAGES = tuple(filter(_USER_PAGE.fullmatch, PAGES))
"""The README and the manual, without generated pages. tests/measure/remedies runs the commands of the checks."""

_PROGRAM = re.compile(r"(?:^|(?<=[\s/(]))symphony-doctor +(?=[a-z-])")
_FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_INDENTED = re.compile(r"(?<=\n\n)(?: {4,}\S.*\n)+")
_NOT_SHELL = frozenset({"text", "toml", "yaml", "json", "python", "nginx"})
_OPTIONAL = re.compile(r" (?:\.\.\.|\[[A-Z| ]+\])(?= |$)")
_COMMENT = re.compile(r"(?:^|\s+)#.*")
_END = re.compile(r" (?:&&|\|\|?|2?>)|[);]")


def _text(page: str) -> str:
    return re.sub(r" *\\\n *", " ", (ROOT / page).read_text(encoding="utf-8"))


def shell_lines(text: str) -> list[str]:
    """Return the commands in the code blocks of a text. A block is shell unless it names another language."""

    def indent(block: re.Match[str]) -> str:
        lines = () if block[1] in _NOT_SHELL else filter(str.strip, block[2].splitlines())
        return "\n" + "".join(f"    {line}\n" for line in lines)

    blocks = _INDENTED.findall(_FENCED.sub(indent, text))
    lines = (" ".join(_COMMENT.sub("", line).split()) for block in blocks for line in block.splitlines())
    return [_OPTIONAL.sub("", line) for line in lines if line]


def block_lines(page: str) -> list[str]:
    """Return the lines of a page's code blocks that start the doctor, without placeholders for optional words."""
    return list(filter(_PROGRAM.search, shell_lines(_text(page))))


def inline_lines(page: str) -> list[str]:
    """Return the code in a page's sentences that starts the doctor."""
    spans = re.findall(r"`([^`]+)`", _INDENTED.sub("", _FENCED.sub("", _text(page))))
    return [_OPTIONAL.sub("", " ".join(span.split())) for span in spans if _PROGRAM.search(span)]


def user_commands() -> list[str]:
    """Return each command of the user pages once: all lines of shell blocks, and calls of the doctor in sentences."""
    blocks = (line for page in USER_PAGES for line in shell_lines(_text(page)))
    return list(dict.fromkeys((*blocks, *(line for page in USER_PAGES for line in inline_lines(page)))))


def invocations(lines: Iterable[str]) -> list[str]:
    """Return each call of the doctor in these lines, without the shell around it."""
    calls = (rest for line in lines for rest in _PROGRAM.split(line)[1:])
    return [f"symphony-doctor {_END.split(rest)[0]}" for rest in calls]
