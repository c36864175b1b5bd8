"""Applies the table of fields to the owners of a request: which settings restrict it, and which explain its failure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.why.clients import Involvement, known_users, recently_disconnected, was_ended_for_fault
from symphony_doctor.diagnosis.why.context import LinkState, Note, RequestContext, fault_note
from symphony_doctor.diagnosis.why.log_warnings import warning_notes
from symphony_doctor.diagnosis.why.responses import DUPLICATE, STORED
from symphony_doctor.diagnosis.why.settings.conditions.writes import seen_headers
from symphony_doctor.diagnosis.why.settings.declarations import refused_fields
from symphony_doctor.diagnosis.why.settings.model import OwnerKind, RequestSetting, SettingOwner, ValueUnit
from symphony_doctor.diagnosis.why.settings.owners import owners_of
from symphony_doctor.diagnosis.why.settings.table import EDIT_ACCOUNT, FIELDS, REISSUE_USER, kinds_that_cause
from symphony_doctor.diagnosis.why.users import TEMPLATE
from symphony_doctor.model.evidence import Reason
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import first_few, uncapitalised

_REACHED_SHARE_OF_BYTES: Final = 0.5
"""The share of a storage limit from which it explains a refusal. The size of the refused request is often unknown."""

_MAX_SHOWN_SETTINGS: Final = 6


class Restrictions(Struct, frozen=True):
    """The notes on the settings of a request, each with the name of its link."""

    causes: list[tuple[str, Note]]
    """the settings that explain the failure, the most certain first"""
    listings: list[tuple[str, Note]]
    """for each owner, the settings that restrict the request"""
    contradicts_error: bool
    """only a setting causes this error, and the settings that were seen do not"""


class _Symptom(Struct, frozen=True):
    """An error that a setting can cause. With ``is_certain``, it is that of the client's own request."""

    text: str
    is_certain: bool
    is_of_doctor: bool = False
    """the doctor has got it with the client's credentials, from its own machine"""


def restrictions_of(context: RequestContext) -> Restrictions:
    """Return the settings on a request's path that can explain its failure, and those that merely restrict it.

    An owner is anything with settings: a user, an account, a stream, a consumer, a server, or the request itself. The
    causes come from three sources: the settings that cause a seen error, the request's own fields, and the settings
    that fail an operation without a specific error.
    """
    owners = owners_of(context)
    settings: list[RequestSetting] = []
    for owner in owners:
        settings += _restricting_settings(context, owner)

    # each cause is a note with the name of its link
    causes: list[tuple[str, Note]] = []
    for symptom in _symptoms(context):
        causes += _causes_of_symptom(context, symptom, settings)
    is_error_explained = bool(causes)
    causes += refused_fields(context, owners)
    # an absent or vague error, such as a timeout, points to no setting, so any that can fail the operation is a suspect
    if context.is_error_vague:
        causes += _causes_without_error(settings)
    elif context.error.first_link == "permission":
        # a server checks the permissions after a mapping, so the denied subject may not be the client's
        mappings = [setting for setting in settings if setting.owner.kind is OwnerKind.MAPPING]
        causes += _causes_without_error(mappings)
    # proven causes come before those that are only possible
    causes.sort(key=_is_only_possible)

    return Restrictions(
        causes=[(link, replace(note, is_setting=True)) for link, note in causes],
        listings=list(_listings(context, settings)),
        # true if only a setting can cause the client's error, but none of the settings that were seen does
        contradicts_error=not is_error_explained and _has_seen_all_causes(context, owners),
    )


def _is_only_possible(link_and_note: tuple[str, Note]) -> bool:
    _, note = link_and_note
    return note.state is not LinkState.FAILED


def _restricting_settings(context: RequestContext, owner: SettingOwner) -> Iterator[RequestSetting]:
    """Yield the settings of an owner that can restrict some operation."""
    for field in FIELDS[owner.kind]:
        setting = RequestSetting(field, owner, context)
        # a server reports all of its limits, so an absent one was not seen
        is_unseen = owner.kind is OwnerKind.SERVER and setting.is_absent
        if (field.operations or field.errors) and not is_unseen and field.restricts(setting):
            yield setting


def _symptoms(context: RequestContext) -> Iterator[_Symptom]:
    """Yield the error texts that a setting may have caused, beginning with the client's own error.

    If that error is absent or vague, such as a timeout, also yield the errors that the doctor has seen itself.
    """
    if context.complaint.error:
        yield _Symptom(context.complaint.error, is_certain=not context.error.is_transient)
    if not context.is_error_vague:
        return
    yield from _symptom_of_own_login(context)
    for text in dict.fromkeys(_observed_errors(context)):
        yield _Symptom(text, is_certain=False)


def _symptom_of_own_login(context: RequestContext) -> Iterator[_Symptom]:
    """Yield the first error that the doctor got when it logged in with the user of ``--as``, if there was one."""
    live = context.live
    login_failures = [login.failure for login in live.logins.values() if login.failure is not None]
    if login_failures and live.user is not None:
        failure = login_failures[0]
        text = "Authorization Violation" if failure.reason is Reason.CREDENTIALS_REFUSED else failure.detail
        yield _Symptom(text, is_certain=False, is_of_doctor=True)


def _observed_errors(context: RequestContext) -> list[str]:
    """Return why servers have ended connections, why they have refused writes during `--listen`, and their warnings."""
    texts = _reasons_of_ended_connections(context)
    listened = context.live.listened
    if listened is not None:
        texts += [write.response for write in listened.writes if write.response not in {"", STORED, DUPLICATE}]
    return texts + [note.text for note in warning_notes(context)]


def _reasons_of_ended_connections(context: RequestContext) -> list[str]:
    """Return the reason for each connection of the request's users that a server has ended because of a fault."""
    ended_peers = [user.peer for user in known_users(context) if user.peer and was_ended_for_fault(user.peer)]
    ended_peers += [peer for _, peer, _ in recently_disconnected(context)]
    return [peer.reason for peer in ended_peers]


def _causes_of_symptom(
    context: RequestContext, symptom: _Symptom, settings: list[RequestSetting]
) -> Iterator[tuple[str, Note]]:
    """Yield the one setting that best explains an error, as a note with the name of its link; nothing if none can.

    If a setting with another value can explain the error too, the note's detail names the first such one.
    """
    candidates = [setting for setting in settings if _can_be_blamed(setting, symptom)]
    if not candidates:
        return
    candidates.sort(key=lambda setting: _suspicion_order(setting, symptom))
    culprit = candidates[0]
    # other settings whose limit is used up, and whose value is neither the usual one nor that of the culprit
    alternatives = [
        other for other in candidates if _is_reached(other) and other.value not in (other.field.usual, culprit.value)
    ]
    note = _setting_note(culprit, settings, alternatives[:1], is_sure=_is_proven_cause(culprit, symptom))
    # a link is one stage on the request's path. The note suggests `--listen` if only that can confirm the cause
    yield _failed_link(context, symptom, culprit), replace(note, asks_to_listen=_would_listening_help(context, culprit))


def _failed_link(context: RequestContext, symptom: _Symptom, culprit: RequestSetting) -> str:
    """Return the link of the request (a stage such as its login) under which the cause of an error is shown.

    The client's own error names its link, if it is a known error. An error of the doctor's login belongs to the login.
    Any other is shown under the link of the setting that has caused it.
    """
    if symptom.is_certain and context.error.first_link:
        return context.error.first_link
    return "login" if symptom.is_of_doctor else culprit.link


def _would_listening_help(context: RequestContext, culprit: RequestSetting) -> bool:
    """Tell whether only `--listen` can confirm that a setting has caused the error.

    A byte limit that is not used up can still refuse a large declaration, whose size only `--listen` shows. It is also
    the only way to see the headers of the client's writes, which needs a login.
    """
    needs_requested_size = not _is_reached(culprit) and culprit.field.unit is ValueUnit.BYTES
    needs_headers = culprit.field.evidence is seen_headers and bool(context.live.logins)
    return needs_requested_size or needs_headers


def _can_be_blamed(setting: RequestSetting, symptom: _Symptom) -> bool:
    """Tell whether a setting can have caused an error.

    A default of the servers is blamed only for the client's own error, and not if it is far from its limit.
    """
    if not setting.field.causes(symptom.text):
        return False
    is_server_default = setting.value == setting.field.usual
    return not is_server_default or (symptom.is_certain and _is_reached(setting))


def _is_proven_cause(setting: RequestSetting, symptom: _Symptom) -> bool:
    """Tell whether a setting that can cause an error is certain to have failed the client's request.

    Its owner must be tied to the request, and the evidence must not contradict it. Then it is certain if the error is
    the client's own, if the setting fails every such request, or if the doctor got the error with the same user.
    """
    involvement = setting.owner.involvement
    is_tied_to_request = involvement is not Involvement.UNKNOWN
    fits_evidence = _is_reached(setting) and not _has_only_admitted(setting)
    always_fails = involvement is Involvement.CERTAIN and setting.field.fails(setting)
    is_reproduced = symptom.is_of_doctor and not setting.field.depends_on_connection
    return is_tied_to_request and fits_evidence and (symptom.is_certain or always_fails or is_reproduced)


def _has_only_admitted(setting: RequestSetting) -> bool:
    """Tell whether a restriction of logins has admitted the doctor, and was not seen to refuse the user."""
    peer = setting.owner.peer
    has_logged_in = setting.context.live.has_logged_in
    return setting.field.depends_on_connection and has_logged_in and not (peer and peer.is_refused)


def _is_reached(setting: RequestSetting) -> bool:
    """Tell whether a limit is used up. That is assumed if its usage is unknown."""
    used = setting.field.usage(setting) if setting.field.usage else None
    if used is None:
        return True
    share = _REACHED_SHARE_OF_BYTES if setting.field.unit is ValueUnit.BYTES else 1
    return used >= share * setting.number


def _suspicion_order(setting: RequestSetting, symptom: _Symptom) -> tuple[bool, bool, bool, int, bool]:
    """Return a sort key that puts first the setting which is most likely to have caused an error."""
    # a server names the limit that applies, as in "exceeds system limit of 1000"
    is_quoted = re.search(rf"(?i)(limit|batch) of {setting.number}\b", symptom.text) is not None
    always_applies = setting.field.is_limit or setting.field.fails(setting)
    limit = setting.number if setting.field.is_limit else 0
    is_of_unknown_user = setting.owner.involvement is Involvement.UNKNOWN
    return not _is_reached(setting), not is_quoted, not always_applies, limit, is_of_unknown_user


def _causes_without_error(settings: list[RequestSetting]) -> Iterator[tuple[str, Note]]:
    """Yield the settings that can explain a complaint without a specific error, each with the name of its link.

    First come those that always fail an operation which the complaint can be about. The merely suspect ones follow.
    """
    suspects = []
    for setting in filter(_can_affect_request, settings):
        if setting.field.fails(setting):
            yield setting.link, _setting_note(setting, settings, alternatives=[], is_sure=_surely_applies(setting))
        elif setting.field.is_suspect(setting):
            note = _setting_note(setting, settings, alternatives=[], is_sure=False)
            suspects.append((setting.link, note))
    yield from suspects


def _can_affect_request(setting: RequestSetting) -> bool:
    """Tell whether a setting restricts an operation that the complaint can be about, and its owner may be involved.

    A setting in the client's declaration of a stream does not count. If the servers accept the declaration, the stream
    has the same setting, and is judged instead.
    """
    owner = setting.owner
    restricts_operation = bool(setting.field.operations & setting.context.operations)
    is_stream_declaration = owner.is_request and owner.kind is OwnerKind.STREAM
    return restricts_operation and owner.involvement is not Involvement.UNKNOWN and not is_stream_declaration


def _surely_applies(setting: RequestSetting) -> bool:
    """Tell whether a setting's owner is certainly involved, and the setting covers the operation that has failed.

    That operation is often unknown, so the setting must cover all that the complaint can be about. But a setting in a
    request that the doctor has seen applies to that request in any case.
    """
    covers_operation = setting.context.operations <= setting.field.operations or setting.owner.is_request
    return covers_operation and setting.owner.involvement is Involvement.CERTAIN


def _setting_note(
    setting: RequestSetting, settings: list[RequestSetting], alternatives: list[RequestSetting], *, is_sure: bool
) -> Note:
    """Return a note that names a setting as a cause, with its effect, the evidence for it, and its remedy.

    ``settings`` are all that restrict the request. ``alternatives`` can cause the same error, and end the detail.
    """
    field = setting.field
    sentences = [field.effect, _usage_sentence(setting)]
    if field.evidence:
        sentences.append(field.evidence(setting))
    sentences.append(_omitted_limits_sentence(setting, settings))
    sentences += [f"{alternative.statement}." for alternative in alternatives]

    fix = field.fix
    is_from_scoped_key = setting.owner.prefix == TEMPLATE
    if is_from_scoped_key:
        # the key's template is in the account's JWT, so a new user JWT would not help
        sentences.insert(0, "The signing key of the client's user gives it this setting.")
        fix = fix.replace(REISSUE_USER, EDIT_ACCOUNT).replace(uncapitalised(REISSUE_USER), uncapitalised(EDIT_ACCOUNT))
    fix = fix.replace("{name}", setting.name)

    title = _with_alike_servers(setting, settings).statement
    detail = " ".join(filter(None, sentences))
    return fault_note(title, fix, detail, is_sure=is_sure)


def _usage_sentence(setting: RequestSetting) -> str:
    """Return a sentence on how much of a limit is used; empty if that is unknown, or the limit is not positive."""
    field = setting.field
    used = field.usage(setting) if field.usage else None
    if used is None or setting.number <= 0:
        return ""
    return f"Used or reserved: {format_size(used)}." if field.unit is ValueUnit.BYTES else f"Now in use: {used:,}."


def _omitted_limits_sentence(setting: RequestSetting, settings: list[RequestSetting]) -> str:
    """If a JWT omits this limit and others too, return a sentence that names the others; otherwise an empty text.

    An omitted limit is 0, so the operator must set all of them.
    """
    omitted = [other for other in settings if other.owner is setting.owner and _is_omitted_limit(other)]
    if not _is_omitted_limit(setting) or len(omitted) <= 1:
        return ""
    other_names = (other.name for other in omitted if other is not setting)
    return f"It omits {first_few(other_names, 2)} too."


def _with_alike_servers(setting: RequestSetting, settings: list[RequestSetting]) -> RequestSetting:
    """Return a server's setting with the owner "each server" if all servers have that value; otherwise unchanged.

    A limit whose usage is measured keeps its server, because that usage is the server's own.
    """
    alike = [other for other in settings if other.field is setting.field and other.value == setting.value]
    is_of_all = setting.owner.kind is OwnerKind.SERVER and len(alike) == len(setting.context.cluster.nodes) > 1
    if not is_of_all or setting.field.usage:
        return setting
    return replace(setting, owner=replace(setting.owner, label="each server"))


def _is_omitted_limit(setting: RequestSetting) -> bool:
    return setting.field.is_limit and setting.is_absent and setting.number == 0


def _listings(context: RequestContext, settings: list[RequestSetting]) -> Iterator[tuple[str, Note]]:
    """Yield the notes that list, without blame, the settings which restrict the request. Each has its link's name.

    There is one note for each link and owner, such as ``stream ORDERS: max_msgs = 10, max_age = 1 h``.
    """
    assignments_by_place = defaultdict(list)
    for setting in settings:
        if _is_worth_listing(context, setting):
            owner = setting.owner
            # all servers get the same label, so that equal notes can share a line on the screen
            label = "server" if owner.kind is OwnerKind.SERVER else owner.label.rstrip(",")
            assignments_by_place[setting.link, label, owner.node].append(setting.assignment)
    for (link, label, node), assignments in assignments_by_place.items():
        text = f"{label}: {first_few(dict.fromkeys(assignments), _MAX_SHOWN_SETTINGS)}"
        yield link, Note(text, node, is_setting=True)


def _is_worth_listing(context: RequestContext, setting: RequestSetting) -> bool:
    """Tell whether a setting restricts an operation that the complaint can be about, and is not a server's default.

    Its owner must be at least likely to be involved. A consumer must be certain.
    """
    owner = setting.owner
    is_likely_involved = owner.involvement is Involvement.LIKELY and owner.consumer is None
    is_involved = owner.involvement is Involvement.CERTAIN or is_likely_involved
    return is_involved and bool(setting.field.operations & context.operations) and setting.value != setting.field.usual


def _has_seen_all_causes(context: RequestContext, owners: list[SettingOwner]) -> bool:
    """Tell whether settings can cause the client's error, and an owner of each kind that has these was seen."""
    error = context.complaint.error
    kinds = kinds_that_cause(error)
    # an error such as a refused login has causes that are not settings too
    has_other_causes = not context.error.is_exact
    return bool(kinds) and not has_other_causes and kinds <= {owner.kind for owner in owners}
