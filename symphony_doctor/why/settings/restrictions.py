"""Applies the table of fields to the owners of a request: which settings restrict it, and which explain its failure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.evidence import Reason
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import first_few, uncapitalised
from symphony_doctor.why.clients import Involvement, known_users, recently_disconnected, was_ended_for_fault
from symphony_doctor.why.context import LinkState, Note, RequestContext, failed
from symphony_doctor.why.log_warnings import warning_notes
from symphony_doctor.why.responses import DUPLICATE, STORED
from symphony_doctor.why.settings.conditions.writes import seen_headers
from symphony_doctor.why.settings.declarations import refused_fields
from symphony_doctor.why.settings.model import Kind, Owner, Setting, Unit
from symphony_doctor.why.settings.owners import owners_of
from symphony_doctor.why.settings.table import EDIT_ACCOUNT, FIELDS, REISSUE_USER, kinds_that_cause
from symphony_doctor.why.users import TEMPLATE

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
    """Judge the settings of all owners on the path of a request."""
    owners = owners_of(context)
    settings: list[Setting] = []
    for owner in owners:
        settings += _restricting(context, owner)
    causes: list[tuple[str, Note]] = []
    for symptom in _symptoms(context):
        causes += _causes_of_symptom(context, symptom, settings)
    is_explained = bool(causes)
    causes += refused_fields(context, owners)
    if context.is_error_vague:
        causes += _causes_without_error(settings)
    elif context.error.first_link == "permission":
        # a server checks the permissions after a mapping, so the denied subject may not be the client's
        mappings = [setting for setting in settings if setting.owner.kind is Kind.MAPPING]
        causes += _causes_without_error(mappings)
    causes.sort(key=lambda link_and_note: link_and_note[1].state is not LinkState.FAILED)
    return Restrictions(
        causes=[(link, replace(note, is_setting=True)) for link, note in causes],
        listings=list(_listings(context, settings)),
        contradicts_error=not is_explained and _has_seen_all_causes(context, owners),
    )


def _restricting(context: RequestContext, owner: Owner) -> Iterator[Setting]:
    """Yield the settings of an owner that can restrict some operation."""
    for field in FIELDS[owner.kind]:
        setting = Setting(field, owner, context)
        # a server reports all of its limits, so an absent one was not seen
        is_unseen = owner.kind is Kind.SERVER and setting.is_absent
        if (field.operations or field.errors) and not is_unseen and field.restricts(setting):
            yield setting


def _symptoms(context: RequestContext) -> Iterator[_Symptom]:
    """Yield the client's error. If that is vague, yield the errors that the doctor has seen for its user too."""
    live = context.live
    if context.complaint.error:
        yield _Symptom(context.complaint.error, is_certain=not context.error.is_transient)
    if not context.is_error_vague:
        return
    for login in live.logins.values():
        if login.failure is not None and live.user is not None:
            is_refused = login.failure.reason is Reason.CREDENTIALS_REFUSED
            text = "Authorization Violation" if is_refused else login.failure.detail
            yield _Symptom(text, is_certain=False, is_of_doctor=True)
            break
    peers = [user.peer for user in known_users(context) if user.peer and was_ended_for_fault(user.peer)]
    peers += [peer for _, peer, _ in recently_disconnected(context)]
    texts = [peer.reason for peer in peers]
    if live.listened is not None:
        texts += [write.response for write in live.listened.writes if write.response not in {"", STORED, DUPLICATE}]
    texts += [note.text for note in warning_notes(context)]
    for text in dict.fromkeys(texts):
        yield _Symptom(text, is_certain=False)


def _causes_of_symptom(
    context: RequestContext, symptom: _Symptom, settings: list[Setting]
) -> Iterator[tuple[str, Note]]:
    """Yield the setting that best explains an error. The other candidates are named in its detail."""
    candidates = [setting for setting in settings if setting.field.causes(symptom.text)]
    # a default of the servers is blamed only for the client's own error, and not if it is far from its limit
    candidates = [
        setting
        for setting in candidates
        if setting.value != setting.field.usual or (symptom.is_certain and _is_reached(setting))
    ]
    if not candidates:
        return
    candidates.sort(key=lambda setting: _rank(setting, symptom))
    best = candidates[0]
    is_tied = best.owner.involvement is not Involvement.UNKNOWN
    always_fails = best.owner.involvement is Involvement.CERTAIN and best.field.fails(best)
    is_reproduced = symptom.is_of_doctor and not best.field.depends_on_connection
    is_consistent = _is_reached(best) and not _has_only_admitted(best)
    is_sure = is_tied and is_consistent and (symptom.is_certain or always_fails or is_reproduced)
    others = [
        other for other in candidates if _is_reached(other) and other.value not in (other.field.usual, best.value)
    ]
    note = _cause(best, settings, others[:1], is_sure=is_sure)
    link = "login" if symptom.is_of_doctor else best.link
    if symptom.is_certain and context.error.first_link:
        link = context.error.first_link
    # the size that a declaration requests decides whether a limit of bytes is reached
    needs_size = not _is_reached(best) and best.field.unit is Unit.BYTES
    asks_to_listen = needs_size or (best.field.evidence is seen_headers and bool(context.live.logins))
    yield link, replace(note, asks_to_listen=asks_to_listen)


def _has_only_admitted(setting: Setting) -> bool:
    """Tell whether a restriction of logins has admitted the doctor, and was not seen to refuse the user."""
    peer = setting.owner.peer
    has_logged_in = setting.context.live.has_logged_in
    return setting.field.depends_on_connection and has_logged_in and not (peer and peer.is_refused)


def _is_reached(setting: Setting) -> bool:
    """Tell whether a limit is used up. That is assumed if its usage is unknown."""
    used = setting.field.usage(setting) if setting.field.usage else None
    if used is None:
        return True
    share = _REACHED_SHARE_OF_BYTES if setting.field.unit is Unit.BYTES else 1
    return used >= share * setting.number


def _rank(setting: Setting, symptom: _Symptom) -> tuple[bool, bool, bool, int, bool]:
    """Return a sort key that puts first the setting which is most likely to have caused an error."""
    # a server names the limit that applies, as in "exceeds system limit of 1000"
    is_quoted = re.search(rf"(?i)(limit|batch) of {setting.number}\b", symptom.text) is not None
    always_applies = setting.field.is_limit or setting.field.fails(setting)
    limit = setting.number if setting.field.is_limit else 0
    is_of_unknown_user = setting.owner.involvement is Involvement.UNKNOWN
    return not _is_reached(setting), not is_quoted, not always_applies, limit, is_of_unknown_user


def _causes_without_error(settings: list[Setting]) -> Iterator[tuple[str, Note]]:
    """Yield the settings that let each such operation fail, and then the suspects."""
    suspects = []
    for setting in settings:
        field = setting.field
        owner = setting.owner
        operations = setting.context.operations
        if not field.operations & operations or owner.involvement is Involvement.UNKNOWN:
            continue
        if owner.is_request and owner.kind is Kind.STREAM:
            continue  # if the servers accept a declaration, the stream has its settings
        if field.fails(setting):
            is_any_operation_hit = operations <= field.operations or owner.is_request
            is_sure = is_any_operation_hit and owner.involvement is Involvement.CERTAIN
            yield setting.link, _cause(setting, settings, [], is_sure=is_sure)
        elif field.is_suspect(setting):
            suspects.append((setting.link, _cause(setting, settings, [], is_sure=False)))
    yield from suspects


def _cause(setting: Setting, settings: list[Setting], alternatives: list[Setting], *, is_sure: bool) -> Note:
    """Return a setting as a cause. ``alternatives`` can cause the same error; ``settings`` are all that restrict."""
    field = setting.field
    sentences = [field.effect]
    used = field.usage(setting) if field.usage else None
    if used is not None and setting.number > 0:
        is_size = field.unit is Unit.BYTES
        sentences.append(f"Used or reserved: {size_words(used)}." if is_size else f"Now in use: {used:,}.")
    if field.evidence:
        sentences.append(field.evidence(setting))
    # a JWT that omits its limits has 0 for each, and all of them must be set
    omitted = [other for other in settings if other.owner is setting.owner and _is_omitted_limit(other)]
    if _is_omitted_limit(setting) and len(omitted) > 1:
        sentences.append(f"It omits {first_few((other.name for other in omitted if other is not setting), 2)} too.")
    sentences += [f"{alternative.statement}." for alternative in alternatives]
    fix = field.fix
    if setting.owner.prefix == TEMPLATE:
        sentences.insert(0, "The signing key of the client's user gives it this setting.")
        fix = fix.replace(REISSUE_USER, EDIT_ACCOUNT).replace(uncapitalised(REISSUE_USER), uncapitalised(EDIT_ACCOUNT))
    fix = fix.replace("{name}", setting.name)
    return failed(
        _with_alike_servers(setting, settings).statement, fix, " ".join(filter(None, sentences)), is_sure=is_sure
    )


def _with_alike_servers(setting: Setting, settings: list[Setting]) -> Setting:
    """Return the setting of a server as one of each server, if all have it and its usage is not measured."""
    alike = [other for other in settings if other.field is setting.field and other.value == setting.value]
    is_of_all = setting.owner.kind is Kind.SERVER and len(alike) == len(setting.context.cluster.nodes) > 1
    if not is_of_all or setting.field.usage:
        return setting
    return replace(setting, owner=replace(setting.owner, label="each server"))


def _is_omitted_limit(setting: Setting) -> bool:
    return setting.field.is_limit and setting.is_absent and setting.number == 0


def _listings(context: RequestContext, settings: list[Setting]) -> Iterator[tuple[str, Note]]:
    """Yield for each link and each owner the settings that restrict one of the possible operations."""
    shown = []
    for setting in settings:
        owner = setting.owner
        is_involved = owner.involvement is Involvement.CERTAIN or (
            owner.involvement is Involvement.LIKELY and owner.consumer is None
        )
        if is_involved and setting.field.operations & context.operations and setting.value != setting.field.usual:
            label = "server" if owner.kind is Kind.SERVER else owner.label.rstrip(",")
            shown.append(((setting.link, label, owner.node), setting.assignment))
    for (link, label, node), assignments in by_key(shown).items():
        text = f"{label}: {first_few(dict.fromkeys(assignments), _MAX_SHOWN_SETTINGS)}"
        yield link, Note(text, node, is_setting=True)


def _has_seen_all_causes(context: RequestContext, owners: list[Owner]) -> bool:
    """Tell whether settings can cause the client's error, and an owner of each kind that has these was seen."""
    error = context.complaint.error
    kinds = kinds_that_cause(error)
    # an error such as a refused login has causes that are not settings too
    has_other_causes = not context.error.is_exact
    return bool(kinds) and not has_other_causes and kinds <= {owner.kind for owner in owners}
