"""Commands of remedies for this cluster: with access options, paths, and the service manager of each node."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Callable, Container, Iterable, Mapping
from functools import cache
from itertools import chain
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.access import REPAIR_FILE
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import EDITOR, Command, command_of, without_sudo
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.steps.container_files import loses_data
from symphony_doctor.steps.containers import in_containers, pod_of

_SYSTEM_SUBJECTS: Final = ("$SYS.", "$JS.API.META.", "$JS.API.SERVER.", "$JS.API.ACCOUNT.PURGE.")
_LOCAL: Final = frozenset({"context", "--help", "--version"})
"""Subcommands of the nats command line that ask no server."""

_LONGEST_VALUE: Final = 60

_NUMBER: Final = lazy_pattern(r"\d+[a-zA-Z]*")
"""What nats-server reads as a number if it is not in quotation marks: 2m is 2,000,000."""

_LINE: Final = lazy_pattern(r":(\d+)(?::\d+)?$")
"""The line in a position, which a column can follow."""

_ACTION: Final = "{action}"
_CONTROLS: Final = frozenset({"start", "stop", "restart"})
_UNIT: Final = "symphony"
_MANAGERS: Final = frozenset({"systemd", "or Docker Compose"})
"""Comments on commands that are alternatives to each other."""


class Access(Struct, frozen=True):
    """How the doctor reached the cluster, as options of the nats command line.

    ``credentials`` are those of the system account, ``accounts`` those of other accounts by public key. With
    ``has_logins``, a person must find those of any other account: the title of the remedy names it.
    """

    server: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    """directories of nodes, as options of symphony-doctor"""
    tls: tuple[str, ...] = ()
    credentials: tuple[str, ...] = ()
    accounts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    has_logins: bool = True
    every_server: tuple[str, ...] = ()
    """for a command that waits while nodes restart: the first one may be down then"""


def with_access(report: Report, cluster: Cluster, access: Access) -> Report:
    """Return the report with the server and credentials in every command that asks NATS.

    Without a server of its own, ``access`` takes the first node that answers.
    """
    servers = [node for node in cluster.nodes if node.client_url and isinstance(node.greeting, Seen)]
    # without an answer nobody has refused them
    is_system = not servers or any(isinstance(node.server, Seen) for node in cluster.nodes)
    if not access.server and servers:
        # no certificate names loopback
        named = [node for node in servers if access.tls and not (node.client_url or "").startswith("127.0.0.1:")]
        access = replace(access, server=("--server", (named or servers)[0].client_url or ""))
    if not access.server and not any(node.client_url for node in cluster.nodes):
        return report
    if not is_system:
        access = replace(access, credentials=())
    greetings = [node.greeting.value for node in servers if isinstance(node.greeting, Seen)]
    if greetings and not any(each.auth_required for each in greetings):
        access = replace(access, has_logins=False)
    urls = ",".join(node.client_url for node in cluster.nodes if node.client_url)
    access = replace(access, every_server=("--server", urls) if urls else access.server)
    return _with_commands(
        report, lambda command, account: _command(command, access, command.account or account), access.accounts
    )


def with_own_credentials(report: Report, making: tuple[str, ...]) -> Report:
    """Return the report in which ``making`` writes the system credentials that ``nats`` commands lack, before them."""

    def completed(arguments: tuple[str, ...]) -> tuple[str, ...]:
        is_lacking = arguments[:1] == ("nats",) and "--server" in arguments and not {"--creds", "--nkey"} & {*arguments}
        return (
            _with_options(arguments, ("--creds", REPAIR_FILE)) if is_lacking and _needs_system(arguments) else arguments
        )

    def change(commands: Iterable[Command | str], _: str) -> tuple[Command | str, ...]:
        found: list[Command | str] = []
        made: set[str | None] = set()
        for each in commands:
            if isinstance(each, str):
                found.append(each)
                continue
            new = replace(
                each, arguments=completed(each.arguments), pipe=completed(each.pipe), then=completed(each.then)
            )
            if new != each and each.node not in made:
                made.add(each.node)
                found.append(Command((*making, "--repair"), each.node, comment=each.comment))
            found.append(new)
        return tuple(found)

    return _with_remedies(report, change) if making else report


def with_files(report: Report, cluster: Cluster, here: str) -> Report:
    """Return the report with the path, the line and the present value in every instruction to edit a file.

    ``here`` is the working directory, which paths of local nodes may be relative to.
    """
    return _with_commands(report, lambda command, _: _located(command, cluster, here))


def _located(command: Command, cluster: Cluster, here: str) -> Command:
    node = cluster.node(command.node) if command.node is not None else None
    if command.arguments[:1] != (EDITOR,) or node is None:
        return command
    directory = node.host_directory
    if directory is not None:
        files = tuple(posixpath.join(here, directory, file) for file in command.arguments[1:])
        command = replace(command, arguments=(EDITOR, *files))
    change = command.change
    if change is None or not change.key:
        return command
    setting = _setting(node, change.key)
    if change.operation == "copy":
        model = cluster.node(change.value)
        wanted = _setting(model, change.key) if model is not None else None
        if wanted is not None and _is_short(wanted):
            change = replace(change, operation="set", value=_plain(wanted))
    if setting is not None:
        line = _LINE.search(setting.where)
        change = replace(
            change,
            line=int(line[1]) if line is not None else 0,
            old=_plain(setting) if _is_short(setting) else "",
        )
    return replace(command, change=change)


def _setting(node: Node, key: str) -> Setting | None:
    """Return the one setting of that key in a node's files."""
    files = (each.value.settings for each in (node.nats_config, node.symphony_config) if isinstance(each, Seen))
    found = [each for settings in files for each in settings if each.key == key]
    return found[0] if len(found) == 1 else None


def _plain(setting: Setting) -> str:
    """Return a value without the quotation marks around a text, unless the server would then read a number."""
    text = setting.shown.removeprefix('"').removesuffix('"')
    return setting.shown if _NUMBER.fullmatch(text) else text


def _is_short(setting: Setting) -> bool:
    """Return whether a value can stand in a sentence: secrets and long values cannot."""
    return not setting.secret and len(setting.shown) <= _LONGEST_VALUE


def with_services(report: Report, cluster: Cluster, services: Mapping[str, str]) -> Report:
    """Return the report with commands for the service manager of each node, without the alternatives for others.

    ``services`` are the commands that control the nodes, by directory: ``{action}`` is start, stop or restart, and
    ``{directory}`` the node's directory on its host.
    """
    if not services and not any(map(pod_of, cluster.nodes)):
        return report
    return _with_remedies(report, lambda commands, _: for_services(commands, cluster, services))


def for_services(
    commands: Iterable[Command | str], cluster: Cluster, services: Mapping[str, str]
) -> tuple[Command | str, ...]:
    """Return the same of commands alone."""
    found = (_served(each, cluster, services) if isinstance(each, Command) else (each,) for each in commands)
    return tuple(_unless_volatile(each, cluster) for each in in_containers(chain.from_iterable(found), cluster))


def _unless_volatile(command: Command | str, cluster: Cluster) -> Command | str:
    if isinstance(command, str) or command.arguments[-3:-1] != ("delete", "pod"):
        return command
    node = cluster.node(command.node or "")
    if node is None or not loses_data(node):
        return command
    return replace(command, withheld="its data is not known to be on a persistent volume, and would be lost")


def _service_of(node: Node | None, services: Mapping[str, str]) -> str:
    """Return the command that controls a node. A bundle has no services, but it names the containers."""
    service, pod = services.get(node.directory or "", "") if node is not None else "", pod_of(node)
    if service or pod is None:
        return service
    program = f"kubectl -n {shlex.quote(pod.namespace)}" if pod.namespace else "docker"
    return f"{program} {_ACTION} {shlex.quote(pod.name)}"


def _served(command: Command, cluster: Cluster, services: Mapping[str, str]) -> tuple[Command, ...]:
    node = cluster.node(command.node) if command.node is not None else None
    service = _service_of(node, services)
    if node is None or not service or not command.arguments:
        return (command,)

    def here(words: tuple[str, ...]) -> tuple[str, ...]:
        # the volumes of a Compose project are all on this machine
        other = cluster.node(words[1]) if words[:1] == ("ssh",) and words[2:] else None
        is_local = other is not None and all(each.directory == each.host_directory for each in (node, other))
        return words[2:] if is_local and _service_of(other, services).startswith("docker compose") else words

    command = replace(command, arguments=here(command.arguments), pipe=here(command.pipe))
    service = service.replace("{directory}", shlex.quote(node.host_directory or ""))
    found = _for_service(command, service, is_pod_known=pod_of(node) is not None)
    return () if found is None else (found,)


def _for_service(command: Command, service: str, *, is_pod_known: bool) -> Command | None:
    """Return a command for the service manager that ``service`` controls; ``None`` for an alternative to it."""
    program, *rest = without_sudo(command.arguments)
    is_alternative = program == "docker" and rest[:1] == ["compose"]
    is_control = program == "systemctl" and rest[0] in _CONTROLS
    words = _words(service)
    if words[:1] == ("systemctl",):
        if is_alternative or program not in {"systemctl", "journalctl"}:
            return None if is_alternative else command
        return _managed(command, *(words[-1] if word == _UNIT else word for word in command.arguments))
    at = words.index(_ACTION) if words else 0
    if words[:1] == ("kubectl",) and is_control:
        # in_containers chooses the commands for a known pod
        is_possible = is_pod_known or rest[0] != "stop"
        withheld = (
            command.withheld
            if is_possible
            else "Kubernetes starts a stopped pod again. Scale its workload down instead"
        )
        return replace(_managed(command, *words[:at], "delete", "pod", *words[at + 1 :]), withheld=withheld)
    if words and (is_control or (is_alternative and "logs" in rest)):
        what = rest[:1] if is_control else rest[1:-1]
        return _managed(command, *words[:at], *what, *words[at + 1 :])
    if words and program == "journalctl":
        return None
    if is_control:
        return _by_own_command(command, service, rest[0])
    return None if is_alternative and "logs" not in rest else command


def _managed(command: Command, *arguments: str) -> Command:
    return replace(command, arguments=arguments, comment="" if command.comment in _MANAGERS else command.comment)


def _words(service: str) -> tuple[str, ...]:
    """Return the words of a command for systemd, Docker or Kubernetes; nothing for another one."""
    command = command_of(service)
    words = without_sudo(command.arguments)
    is_known = words[:1] == ("systemctl",) or words[:1] in {("docker",), ("kubectl",)}
    return words if is_known and not command.withheld and _ACTION in words[1:-1] else ()


def _by_own_command(command: Command, service: str, action: str) -> Command:
    """Return the command that a person gave: it need not know more than start and stop."""
    actions = ("stop", "start") if action == "restart" else (action,)
    first, *second = [command_of(service.replace(_ACTION, each)) for each in actions]
    then = second[0].arguments if second else ()
    return replace(_managed(command, *first.arguments), then=then, withheld=first.withheld)


def _with_commands(report: Report, change: Callable[[Command, str], Command], accounts: Container[str] = ()) -> Report:
    """Return the report with what ``change`` returns in place of each command of its remedies."""

    def changed(commands: Iterable[Command | str], account: str) -> tuple[Command | str, ...]:
        return tuple(change(each, account) if isinstance(each, Command) else each for each in commands)

    return _with_remedies(report, changed, accounts)


def _with_remedies(
    report: Report,
    change: Callable[[Iterable[Command | str], str], tuple[Command | str, ...]],
    accounts: Container[str] = (),
) -> Report:
    """Return the report with what ``change`` returns in place of all commands of each remedy.

    It is also given the account that the finding is about, if that is one of ``accounts``. Thousands of findings can
    have the same remedies: they are changed once.
    """

    @cache
    def changed(remedies: tuple[Remedy, ...], account: str) -> tuple[Remedy, ...]:
        return tuple(replace(each, commands=change(each.commands, account)) for each in remedies)

    def with_changes(found: ReportedFinding) -> ReportedFinding:
        subject = found.finding.subject
        account = subject.account or (subject.name if subject.kind == "account" else "")
        return found.with_remedies(changed(found.finding.remedies, account if account in accounts else ""))

    return replace(report, findings=tuple(map(with_changes, report.findings)))


def _command(command: Command, access: Access, account: str) -> Command:
    own = access.accounts.get(account, ())
    if command.arguments[:2] == ("symphony-doctor", "join") and command.account is not None:
        access = replace(access, credentials=own)  # the system account of another identity
    programs = (command.arguments, command.pipe, command.then)
    return replace(
        command,
        arguments=_arguments(command.arguments, access, own),
        pipe=_arguments(command.pipe, access, own),
        then=_arguments(command.then, access, own),
        needs_credentials=access.has_logins
        and not own
        and any(_asks(each, access) and not _needs_system(each) for each in programs),
    )


def _asks(arguments: tuple[str, ...], access: Access) -> bool:
    """Tell whether a command line asks servers for something."""
    return bool(access.server) and arguments[:1] == ("nats",) and len(arguments) > 1 and arguments[1] not in _LOCAL


def _needs_system(arguments: tuple[str, ...]) -> bool:
    return arguments[1] == "server" or any(each.startswith(_SYSTEM_SUBJECTS) for each in arguments)


def _arguments(arguments: tuple[str, ...], access: Access, own: tuple[str, ...]) -> tuple[str, ...]:
    if arguments[:3] == ("symphony-doctor", "run", "--offline"):
        return arguments
    if arguments[:2] == ("symphony-doctor", "run"):
        return (*arguments, *(access.nodes or access.every_server), *access.tls, *access.credentials)
    if arguments[:3] == ("symphony-doctor", "fix", "--select"):
        given = ("--repair-creds", own[1]) if own[:1] == ("--creds",) else ()
        return (*arguments, *(access.nodes or access.every_server), *access.tls, *access.credentials, *given)
    if arguments[:2] == ("symphony-doctor", "join"):
        return (*arguments, *access.tls, *access.credentials)
    if not _asks(arguments, access):
        return arguments
    # a command for one server alone names it already
    server = () if "--server" in arguments else access.server
    return _with_options(arguments, (*server, *access.tls, *(access.credentials if _needs_system(arguments) else own)))


def _with_options(arguments: tuple[str, ...], options: tuple[str, ...]) -> tuple[str, ...]:
    # what stands behind "--" is a name, whatever it looks like
    end = arguments.index("--") if "--" in arguments else len(arguments)
    return (*arguments[:end], *options, *arguments[end:])
