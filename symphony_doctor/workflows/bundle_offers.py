"""The commands of a report on bundles: those for the machine where a bundle was collected, never for this one.

The planner of `fix` runs on the bundle's evidence with the access that the collection had. `fix` diagnoses again on
that machine, so an outdated bundle can only offer a command that finds nothing to do, or refuses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.session.node_services import likely_service, services_in
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.cluster import BUNDLE_SEPARATOR, Cluster, Node
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import CommandHost, Remedy
from symphony_doctor.model.identity import Token
from symphony_doctor.model.judging import Judging
from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.remedies.surroundings import Surroundings
from symphony_doctor.sources.bundle import BundleOrigin, read_bundle
from symphony_doctor.sources.bundles.collection import Collection, may_have_pseudonym
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerUrlError, is_container, parse_container
from symphony_doctor.sources.remote.host import SshHost, SshUrlError, is_remote, parse
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.fix.directions import with_direction_commands
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.gather import cluster_of

_HASH_OF_ID: Final = re.compile(r"(?<=\d{3})-[0-9a-f]{10}[^,]*")


class _Machine(Struct, frozen=True):
    """A machine where commands are pasted. ``nodes`` are those whose files it reaches, by their names."""

    bundle: Path
    host: CommandHost
    collection: Collection
    nodes: dict[str, NodeDirectory]


def surroundings_at(origins: Sequence[BundleOrigin]) -> Surroundings:
    """Return the working directory and the options for printed steps, from the first of the bundles' origins.

    With several origins, the working directory is empty, so that relative paths stay relative.
    """
    collection = origins[0].collection
    return Surroundings(here=collection.working_directory if len(origins) == 1 else "", options=collection.options)


def with_commands_at_origin(
    report: Report, cluster: Cluster, origins: Sequence[BundleOrigin], judging: Judging
) -> Report:
    """Add the commands of `fix` to a report on bundles, and adapt all commands to the machine where they must run.

    ``origins`` has the machine that collected each bundle. The command for the whole report is for the first one.
    """
    if not any(reported.finding.remedies for reported in report.findings):
        return report
    is_only_bundle = len(origins) == 1
    machines = [_machine_of(origin, cluster, is_only_bundle=is_only_bundle) for origin in origins]
    first = machines[0]
    repairable_by_id: dict[str, ReportedFinding] = {}
    if is_only_bundle:
        report = _with_offers(report, cluster, first)
    else:
        repairable_by_id = _offers_of_several(report, cluster, origins, machines, judging)

    repair_arguments = _arguments_for_machine(first, cluster, report.repair_arguments)
    findings = []
    for reported in report.findings:
        if reported.id in repairable_by_id:
            findings.append(repairable_by_id[reported.id])
        else:
            machine = _machine_for(reported, machines)
            findings.append(_finding_for_machine(machine, reported, cluster))
    return replace(report, findings=tuple(findings), repair_arguments=repair_arguments, origin=first.host)


def _offers_of_several(
    report: Report, cluster: Cluster, origins: Sequence[BundleOrigin], machines: Sequence[_Machine], judging: Judging
) -> dict[str, ReportedFinding]:
    """Return the root findings that `fix` can repair, by id, each with its commands for one of several machines.

    ``origins`` and ``machines`` have one entry for each bundle. Prefer a machine whose bundle alone shows the fault,
    or else the first one with SSH to the others.
    """
    offers: dict[str, ReportedFinding] = {}
    for machine, visible_ids in _machines_by_preference(report, origins, machines, judging):
        for reported in _with_offers(report, cluster, machine).roots:
            has_offer = any(remedy.fix_arguments for remedy in reported.finding.remedies)
            if has_offer and reported.id in visible_ids and reported.id not in offers:
                offers[reported.id] = _finding_for_machine(machine, reported, cluster)
    return offers


def _machines_by_preference(
    report: Report, origins: Sequence[BundleOrigin], machines: Sequence[_Machine], judging: Judging
) -> list[tuple[_Machine, set[str]]]:
    """Return the machines on which `fix` could run, best first, each with the ids of the root findings it would see.

    First comes each machine by itself, where `fix` sees only what a diagnosis of that machine's bundle shows. Last
    comes a machine with SSH to the others, where it sees all root findings of the ``report``.
    """
    codes = {reported.code for reported in report.findings}
    checks = [check for check in load_checks(None, judging).checks if check.code in codes]
    candidates = []
    for origin, machine in zip(origins, machines, strict=True):
        local_cluster = cluster_of(read_bundle(origin.path).snapshot)
        local_report = diagnose(checks, local_cluster, judging=judging)
        candidates.append((machine, {reported.id for reported in local_report.roots}))
    candidates.append((_with_ssh(machines), {reported.id for reported in report.roots}))
    return candidates


def _machine_for(reported: ReportedFinding, machines: Sequence[_Machine]) -> _Machine:
    """Return the machine that reads the files of a finding's nodes, else the first."""
    for machine in machines:
        if any(name in machine.nodes for name in reported.finding.nodes):
            return machine
    return machines[0]


def _machine_of(origin: BundleOrigin, cluster: Cluster, *, is_only_bundle: bool) -> _Machine:
    """Describe the machine that collected a bundle. If just one node is installed there, it gets that node's name.

    ``is_only_bundle`` means that the ``cluster`` was read from no other bundle.
    """
    directories = _directories_read_by(origin, cluster, is_only_bundle=is_only_bundle)
    local_names = {name for name, directory in directories.items() if directory.host is None}
    installed = [node.name for node in cluster.nodes if node.name in local_names and isinstance(node.instance, Seen)]
    host_name = installed[0] if len(installed) == 1 else origin.host
    host = CommandHost(host_name, has_pseudonyms=origin.collection.has_pseudonyms)
    return _Machine(bundle=origin.path, host=host, collection=origin.collection, nodes=directories)


def _directories_read_by(origin: BundleOrigin, cluster: Cluster, *, is_only_bundle: bool) -> dict[str, NodeDirectory]:
    """Return the directories whose files are in the bundle of an origin, by the name of their node.

    ``is_only_bundle`` means that the ``cluster`` was read from no other bundle.
    """
    directories = {}
    for node in cluster.nodes:
        # if several bundles have the same directory, it is written as BUNDLE#bundle:DIRECTORY
        bundle_path, _, place = (node.directory or "").rpartition(BUNDLE_SEPARATOR)
        if bundle_path:
            is_in_bundle = bundle_path == str(origin.path)
        else:
            is_in_bundle = is_only_bundle or place in origin.collection.places
        if not place or not is_in_bundle:
            continue  # the files of this node are in another bundle, or in none
        directory = _directory_at(place, node, origin.collection)
        if directory is not None:
            directories[node.name] = directory
    return directories


def _directory_at(place: str, node: Node, collection: Collection) -> NodeDirectory | None:
    """Parse a node's path or URL from a bundle, for the planner of `fix`. Return ``None`` for an invalid URL."""
    # if the collecting machine could control the service, guess its command: the planner only needs to have one
    service = likely_service(node, ()) if place in collection.controlled else ""
    try:
        if is_container(place):
            container, path = parse_container(place)
            return NodeDirectory(path, host=container, service=container.service)
        if is_remote(place):
            host, path = parse(place)
            return NodeDirectory(path, host=host, service=service)
    except (ContainerUrlError, SshUrlError):
        return None
    return NodeDirectory(Path(place), service=service)


def _with_ssh(machines: Sequence[_Machine]) -> _Machine:
    """Return the first machine as it would be if it reached the nodes of the others through SSH."""
    first = machines[0]
    nodes = dict(first.nodes)
    for machine in machines[1:]:
        for name, directory in machine.nodes.items():
            nodes.setdefault(name, replace(directory, host=directory.host or SshHost(name)))
    added = tuple(option for option in ("--ssh", "--sudo") if option not in first.collection.options)
    collection = replace(first.collection, options=(*first.collection.options, *added))
    return replace(first, host=replace(first.host, needs_ssh=True), collection=collection, nodes=nodes)


def _with_offers(report: Report, cluster: Cluster, machine: _Machine) -> Report:
    """Return the report with the commands of `fix` that a diagnosis on a machine would offer.

    The planner gets that machine's view: its paths to the nodes, its options, and the accounts that it can log in
    to.
    """
    nodes = []
    for node in cluster.nodes:
        directory = machine.nodes.get(node.name)
        nodes.append(node if directory is None else replace(node, directory=directory.place))
    cluster = replace(cluster, nodes=tuple(nodes))
    options = machine.collection.options
    logins = tuple(map(_placeholder_credentials, machine.collection.accounts))
    # without an environment, no program of this machine is asked about a container
    request = Request(
        directories=tuple(machine.nodes.values()),
        further_credentials=logins,
        bundles=(machine.bundle,),
        uses_seeds="--no-seeds" not in options,
    )
    services = services_in(cluster, request)
    report = with_fix_commands(report, cluster, request, options, services)
    return with_direction_commands(report, cluster, request, options, services)


def _placeholder_credentials(account: str) -> Credentials:
    """Return empty credentials, which only show the planner that the origin can log in to an account."""
    claims = Token(
        kind="user",
        subject="",
        issuer=account,
        name="",
        issued_at=None,
        expires_at=None,
        not_before=None,
        token_id="",
        signing_keys=(),
        strict_signing=False,
        system_account=None,
        grants_jetstream=None,
        signature_valid=True,
        digest="",
        account=account,
    )
    return Credentials(creds_file=Path(), claims=claims)


def _finding_for_machine(machine: _Machine, reported: ReportedFinding, cluster: Cluster) -> ReportedFinding:
    """Return a finding with the commands of its remedies as they must be typed on a machine."""
    remedies = (_remedy_for_machine(machine, remedy, reported.code, cluster) for remedy in reported.finding.remedies)
    return reported.with_remedies(remedies)


def _remedy_for_machine(machine: _Machine, remedy: Remedy, code: str, cluster: Cluster) -> Remedy:
    """Return a remedy with its commands as they must be typed on a machine.

    An automatic remedy without commands gets `fix --select` with the ``code`` of its check.
    """
    adapt = partial(_arguments_for_machine, machine, cluster)
    if remedy.action is not None and not remedy.commands:
        arguments = adapt((PROGRAM, "fix", "--select", code, *machine.collection.options))
        fix = Command(arguments, node=machine.host.name)
        return replace(remedy, commands=(fix,))

    default_node = _node_of_unlabelled_commands(machine, remedy)
    commands = list(remedy.commands)
    for index, command in enumerate(remedy.commands):
        if isinstance(command, Command):
            node = command.node or default_node
            commands[index] = replace(command, arguments=adapt(command.arguments), then=adapt(command.then), node=node)
    fix_host = _host_of_fix_command(machine, remedy)
    return replace(remedy, commands=tuple(commands), fix_arguments=adapt(remedy.fix_arguments), fix_host=fix_host)


def _node_of_unlabelled_commands(machine: _Machine, remedy: Remedy) -> str | None:
    """Return the label for those commands of a remedy that name no node; ``None`` if no command names one.

    Next to commands that name their node, such a command would be labelled "this machine". But the reader of a bundle
    is elsewhere, so the label must name the ``machine`` that has collected the bundle.
    """
    names_nodes = any(command.node for command in remedy.commands if isinstance(command, Command))
    return machine.host.name if names_nodes else None


def _host_of_fix_command(machine: _Machine, remedy: Remedy) -> CommandHost | None:
    """Return where to type a remedy's `fix` command, and whether it may contain pseudonyms; ``None`` if it has none."""
    if not remedy.fix_arguments:
        return None
    has_pseudonyms = machine.host.has_pseudonyms and any(map(may_have_pseudonym, remedy.fix_arguments))
    return replace(machine.host, has_pseudonyms=has_pseudonyms)


def _arguments_for_machine(machine: _Machine, cluster: Cluster, command: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command of the doctor as it must be typed on a machine. Other commands stay the same."""
    if not command or command[0] != PROGRAM:
        return command
    arguments = [_with_real_directory(argument, machine, cluster.nodes) for argument in command[1:]]
    if machine.collection.has_pseudonyms and arguments[:2] == ["fix", "--select"]:
        # the ID of a finding has a hash of names, and so differs from that in the cluster: select by code
        codes = _HASH_OF_ID.sub("", arguments[2]).split(",")
        arguments[2] = ",".join(dict.fromkeys(codes))
    return (*machine.collection.program, *arguments)


def _with_real_directory(argument: str, machine: _Machine, nodes: Iterable[Node]) -> str:
    """Replace ``BUNDLE#bundle:DIRECTORY`` at the end of an argument with the path or URL that works on a machine.

    That is the directory itself if the machine has read it or if it is a URL already, and otherwise an SSH URL.
    """
    if BUNDLE_SEPARATOR not in argument:
        return argument
    for node in nodes:
        if node.directory is None or not argument.endswith(node.directory):
            continue
        prefix = argument.removesuffix(node.directory)
        _, _, directory = node.directory.rpartition(BUNDLE_SEPARATOR)
        is_reached = node.name in machine.nodes and machine.nodes[node.name].place == directory
        if is_reached or is_remote(directory):
            return f"{prefix}{directory}"
        return f"{prefix}ssh://{node.name}{directory}"
    return argument
