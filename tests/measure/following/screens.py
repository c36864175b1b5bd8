"""What an operator who has read no documentation takes from a screen."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

_OFFER = re.compile(
    r"symphony-doctor (?!fix (?:undo|log))((?:run|fix|credentials|restart|join(?=.* --replace))\b[^`&\n]*)"
)
_REPLACED = re.compile(r"--replace[ =](\S+)")
_PLACEHOLDER = re.compile(r"\bNEW[\w-]*")
_CONFIRMATIONS = re.compile(r"To confirm [^,.]+, use((?: --yes-destructive \S+)+)")
_REFUSAL = re.compile(r"Nothing (?:will be|was) changed|was refused|^\S+ refused:", re.MULTILINE)
_HEALTHY = re.compile(r"^(Healthy|No problem found)", re.MULTILINE)
_USAGE_ERROR = 2


@dataclass(frozen=True)
class Screen:
    """The output of one command. ``command`` has neither the name of the program nor the confirmations."""

    command: str
    text: str
    status: int = 0

    @property
    def offers(self) -> list[str]:
        """The doctor's commands from the top, also those in a sentence or in the steps by hand."""
        return [each.strip() for each in _OFFER.findall(self.text)]

    @property
    def flaws(self) -> list[str]:
        """The reasons why this command should not have been offered."""
        is_refused = self.status == _USAGE_ERROR or (changes(self.command) and _REFUSAL.search(self.text))
        flaws = {"was refused": is_refused, "offers itself": self.command in self.offers}
        return [f"`{self.command}` {words}" for words, applies in flaws.items() if applies]

    @property
    def is_healthy(self) -> bool:
        """Whether the verdict is that there is no problem."""
        return self.status == 0 and _HEALTHY.search(self.text) is not None

    def says(self, pattern: str) -> bool:
        """Tell whether the text matches, wherever its lines break."""
        return re.search(pattern, " ".join(self.text.split())) is not None


def transcript_of(screens: Sequence[Screen]) -> str:
    """Return the screens as a terminal would have shown them."""
    return "\n".join(f"$ symphony-doctor {x.command}\n{x.text}[exit status {x.status}]\n" for x in screens)


def changes(command: str) -> bool:
    return not command.startswith("run")


def asked_confirmations(text: str) -> list[str]:
    """Return the names that a terminal would have asked the operator to type."""
    options = "".join(_CONFIRMATIONS.findall(" ".join(text.split())))
    return [name.rstrip(".") for name in options.split()[1::2]]


def filled_in(offer: str, new_addresses: Mapping[str, str]) -> str | None:
    """Return an offer with the addresses of the new machines, or None if it replaces a node that has none."""
    replaced = [name.partition(".")[0] for name in _REPLACED.findall(offer)]
    if not new_addresses.keys() >= {*replaced}:
        return None
    for node in replaced:
        # the offer already names a blank machine at its old address
        if new_addresses[node] not in offer:
            offer = _PLACEHOLDER.sub(new_addresses[node], offer, count=1)
    return offer


def next_offer(screens: Sequence[Screen], only: str = "", new_addresses: Mapping[str, str] | None = None) -> str | None:
    """Return the first command of the last screen that is new, and begins with ``only``.

    After a change, a diagnosis is new again. ``new_addresses`` are those of the machines that replace dead nodes.
    """
    typed: set[str] = set()
    for each in screens:
        if changes(each.command) and not each.flaws:
            typed = set(filter(changes, typed))
        typed.add(each.command)
    commands = filter(None, (filled_in(offer, new_addresses or {}) for offer in screens[-1].offers))
    return next((command for command in commands if command not in typed and command.startswith(only)), None)
