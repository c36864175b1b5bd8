"""The texts that users read, and the docstrings of the API and the repairs, are plain English."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import click
import pytest

from symphony_doctor.cli.main import cli
from symphony_doctor.workflows.check_selection import load_checks

ROOT = Path(__file__).parents[2]
ODD = re.compile(
    r"""
      \b(?:is|are)\ no\ (?!longer\b)      # "is not a"
    | \bby\ way\ of\b                     # "through"
    | \bwhat\ (?:is|was|are|were|it)\b    # name the thing
    | \bwho\b | \bnobody\b | \bsomebody\b | \bwhoever\b
    | \b(?:says?|said|tells?|told|speaks?|words?\ of)\b  # a server reports, a file contains
    | \b(?:un)?heard\b | \bblind\b | \bundecided\b | \bnot\ known\b | \bnot\ given\b
    | \blook(?:s|ed|ing)?\ (?:at|again|for\ it)\b | \bgive\ --
    | \bkeep(?:s|ing)?\ up\b | \bnodes?\ asks?\ for\b | \banew\b | \bfor\ good\b | \bwithout\ a\ word\b
    | \b(?:goes|going)\ on\b | \bleft\ out\b | \bleave\ out\b | \bput\ back\b | \bis\ it\ that\b
    | (?:^|[.:;]\ )where\ (?!is\b)        # "if"
    | \bthere\ is\ none\b | \bhad\ of\b | \bthe\ other\ way\b
    | (?:^|[.:;]\ )see\ (?:whether|which|that|why)\b   # "check"
    | \bby\ itself\b | \btakes?\ (?:no\ )?part\b | \bagain\ and\ again\b | \bof\ (?:its|their)\ own\b
    """,
    re.IGNORECASE | re.VERBOSE,
)
HEADINGS = re.compile(r"^\s*(?:What it means|How it is seen|What else it could be|By hand|Verify):", re.MULTILINE)
CODE = re.compile(r"`[^`]*`|'[^']*'")


def help_texts() -> Iterator[str]:
    """Yield the help of every command and of its options."""
    commands: list[click.Command] = [cli]
    while commands:
        command = commands.pop()
        yield command.help or ""
        yield from (each.help or "" for each in command.params if isinstance(each, click.Option))
        if isinstance(command, click.Group):
            context = click.Context(command)
            inner = (command.get_command(context, name) for name in command.list_commands(context))
            commands += (each for each in inner if each is not None)


def explanations() -> Iterator[str]:
    """Yield the explanation of every check, without its headings, commands and quotations."""
    for check in load_checks(()).catalogue:
        yield CODE.sub("", HEADINGS.sub("", f"{check.title}\n\n{check.explanation}"))


def finding_texts() -> Iterator[str]:
    """Yield the texts of titles, details, evidence, remedies and reasons, as they stand in the code of the checks."""
    for path in sorted((ROOT / "checks").rglob("*.py")):
        yield from written_texts(ast.parse(path.read_text(encoding="utf-8")))


NO_TEXTS = re.compile(r"/(?:testing|formats/(?:secrets|logs))/|/(?:legacy/bundles|pseudonyms|script|shell)\.py$")
"""Modules with patterns, word lists, former texts and shell scripts."""


def messages() -> Iterator[str]:
    """Yield the errors, questions, reports and progress of the program, from its source."""
    for path in sorted((ROOT / "symphony_doctor").rglob("*.py")):
        if not NO_TEXTS.search(path.as_posix()):
            yield from written_texts(ast.parse(path.read_text(encoding="utf-8")))


def written_texts(tree: ast.Module) -> Iterator[str]:
    """Yield the texts in a module that have more than one word, without values, commands and docstrings."""
    nodes = [each for each in ast.walk(tree) if isinstance(each, ast.Constant | ast.JoinedStr | ast.Expr)]
    passed = {id(part) for each in nodes if isinstance(each, ast.JoinedStr) for part in each.values}
    passed |= {id(each.value) for each in nodes if isinstance(each, ast.Expr)}
    for each in nodes:
        if id(each) in passed or isinstance(each, ast.Expr):
            continue
        constants = each.values if isinstance(each, ast.JoinedStr) else [each]
        texts = (part.value if isinstance(part, ast.Constant) else "..." for part in constants)
        text = "".join(part for part in texts if isinstance(part, str))
        if " " in text.strip():
            yield CODE.sub("", text)


def odd_phrases(texts: Iterable[str]) -> tuple[list[str], int]:
    """Return each odd phrase with the text around it, and the number of all words."""
    every = [re.sub(r"\s+", " ", text) for text in texts]
    odd = [text[max(0, match.start() - 40) : match.end() + 40] for text in every for match in ODD.finditer(text)]
    return odd, sum(len(text.split()) for text in every)


@pytest.mark.extended
@pytest.mark.parametrize("texts", [help_texts, explanations, finding_texts, messages])
def test_fewer_than_one_odd_phrase_in_a_thousand_words(texts: Callable[[], Iterator[str]]) -> None:
    odd, words = odd_phrases(texts())
    assert words > 1000
    assert len(odd) * 1000 < words, odd


ODD_IN_DOCSTRINGS = {
    "api.py": 0,
    "assemble": 60,
    "backup": 0,
    "bundles": 61,
    "changes": 0,
    "cli": 0,
    "formats": 48,
    "jetstream": 0,
    "join": 0,
    "model": 0,
    "repairs": 0,
    "safety": 0,
    "sources": 0,
    "steps": 0,
    "why": 2,
    "workflows": 2,
}
"""The odd phrases that are left in each part of symphony_doctor/. Lower a number or add a part; never raise one."""


def docstrings(part: str) -> Iterator[str]:
    """Yield the docstrings of a module or a package, those of attributes too, without the code in them."""
    top = ROOT / "symphony_doctor" / part
    for path in sorted(top.rglob("*.py")) if top.is_dir() else [top]:
        for each in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if (
                isinstance(each, ast.Expr)
                and isinstance(each.value, ast.Constant)
                and isinstance(each.value.value, str)
            ):
                # "Tell whether" is the usual beginning for a predicate
                yield re.sub(r"``.*?``|^Tell (?=whether)", "CODE ", each.value.value, flags=re.DOTALL)


@pytest.mark.extended
@pytest.mark.parametrize("part", ODD_IN_DOCSTRINGS)
def test_the_odd_phrases_in_docstrings_only_become_fewer(part: str) -> None:
    odd, words = odd_phrases(docstrings(part))
    assert words > 100
    assert len(odd) <= ODD_IN_DOCSTRINGS[part], "\n".join(odd)
    assert len(odd) == ODD_IN_DOCSTRINGS[part], f"lower the limit of {part} to {len(odd)}"
