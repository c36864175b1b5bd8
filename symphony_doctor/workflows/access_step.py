"""Missing access as the first step of a command: proposed in a terminal, and otherwise a matter of its options."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from symphony_doctor.changes.session import ChangeSession, Declined
from symphony_doctor.changes.system_access import PUSH_ONLY, adding_key, lacks_system_account, plan_key, unread_takers
from symphony_doctor.formats.printable import one_line
from symphony_doctor.join.text import wrapped
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import push_cost, trusted_signers
from symphony_doctor.model.offers import ssh_options
from symphony_doctor.model.words import plural
from symphony_doctor.safety.blind_restart import is_cut_off
from symphony_doctor.safety.gate import Gate
from symphony_doctor.workflows.next_command import has_other_hosts


def offer(session: ChangeSession, options: Iterable[str], without: str = "", purpose: str = "continue") -> str:
    """Return two lines that offer the typed command with more options. A terminal needs none that only consent."""
    typed = [each for each in session.options.typed if each != without]
    wanted = [each for each in options if each in {"--ssh", "--sudo", "--lasting-keys"} or not session.dialogue.can_ask]
    wanted += [] if session.dialogue.can_ask or "--dry-run" in typed else ["--yes"]
    at = typed.index("--") if "--" in typed else len(typed)
    typed[at:at] = (each for each in dict.fromkeys(wanted) if each not in session.options.typed)
    return f"To {purpose}, run:\n  {shell_line('symphony-doctor', *typed)}"


def ssh_option(session: ChangeSession) -> list[str]:
    """Return ``--ssh``, and ``--sudo`` for an ordinary user, if that would reach more nodes."""
    is_partial = "--ssh" not in session.request.options and any(
        each.directory is None for each in session.cluster.nodes
    )
    helps = is_partial and has_other_hosts(session.cluster, session.request)
    return [*ssh_options(session.request.options)] if helps else []


def diagnosis(session: ChangeSession) -> str:
    """Return the command that diagnoses all nodes."""
    return shell_line("symphony-doctor", "run", *session.request.options, *ssh_option(session))


def with_ssh(session: ChangeSession, refusal: Refusal, options: Iterable[str] = ()) -> str:
    """Return why no node can take the key, and the command that reaches another one or shows the fault."""
    is_faulty = any(each.is_down or is_cut_off(session.cluster, each) for each in session.cluster.nodes)
    more = f". To find the cause, run:\n  {diagnosis(session)}" if is_faulty else ""
    helps = ssh_option(session) and unread_takers(session.cluster, session.access)
    return (
        f"{refusal.reason}. {offer(session, (*ssh_option(session), *options))}" if helps else f"{refusal.reason}{more}"
    )


def needing_keys(session: ChangeSession, accounts: Iterable[str]) -> set[str]:
    """Return the accounts that allow a login only with a temporary signing key, if the seeds can make one."""
    access = session.access
    cluster = session.cluster
    can_sign = access.holders(trusted_signers(cluster), cluster)
    return {each for each in {*accounts} if can_sign and not access.has_key(each, cluster)}


def keys_lines(session: ChangeSession, accounts: Iterable[str], pushed: Iterable[str] = ()) -> list[str]:
    """Return the lines of a plan on the signing keys that it adds, with their cost and that of ``pushed`` JWTs."""
    keyless = needing_keys(session, accounts) if session.options.temporary_keys else set()
    kind, end = (
        ("lasting", "stays until `fix undo`") if session.options.lasting_keys else ("temporary", "removed again")
    )
    lines = [f"A {kind} signing key is added to {plural(len(keyless), 'account')}, and {end}."] if keyless else []
    return lines + [one_line(each) for each in push_cost((*keyless, *pushed), session.cluster)]


def propose_keys(session: ChangeSession) -> None:
    """Plan with temporary signing keys if a person confirms the plan, which must name them."""
    session.options = replace(
        session.options, temporary_keys=session.options.temporary_keys or session.dialogue.can_ask
    )


async def get_system_account(
    session: ChangeSession,
    then: str,
    accounts: Sequence[str],
    *,
    lost: Sequence[str] = (),
    wanted: Sequence[str] = (),
    is_alone: bool = False,
) -> None:
    """Get the system account, if it is missing, for a command that cannot plan without it.

    The confirmation also covers the work that ``then`` describes, in some ``accounts``. An offered command gets the
    ``wanted`` options. ``is_alone`` is for the primary of a join. The ``lost`` nodes never return.
    Raises ``RepairRefused`` or ``DoctorError``.
    """
    cluster = session.cluster
    options = session.options
    dialogue = session.dialogue
    if not lacks_system_account(cluster, session.access):
        return
    needed = [] if options.system_key or dialogue.can_ask else ["--system-key"]
    needed += ["--temporary-keys"] if not options.temporary_keys and needing_keys(session, accounts) else []
    shells = {name: each for name, each in session.shells.items() if name not in lost}
    plan = plan_key(cluster, session.access, shells, lost=lost or None)
    # the login works, so a timer continues with it
    if plan is PUSH_ONLY and (needed or options.dry_run):
        return
    if isinstance(plan, Refusal):
        raise RepairRefused(plan.reason if is_alone else with_ssh(session, plan, needed))
    needed += ["--allow-pause"] if plan.pauses and not (options.allow_pause or dialogue.can_ask) else []
    # the memory streams of other accounts can be unknown
    stop = Gate(cluster).stopping((plan.node,)) if cluster.size == 1 and plan.node and not is_alone else None
    loses = stop is not None and bool(stop.lost or stop.unknown) and plan.node not in options.confirmed
    needed += [f"--yes-destructive={plan.node}"] if loses and not dialogue.can_ask else []
    # only a working meta group shows that the other nodes have the same identity
    if is_alone and not any(isinstance(each.streams, Seen) for each in cluster.listings):
        plan = replace(plan, spreads=False)
    steps = (*plan.lines, then, *keys_lines(session, accounts))
    dialogue.show(("This needs the system account. Plan:", *(line for each in steps for line in wrapped(each, "  "))))
    if needed or options.dry_run:
        command = offer(session, (*wanted, *needed), without="--dry-run")
        raise RepairRefused(f"no access to the system account. Nothing was changed. {command}")
    if loses and not dialogue.agrees_to_loss("Streams in memory lose their messages", plan.node):
        raise Declined("Nothing was changed")
    async with session.change() as change, adding_key(change, plan):
        dialogue.tell("The key stays, however the rest of the plan ends.\n")
    session.is_confirmed = True
