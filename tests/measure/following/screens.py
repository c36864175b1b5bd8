"""What an operator who has read no documentation takes from a screen."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

_OFFER = re.compile(
    r"([^`\n]*?symphony[-_]doctor[)\"']*) "
    r"(?!fix (?:undo|log|--select JS029))((?:run|fix|credentials|restart|join(?=.* --replace))\b[^`&\n]*)"
)
"""A command begins with its row, or with a backtick. The groups are the launcher and the arguments.

The purge of a mirror (JS029) is offered on a condition, which the archive of the untidy data does not meet.
"""
_AFTER_WORK = re.compile(r"Then(?:\s+run|:\s+Run)\s+`([^`\n]*?symphony[-_]doctor[)\"']*) (fix[^`\n]*)`")
"""The command that follows the work of a person. It is no offer before that work is done."""
_KUBECTL = re.compile(
    r"^ *((?:kubectl -n \S+ get [\w -]+ && )?"
    r"kubectl -n \S+ (?:scale|patch|set|rollout undo|annotate)\b(?:.*(?:\\|&&)\n)*.*)",
    re.MULTILINE,
)
"""A command that changes an object of Kubernetes, with a query that guards it and the rows that continue it."""
_STEP_ON_POD = re.compile(r"kubectl -n \S+ (?:patch|set image) pods?\b")
"""The doctor stops and starts a pod in this way. The chart owns no pod, so that is no work of a person."""
_THEN_RUN = re.compile(r"Then(?:\s+run|:\s+Run)\s+`([^`\n]*?symphony[-_]doctor) ([^`\n]*)`")
"""After a change of an object, the next command can also be a diagnosis."""
_THEN_DOCTOR = re.compile(r"[\s\\]*&&[\s\\]*(\S*symphony[-_]doctor) (.*)", re.DOTALL)
_KUBECTL_PROGRAM = "kubectl"
_LABEL = re.compile(r".*: ")
_SHELL_ERROR = re.compile(r"\A(?:bash|sudo|env): (?!unable to resolve host).*")
_CANNOT_EXECUTE = (126, 127)
_REPLACED = re.compile(r"--replace[ =](\S+)")
_PLACEHOLDER = re.compile(r"\bNEW[\w-]*")
_TYPE_NAME = r"Type\s+(\S+)\s+to\s+(?:confirm|save[^:]*):"
ANSWERS = {r"repair of JS029 .*\[y/N\]: $": "n", r"\[y/N\]: $": "y", _TYPE_NAME + " $": r"\1", r"press Enter: $": ""}
"""The operator agrees to everything but the purge of a mirror; see ``_OFFER``."""
_READS_ALL_NODES = "To check and repair all nodes|Run this next"
_REFUSAL = re.compile(r"Nothing (?:will be|was) changed|was refused|^\S+ \d+\. refused:", re.MULTILINE)
_HEALTHY = re.compile(r"^(Healthy|No problem found)", re.MULTILINE)
_PLAN = re.compile(
    r"^(?:Plan\b|Another plan|This needs the system|Restart \d+ node|Replace |\S+ (?:becomes a|gets more))",
    re.MULTILINE,
)
_USAGE_ERROR = 2
_KILLED = (-9, 137)
_PROBLEM = re.compile(r"^(?:CRITICAL|ERROR|WARNING)  .*|Reading .* timed out", re.MULTILINE)
_SECTION = re.compile(r"^(?=CRITICAL  |ERROR  |WARNING  |Next:)", re.MULTILINE)


@dataclass(frozen=True)
class Line:
    """A command as it is pasted. ``launcher`` is all that precedes the arguments: sudo, the path and the program."""

    launcher: str
    command: str

    def __str__(self) -> str:
        return f"{self.launcher} {self.command}"

    @property
    def brief(self) -> str:
        """The arguments, after ``sudo`` if the line has it. Lines that agree in this do the same."""
        return f"sudo {self.command}" if "sudo" in self.launcher.split() else self.command


@dataclass(frozen=True)
class ObjectChange:
    """A kubectl command for a person, and the doctor's command that follows it, if the screen names one."""

    line: Line
    sequel: Line | None

    @classmethod
    def of(cls, text: str, section: str) -> ObjectChange:
        """Read the rows of a command. The doctor's follows ``&&``, or is named in the ``section`` of the finding."""
        command = text.removeprefix(f"{_KUBECTL_PROGRAM} ")
        chained = _THEN_DOCTOR.search(command)
        if chained is None:
            named = _THEN_RUN.search(section)
            return cls(Line(_KUBECTL_PROGRAM, command), Line(*named.groups()) if named else None)
        arguments = " ".join(chained[2].replace("\\\n", " ").split())
        return cls(Line(_KUBECTL_PROGRAM, command[: chained.start()]), Line(chained[1], arguments))


@dataclass(frozen=True)
class Screen:
    """The output of one command. ``command`` has neither the name of the program nor the confirmations."""

    command: str
    text: str
    status: int = 0
    launcher: str = "symphony-doctor"
    confirmed: tuple[str, ...] = ()
    """the names that the command has asked for, to confirm losses"""
    interrupted_services: tuple[str, ...] = ()
    """what clients could do before the command, and cannot do after it has ended by itself"""

    @property
    def line(self) -> Line:
        """The line that was typed."""
        return Line(self.launcher, self.command)

    @property
    def offered_lines(self) -> list[Line]:
        """The doctor's commands from the top, also those in a sentence or in the steps by hand.

        The one that continues a join comes first, because the findings above it are its symptoms. So does the `fix`
        that reads the other nodes.
        """
        text = _AFTER_WORK.sub("", _KUBECTL.sub("", self.text))
        found = _OFFER.findall(text.replace("To continue:\n ", "To continue:").replace("changes:\n ", "changes:"))
        found.sort(key=lambda offer: not re.match(_READS_ALL_NODES, offer[0]))
        found.sort(key=lambda offer: not (offer[0].startswith("To continue") and offer[1].startswith("join")))
        return [Line(_LABEL.sub("", launcher).strip(), command.strip()) for launcher, command in found]

    @property
    def line_after_work(self) -> Line | None:
        """The `fix` to type once a person has done what the screen asks. One that reads more nodes comes first."""
        if self.says(_READS_ALL_NODES):
            return self.offered_lines[0]
        found = _AFTER_WORK.search(self.text)
        return Line(*found.groups()) if found else None

    def object_changes(self, is_expected: Callable[[str], bool], offer: Line | None) -> Iterator[ObjectChange]:
        """Yield the changes of objects above the doctor's ``offer``, except those for a problem that is expected."""
        above = ""
        for section in _SECTION.split(self.text):
            for found in _KUBECTL.finditer(section):
                earlier = replace(self, text=above + _THEN_RUN.sub("", section[: found.start()]))
                if offer is not None and offer.command in earlier.offers:
                    return
                if not _STEP_ON_POD.match(found[1]) and not is_expected(section.partition("\n")[0]):
                    yield ObjectChange.of(found[1], section)
            above += section

    @property
    def offers(self) -> list[str]:
        """The arguments of these commands."""
        return [line.command for line in self.offered_lines]

    @property
    def has_started(self) -> bool:
        """Whether the shell, and sudo, could run the line. A line of kubectl must also succeed."""
        if self.launcher == _KUBECTL_PROGRAM:
            return self.status == 0
        return self.status not in _CANNOT_EXECUTE and not (self.status and _SHELL_ERROR.match(self.text))

    @property
    def flaws(self) -> list[str]:
        """The reasons why this command should not have been offered."""
        is_refused = self.status == _USAGE_ERROR or (changes(self.command) and self._has_refusal)
        offers_itself = self.line.brief in (line.brief for line in self.offered_lines)
        flaws = {"cannot be pasted": not self.has_started, "was refused": is_refused, "offers itself": offers_itself}
        return [f"`{self.command}` {words}" for words, applies in flaws.items() if applies]

    @property
    def _has_refusal(self) -> bool:
        """Whether a change was refused. A `fix` that only prints the report has found that a person is needed."""
        return _REFUSAL.search(self.text) is not None and not self.has_only_diagnosed

    @property
    def has_only_diagnosed(self) -> bool:
        """Whether the command is `run`, or a `fix` that has printed a report in place of a plan."""
        has_plan = re.search(r"^Plan \w+", self.text, re.MULTILINE)
        has_report = re.search(r"^Access: ", self.text, re.MULTILINE)
        return not changes(self.command) or bool(self.command.startswith("fix") and has_report and not has_plan)

    @property
    def plans(self) -> int:
        """The number of plans that the command has shown."""
        return len(_PLAN.findall(self.text)) if changes(self.command) else 0

    @property
    def further_diagnosis(self) -> str:
        """The command with which a screen without problems offers to see more: `fix` for unread nodes, else `run`."""
        return "fix" if self.says(_READS_ALL_NODES) else "run"

    @property
    def is_healthy(self) -> bool:
        """Whether the verdict is that there is no problem."""
        return self.status == 0 and _HEALTHY.search(self.text) is not None

    def is_healthy_but_for(self, is_expected: Callable[[str], bool]) -> bool:
        """Tell whether the verdict is healthy, or the heading of each problem is expected."""
        problems = _PROBLEM.findall(self.text)
        return self.is_healthy or (bool(problems) and all(map(is_expected, problems)))

    @property
    def is_decision(self) -> bool:
        """Whether the command selects a repair that the doctor leaves to a person's choice."""
        return re.search(r"--select \w+-\w+", self.command) is not None

    @property
    def was_killed(self) -> bool:
        return self.status in _KILLED

    def says(self, pattern: str) -> bool:
        """Tell whether the text matches, wherever its lines break. The notice of how a node was found is no advice."""
        text = re.sub(r"(?m)^Found (\d+ )?nodes?\b.*(\n  .*)*", "", self.text)
        return re.search(pattern, " ".join(text.split())) is not None


def transcript_of(screens: Sequence[Screen]) -> str:
    """Return the screens as a terminal would have shown them."""
    return "\n".join(f"$ {x.line}\n{x.text}[exit status {x.status}]\n" for x in screens)


def changes(command: str) -> bool:
    return not command.startswith("run")


def typed_confirmations(text: str) -> list[str]:
    """Return the names that the operator had to type."""
    return re.findall(_TYPE_NAME, text)


def filled_in(offer: str, new_addresses: Mapping[str, str]) -> str | None:
    """Return an offer with the addresses of the new machines, or None if it replaces a node that has none."""
    replaced = [name.partition(".")[0] for name in _REPLACED.findall(offer)]
    # a node that keeps its machine is named by its directory, which may be the local one
    if len(_PLACEHOLDER.findall(offer)) == len(new_addresses.keys() & {*replaced}) > 0:
        replaced = [node for node in replaced if node in new_addresses]
    if not new_addresses.keys() >= {*replaced}:
        return None
    for node in replaced:
        # the offer already names a blank machine at its old address
        if new_addresses[node] not in offer:
            offer = _PLACEHOLDER.sub(new_addresses[node], offer, count=1)
    return offer


def next_line(screens: Sequence[Screen], only: str = "", new_addresses: Mapping[str, str] | None = None) -> Line | None:
    """Return the first line of the last screen that is new, and whose arguments begin with ``only``.

    After a change, a diagnosis is new again, and so is a `fix` that had no plan. ``new_addresses`` are those of the
    machines that replace dead nodes.
    """
    seen: list[Screen] = []
    for screen in screens:
        if changes(screen.command) and not screen.flaws:
            seen = [earlier for earlier in seen if not earlier.has_only_diagnosed]
        seen.append(screen)
    for offer in screens[-1].offered_lines:
        command = filled_in(offer.command, new_addresses or {})
        if command is None or not command.startswith(only):
            continue
        line = Line(offer.launcher, command)
        if line.brief not in (earlier.line.brief for earlier in seen):
            return line
    return None


def next_offer(screens: Sequence[Screen], only: str = "", new_addresses: Mapping[str, str] | None = None) -> str | None:
    """Return the arguments of ``next_line``, for a test that starts the doctor without a shell."""
    line = next_line(screens, only, new_addresses)
    return line.command if line else None
