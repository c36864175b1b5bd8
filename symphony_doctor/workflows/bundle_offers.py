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

from symphony_doctor.bundles.collection import Collection, may_have_pseudonym
from symphony_doctor.changes.node_services import likely_service, services_in
from symphony_doctor.engine.diagnose import diagnose
from symphony_doctor.model.cluster import BUNDLE_MARK, Cluster, Node
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import CommandHost, Remedy
from symphony_doctor.model.identity import Token
from symphony_doctor.model.judging import Judging
from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.bundle import Origin, read_bundle
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerUrlError, is_container, parse_container
from symphony_doctor.sources.remote.host import SshHost, SshUrlError, is_remote, parse
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.surroundings import Surroundings
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.fix.directions import with_direction_commands
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.gather import cluster_of

_HASH_OF_ID: Final = re.compile(r"(?<=\d{3})-[0-9a-f]{10}[^,]*")


class _Place(Struct, frozen=True):
    """A machine where commands are pasted. ``nodes`` are those whose files it reaches, by their names."""

    bundle: Path
    host: CommandHost
    collection: Collection
    nodes: dict[str, NodeDirectory]


def surroundings_at(origins: Sequence[Origin]) -> Surroundings:
    """Return what the printed steps depend on. Relative paths of several machines stay relative."""
    collection = origins[0].collection
    return Surroundings(here=collection.working_directory if len(origins) == 1 else "", options=collection.options)


def with_commands_at_origin(report: Report, cluster: Cluster, origins: Sequence[Origin], judging: Judging) -> Report:
    """Return the report with the commands of `fix`, and with each command as it must be typed at the origin."""
    if not any(found.finding.remedies for found in report.findings):
        return report
    places = [_place_of(origin, cluster, is_alone=len(origins) == 1) for origin in origins]
    first = places[0]
    offers: dict[str, ReportedFinding] = {}
    if len(places) == 1:
        report = _planned(report, cluster, first)
    else:
        offers = _offers_of_several(report, cluster, origins, places, judging)
    findings = (
        offers.get(found.id) or _typed_at(_place_for(found, places), found, cluster) for found in report.findings
    )
    repair = _typed(first, cluster, report.repair_arguments)
    return replace(report, findings=tuple(findings), repair_arguments=repair, origin=first.host)


def _offers_of_several(
    report: Report, cluster: Cluster, origins: Sequence[Origin], places: Sequence[_Place], judging: Judging
) -> dict[str, ReportedFinding]:
    """Offer each repair on a machine that finds the fault by itself, else on the first one with SSH to the others."""
    codes = {found.code for found in report.findings}
    checks = [check for check in load_checks(None, judging).checks if check.code in codes]
    attempts = []
    for origin, place in zip(origins, places, strict=True):
        alone = diagnose(checks, cluster_of(read_bundle(origin.path).snapshot), judging=judging)
        attempts.append((place, {found.id for found in alone.roots}))
    attempts.append((_with_ssh(places), {found.id for found in report.roots}))
    offers: dict[str, ReportedFinding] = {}
    for place, visible in attempts:
        for found in _planned(report, cluster, place).roots:
            has_offer = any(remedy.fix_arguments for remedy in found.finding.remedies)
            if has_offer and found.id in visible and found.id not in offers:
                offers[found.id] = _typed_at(place, found, cluster)
    return offers


def _place_for(found: ReportedFinding, places: Sequence[_Place]) -> _Place:
    """Return the machine that reads the files of a finding's nodes, else the first."""
    return next((place for place in places if not place.nodes.keys().isdisjoint(found.finding.nodes)), places[0])


def _place_of(origin: Origin, cluster: Cluster, *, is_alone: bool) -> _Place:
    collection = origin.collection
    nodes = {}
    for node in cluster.nodes:
        bundle, _, place = (node.directory or "").rpartition(BUNDLE_MARK)
        is_own = bundle == str(origin.path) if bundle else is_alone or place in collection.places
        if place and is_own and (directory := _directory_at(place, node, collection)) is not None:
            nodes[node.name] = directory
    installed = [
        node.name
        for node in cluster.nodes
        if node.name in nodes and nodes[node.name].host is None and isinstance(node.instance, Seen)
    ]
    name = installed[0] if len(installed) == 1 else origin.host
    return _Place(origin.path, CommandHost(name, has_pseudonyms=collection.has_pseudonyms), collection, nodes)


def _directory_at(place: str, node: Node, collection: Collection) -> NodeDirectory | None:
    """Return a directory for the planner, which reads no file; ``None`` if the bundle names it wrongly."""
    # the planner only needs to know that there is a command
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


def _with_ssh(places: Sequence[_Place]) -> _Place:
    """Return the first machine as it would be if it reached the nodes of the others through SSH."""
    first = places[0]
    nodes = dict(first.nodes)
    for place in places[1:]:
        for name, directory in place.nodes.items():
            nodes.setdefault(name, replace(directory, host=directory.host or SshHost(name)))
    added = tuple(option for option in ("--ssh", "--sudo") if option not in first.collection.options)
    collection = replace(first.collection, options=(*first.collection.options, *added))
    return _Place(first.bundle, replace(first.host, needs_ssh=True), collection, nodes)


def _planned(report: Report, cluster: Cluster, place: _Place) -> Report:
    """Return the report with the offers that a diagnosis at a place would make."""
    nodes = (
        replace(node, directory=place.nodes[node.name].place) if node.name in place.nodes else node
        for node in cluster.nodes
    )
    cluster = replace(cluster, nodes=tuple(nodes))
    options = place.collection.options
    logins = tuple(map(_login_to, place.collection.accounts))
    # without an environment, no program of this machine is asked about a container
    request = Request(
        directories=tuple(place.nodes.values()),
        further_credentials=logins,
        bundles=(place.bundle,),
        uses_seeds="--no-seeds" not in options,
    )
    services = services_in(cluster, request)
    report = with_fix_commands(report, cluster, request, options, services)
    return with_direction_commands(report, cluster, request, options, services)


def _login_to(account: str) -> Credentials:
    """Return credentials that only tell the planner that the origin can log in to an account."""
    claims = Token(
        kind="user", subject="", issuer=account, name="", issued_at=None, expires_at=None, not_before=None, token_id="",
        signing_keys=(), strict_signing=False, system_account=None, grants_jetstream=None, signature_valid=True,
        digest="", account=account,
    )  # fmt: skip
    return Credentials(creds_file=Path(), claims=claims)


def _typed_at(place: _Place, found: ReportedFinding, cluster: Cluster) -> ReportedFinding:
    return found.with_remedies(_remedy_at(place, remedy, found.code, cluster) for remedy in found.finding.remedies)


def _remedy_at(place: _Place, remedy: Remedy, code: str, cluster: Cluster) -> Remedy:
    typed = partial(_typed, place, cluster)
    if remedy.action is not None and not remedy.commands:
        command = Command(typed((PROGRAM, "fix", "--select", code, *place.collection.options)), node=place.host.name)
        return replace(remedy, title=f"{remedy.title}. The command shows the plan or the obstacle", commands=(command,))
    printed = [command for command in remedy.commands if isinstance(command, Command)]
    # beside commands for named nodes, one for any machine would be shown as for "this machine"
    any_machine = place.host.name if any(command.node for command in printed) else None
    commands = (
        replace(command, arguments=typed(command.arguments), then=typed(command.then), node=command.node or any_machine)
        if isinstance(command, Command)
        else command
        for command in remedy.commands
    )
    is_renamed = place.host.has_pseudonyms and any(map(may_have_pseudonym, remedy.fix_arguments))
    host = replace(place.host, has_pseudonyms=is_renamed) if remedy.fix_arguments else None
    return replace(remedy, commands=tuple(commands), fix_arguments=typed(remedy.fix_arguments), fix_host=host)


def _typed(place: _Place, cluster: Cluster, words: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command of the doctor as it must be typed at a place. Other commands stay the same."""
    if words[:1] != (PROGRAM,):
        return words
    arguments = [_with_real_directory(word, place, cluster.nodes) for word in words[1:]]
    if place.collection.has_pseudonyms and arguments[:2] == ["fix", "--select"]:
        # the ID of a finding is a hash of names, and so differs from that in the cluster
        arguments[2] = ",".join(dict.fromkeys(_HASH_OF_ID.sub("", arguments[2]).split(",")))
    return (*place.collection.program, *arguments)


def _with_real_directory(word: str, place: _Place, nodes: Iterable[Node]) -> str:
    """Replace a directory that is marked with its bundle by the way to it from a place."""
    for node in nodes if BUNDLE_MARK in word else ():
        if node.directory is not None and word.endswith(node.directory):
            directory = node.directory.rpartition(BUNDLE_MARK)[2]
            is_reached = node.name in place.nodes and place.nodes[node.name].place == directory
            host = "" if is_reached or is_remote(directory) else f"ssh://{node.name}"
            return f"{word.removesuffix(node.directory)}{host}{directory}"
    return word
