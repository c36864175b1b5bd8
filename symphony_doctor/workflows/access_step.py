"""Gets missing access as the first step of a command. A terminal asks for confirmation; a script needs options."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.join.text import wrapped
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.system_access import (
    PUSH_ONLY,
    KeyPlan,
    adding_key,
    lacks_system_account,
    loss_of_key_restart,
    plan_key,
    require_accepted_loss,
    unread_key_candidates,
)
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import push_cost, trusted_signers
from symphony_doctor.model.offers import ssh_options
from symphony_doctor.model.words import plural
from symphony_doctor.output.reports._summary import access_problems
from symphony_doctor.safety.system_account_restart import is_cut_off
from symphony_doctor.workflows.next_command import has_other_hosts

_NEVER_PROPOSED: Final = frozenset({"--ssh", "--sudo", "--lasting-keys"})
"""Options that must be typed in a terminal too. A question replaces the others, which are only permits."""


def offer(session: ChangeSession, options: Iterable[str], without: str = "", purpose: str = "continue") -> str:
    """Return two lines that offer the typed command with more ``options``, and ``without`` one argument.

    In a terminal, options that are only permits are omitted. Elsewhere ``--yes`` is added, except to a dry run.
    """
    arguments = [argument for argument in session.options.typed if argument != without]
    needed = _options_to_type(options, can_ask=session.dialogue.can_ask, is_dry_run="--dry-run" in arguments)
    added = [option for option in dict.fromkeys(needed) if option not in session.options.typed]
    end_of_options = arguments.index("--") if "--" in arguments else len(arguments)
    command = shell_line("symphony-doctor", *arguments[:end_of_options], *added, *arguments[end_of_options:])
    return f"To {purpose}, run:\n  {command}"


def _options_to_type(options: Iterable[str], *, can_ask: bool, is_dry_run: bool) -> list[str]:
    """Return which options the user must type, of those that a command needs.

    In a terminal, the plan proposes most options and a question confirms them, so only the others must be typed.
    Without a terminal, nobody can answer, so all must be typed, and ``--yes`` too unless the command is a dry run.
    """
    if can_ask:
        return [option for option in options if option in _NEVER_PROPOSED]
    return list(options) if is_dry_run else [*options, "--yes"]


def ssh_option(session: ChangeSession) -> list[str]:
    """Return ``--ssh``, and ``--sudo`` for an ordinary user, if that would reach more nodes."""
    if "--ssh" in session.request.options:
        return []
    has_unread_node = any(node.directory is None for node in session.cluster.nodes)
    if has_unread_node and has_other_hosts(session.cluster, session.request):
        return list(ssh_options(session.request.options))
    return []


def advice_without_ssh(session: ChangeSession) -> str:
    """Return why ``--ssh`` could not read a running node, and the typed command without that option.

    That command can still repair the local node. Return an empty string if there is no local node, if all running
    nodes were read, or if ``--ssh`` was not typed or has a value.
    """
    has_local_node = any(directory.host is None for directory in session.request.directories)
    if not (_has_bare_ssh_option(session.options.typed) and has_local_node and _has_unread_running_node(session)):
        return ""
    command = offer(session, (), without="--ssh", purpose="repair what is possible without SSH")
    return "\n".join((*access_problems(session.report), command))


def _has_bare_ssh_option(arguments: Sequence[str]) -> bool:
    """Tell whether ``--ssh`` was typed without a value: it is the last argument, or another option follows it."""
    return any(
        argument == "--ssh" and following.startswith("-") for argument, following in pairwise((*arguments, "--"))
    )


def _has_unread_running_node(session: ChangeSession) -> bool:
    """Tell whether a node is up, but its files could not be read."""
    running = {node.name for node in session.cluster.nodes if node.is_up}
    return any(node.name in running and "files" not in node.sources for node in session.report.nodes)


def diagnosis_command_line(session: ChangeSession) -> str:
    """Return the command that diagnoses all nodes."""
    return shell_line("symphony-doctor", "run", *session.request.options, *ssh_option(session))


def refusal_with_next_command(session: ChangeSession, refusal: Refusal, options: Iterable[str] = ()) -> str:
    """Return why no node can take the system account's new signing key, with a command that helps, if any.

    That is the typed command with ``--ssh`` and the ``options`` if it reaches a suitable node, or else a diagnosis.
    """
    cluster = session.cluster
    ssh = ssh_option(session)
    if ssh and unread_key_candidates(cluster, session.access):
        return f"{refusal.reason}. {offer(session, (*ssh, *options))}"
    if any(node.is_down or is_cut_off(cluster, node) for node in cluster.nodes):
        return f"{refusal.reason}. To find the cause, run:\n  {diagnosis_command_line(session)}"
    return refusal.reason


def accounts_needing_keys(session: ChangeSession, accounts: Iterable[str]) -> set[str]:
    """Return the accounts that allow a login only with a temporary signing key, if the seeds can make one."""
    access = session.access
    cluster = session.cluster
    nodes_with_operator_seed = access.nodes_with_seeds(trusted_signers(cluster), cluster)
    if not nodes_with_operator_seed:
        return set()
    return {account for account in set(accounts) if not access.has_key(account, cluster)}


def keys_lines(session: ChangeSession, accounts: Iterable[str], pushed: Iterable[str] = ()) -> list[str]:
    """Return the lines of a plan that announce new signing keys for ``accounts``, and the cost of pushing their JWTs.

    ``pushed`` are further accounts whose JWTs the plan pushes.
    """
    keyless = accounts_needing_keys(session, accounts) if session.options.temporary_keys else set()
    lines = []
    if keyless:
        count = plural(len(keyless), "account")
        if session.options.lasting_keys:
            lines.append(f"A lasting signing key is added to {count}, and stays until `fix undo`.")
        else:
            lines.append(f"A temporary signing key is added to {count}, and removed again.")
    costs = push_cost((*keyless, *pushed), session.cluster)
    lines.extend(one_line(cost) for cost in costs)
    return lines


def propose_keys(session: ChangeSession) -> None:
    """Turn on ``--temporary-keys`` if a person will confirm the plan. The plan must then mention the keys."""
    if session.dialogue.can_ask and not session.options.temporary_keys:
        session.allow_temporary_keys()


async def get_system_account(
    session: ChangeSession,
    next_work: str,
    accounts: Sequence[str],
    *,
    lost: Sequence[str] = (),
    wanted: Sequence[str] = (),
    is_alone: bool = False,
) -> None:
    """Get access to the system account by adding a signing key to it, for a command that needs that access to plan.

    Do nothing if the doctor has access. Otherwise show a plan, which usually restarts one node, and apply it after a
    confirmation. That confirmation also covers the command's own work in ``accounts``, which the sentence
    ``next_work`` describes. The ``lost`` nodes never return. ``is_alone`` means that the session has only the
    primary of a join.

    If options are missing, and in a dry run, raise ``RepairRefused`` with a command that has them and the ``wanted``
    options. Also raises ``DoctorError``.
    """
    if not lacks_system_account(session.cluster, session.access):
        return

    missing_options = _missing_key_options(session, accounts)
    plan = _plan_key_without(session, lost)
    if plan is PUSH_ONLY and _must_not_apply(session, missing_options):
        # some servers accept the key already, so the command can continue with that login, and changes nothing here
        return
    if isinstance(plan, Refusal):
        reason = plan.reason if is_alone else refusal_with_next_command(session, plan, missing_options)
        raise RepairRefused(reason)

    if not session.dialogue.can_ask:
        missing_options += _options_instead_of_questions(session, plan)
    if is_alone:
        plan = _plan_for_primary_of_join(session, plan)

    _show_plan(session, (*plan.lines, next_work, *keys_lines(session, accounts)))
    _require_permission(session, missing_options, wanted)
    await _confirm_and_add_key(session, plan)


def _plan_key_without(session: ChangeSession, lost: Sequence[str]) -> KeyPlan | Refusal:
    """Plan how to add a signing key to the system account without using the ``lost`` nodes, which never return."""
    shells = {name: shell for name, shell in session.shells.items() if name not in lost}
    return plan_key(session.cluster, session.access, shells, lost=lost or None)


def _must_not_apply(session: ChangeSession, missing_options: Sequence[str]) -> bool:
    """Tell whether a plan may only be shown: this is a dry run, or options that would permit it are missing."""
    return bool(missing_options) or session.options.dry_run


def _plan_for_primary_of_join(session: ChangeSession, plan: KeyPlan) -> KeyPlan:
    """Return the plan without the push of the key to the other nodes, if these may have another system account."""
    return plan if _peers_share_system_account(session) else replace(plan, spreads=False)


def _require_permission(session: ChangeSession, missing_options: Sequence[str], wanted: Sequence[str]) -> None:
    """Raise ``RepairRefused`` in a dry run or if options are missing, with a command that would add the key.

    That command has the ``missing_options``, and the ``wanted`` ones, which the work after the key needs.
    """
    if _must_not_apply(session, missing_options):
        command = offer(session, (*wanted, *missing_options), without="--dry-run")
        raise RepairRefused(f"no access to the system account. Nothing was changed. {command}")


async def _confirm_and_add_key(session: ChangeSession, plan: KeyPlan) -> None:
    """Apply the plan that adds a signing key to the system account. Raise ``Declined`` if the user does not agree.

    If the restart can lose data, the user must confirm that loss first. The plan was shown together with the
    command's own work, so the command's next plan does not ask for a confirmation again.
    """
    require_accepted_loss(session, plan)
    async with session.change() as change, adding_key(change, plan):
        session.dialogue.notify("The key stays, however the rest of the plan ends.\n")
    session.confirm_next_plan()


def _options_instead_of_questions(session: ChangeSession, plan: KeyPlan) -> list[str]:
    """Return the options still needed to accept the pause and the data loss of a restart, when nobody can be asked."""
    options = []
    if plan.pauses and not session.options.allow_pause:
        options.append("--allow-pause")
    if plan.node not in session.options.confirmed and loss_of_key_restart(session.cluster, plan.node):
        options.append(f"--yes-destructive={plan.node}")
    return options


def _peers_share_system_account(session: ChangeSession) -> bool:
    """Tell whether the other nodes are known to have the same system account, so that a key may be pushed to them.

    A successful listing of streams shows that, because it needs a working meta group.
    """
    return any(isinstance(listing.streams, Seen) for listing in session.cluster.listings)


def _missing_key_options(session: ChangeSession, accounts: Sequence[str]) -> list[str]:
    """Return the options that the user must add to allow new signing keys in the system account and in ``accounts``."""
    missing = []
    if not session.options.system_key and not session.dialogue.can_ask:
        missing.append("--system-key")
    if not session.options.temporary_keys and accounts_needing_keys(session, accounts):
        missing.append("--temporary-keys")
    return missing


def _show_plan(session: ChangeSession, steps: Iterable[str]) -> None:
    lines = ["This needs the system account. Plan:"]
    for step in steps:
        lines.extend(wrapped(step, "  "))
    session.dialogue.show(lines)
