"""The record of how a bundle was collected, so that a diagnosis elsewhere can print commands for that machine.

It is a separate file in the bundle, which an older doctor ignores.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.sources.bundles.manifest import Manifest

COLLECTION: Final = "collection.json"
MAX_BYTES: Final = 256 * 1024

_PROGRAM_PATH: Final = re.compile(r"(?:/[^\0]*/)?symphony-doctor[\w.-]*")
_SUDO_OPTION: Final = re.compile(r"-[EH]{1,2}|--preserve-env(?:=[\w,]+)?")
_PSEUDONYM: Final = re.compile(r"(?<![a-z\d])(?:[a-z]\d){4}[a-z]\d{0,3}(?![a-z\d])", re.IGNORECASE)
_ADDRESS: Final = re.compile(r"\d+\.\d+\.\d+\.\d+|\[[\da-f:]+\]")
_ACCESS_OPTION: Final = re.compile(
    r"--(?:node|local|docker|kubernetes|ssh|sudo|inventory|profile|no-inventory|server|creds|nkey|context|no-seeds"
    r"|tlsca|tlscert|tlskey|url|debug-pods|log)"
)
"""The options that lead to a cluster. A bundle cannot add others to a command, such as ``--yes``."""


class Collection(Struct, frozen=True):
    """The call that made a bundle. ``program`` starts the doctor there, and ``options`` lead it to the cluster."""

    program: tuple[str, ...] = (PROGRAM,)
    options: tuple[str, ...] = ()
    working_directory: str = ""
    places: tuple[str, ...] = ()
    """the directories of the nodes, as the evidence names them"""
    controlled: tuple[str, ...] = ()
    """the places whose service command is known there, from the inventory or a container"""
    accounts: tuple[str, ...] = ()
    """the public keys of the accounts for which credentials were given"""
    has_pseudonyms: bool = False

    def renamed(self, pseudonym: Callable[[str], str]) -> Collection:
        """Return a copy with a pseudonym for each name. The program gets its plain name instead of its path."""
        sudo = ("sudo",) if self.program[0] == "sudo" else ()
        return Collection(
            program=(*sudo, PROGRAM),
            options=tuple(word if _ACCESS_OPTION.fullmatch(word) else pseudonym(word) for word in self.options),
            working_directory=pseudonym(self.working_directory),
            places=tuple(map(pseudonym, self.places)),
            controlled=tuple(map(pseudonym, self.controlled)),
            accounts=tuple(map(pseudonym, self.accounts)),
            has_pseudonyms=True,
        )


def may_have_pseudonym(word: str) -> bool:
    """Tell whether a word from a bundle with pseudonyms contains one. Addresses are replaced too."""
    return bool(_PSEUDONYM.search(word) or _ADDRESS.search(word))


def read_collection(content: bytes | None, manifest: Manifest) -> Collection:
    """Return how a bundle was collected. Without a valid file, conclude it from the directories in the manifest."""
    try:
        collection = msgspec.json.decode(content or b"", type=Collection)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return _guess_collection(manifest)
    if not all(_ACCESS_OPTION.fullmatch(word) for word in collection.options if word.startswith("-")):
        return _guess_collection(manifest)
    return msgspec.structs.replace(collection, program=trusted_program(collection.program))


def trusted_program(program: tuple[str, ...]) -> tuple[str, ...]:
    """Return the command line from a bundle if it starts only the doctor, and otherwise the doctor's plain name.

    A bundle is not trusted, and must not make a report print a command that starts another program.
    """
    has_sudo = program[:1] == ("sudo",)
    after_sudo = program[1:] if has_sudo else program
    *options, path = after_sudo or ("",)
    are_sudo_options = all(has_sudo and _SUDO_OPTION.fullmatch(option) for option in options)
    if _PROGRAM_PATH.fullmatch(path) and are_sudo_options:
        return program
    return ("sudo", PROGRAM) if has_sudo else (PROGRAM,)


def _guess_collection(manifest: Manifest) -> Collection:
    """Infer how a bundle was collected from the directories in its manifest."""
    places = tuple(place for place in manifest.directories if not place.startswith("-"))
    has_local_node = any("://" not in place for place in places)
    program = ("sudo", PROGRAM) if has_local_node or not places else (PROGRAM,)
    has_pseudonyms = any(map(_PSEUDONYM.search, (manifest.host, *manifest.nodes, *places)))
    return Collection(program, tuple(_options_for(places)), places=places, has_pseudonyms=has_pseudonyms)


def _options_for(places: tuple[str, ...]) -> Iterator[str]:
    for place in places:
        yield from ("--node", place)
    if any(place.startswith("ssh://") and not place.startswith("ssh://root@") for place in places):
        yield "--sudo"
