"""Follows a subject through the imports of an account, and names the field of the import or export that stops it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from difflib import SequenceMatcher
from typing import NamedTuple

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, gap_notes, note_that_no, unseen_note
from symphony_doctor.diagnosis.why.paths import OriginConfig
from symphony_doctor.diagnosis.why.responses import AccountState, ImportOrExport
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.subjects import covers, overlap
from symphony_doctor.model.words import cut_middle, first_few

_ACTIVATE = "Give the import a new activation token of the exporter (`nsc generate activation`), and push its account"


class _ImportRefusal(NamedTuple):
    """The reason why a server does not put an import into effect, and its remedy."""

    detail: str
    fix: str


def imports_for(context: RequestContext, account: str, subject: str, kind: str = "") -> list[ImportOrExport]:
    """Return the imports in an account's JWT that match a subject. ``kind`` is ``service``, ``stream`` or empty."""
    declared = context.live.declared(account) or AccountState()
    return [share for share in declared.imports if overlap(share.local, subject) and kind in {"", share.type}]


def origin_stream(context: RequestContext, stream: Stream, origin: OriginConfig) -> Stream | None:
    """Return the stream that a mirror or a source copies, if it was seen."""
    if not origin.api_prefix:
        return context.cluster.stream(stream.account, origin.name)
    imports = imports_for(context, stream.account, origin.request_subject(origin.api_prefix), "service")
    return context.cluster.stream(imports[0].account, origin.name) if imports else None


def judge_imports(context: RequestContext, account: str, subject: str, kind: str = "") -> Iterator[Note]:
    """Yield whether the imports of a subject in an account's JWT are in effect; nothing if the JWT has none.

    ``kind`` selects ``service`` or ``stream`` imports, or both if it is empty. If the JWT is unknown, yield why.
    """
    declared = context.live.declared(account)
    if declared is None:
        were_servers_asked = bool(context.live.accounts)
        if were_servers_asked:
            yield note_that_no(f"JWT of {context.account_name(account)} was read")
        else:
            yield unseen_note(context.live.lacking)
        return
    for share in imports_for(context, account, subject, kind):
        yield from _judge_import(context, account, share, declared.imports)


def _judge_import(
    context: RequestContext, account: str, declared_import: ImportOrExport, all_imports: tuple[ImportOrExport, ...]
) -> Iterator[Note]:
    """Yield for each server that has loaded an account whether an import in the account's JWT is in effect there.

    If it is not, the causes follow from the most specific to the most general: a reason in the JWTs, the findings of
    the check for broken imports, and the bare fact. ``all_imports`` are all that the account's JWT declares.
    """
    state_by_node = context.live.in_effect(account)
    if account_gaps := gap_notes(context.live.accounts[account].items()):
        yield from account_gaps
    elif not state_by_node:
        yield note_that_no("server has the account in use")

    exporter_name = context.account_name(declared_import.account)
    label = f"{declared_import.type} import of {declared_import.local} from {exporter_name}"
    title = f"The {label} is not in effect for {context.account_name(account)}"
    for node, state in state_by_node.items():
        if _is_in_effect(declared_import, state):
            yield Note(f"the {label} is in effect", node)
            continue
        if refusal := _why_import_is_refused(context, account, declared_import):
            yield fault_note(title, refusal.fix, refusal.detail, node)
        broken_imports = [other for other in all_imports if not _is_in_effect(other, state)]
        # The check AC011 reports imports that are not in effect, but describes only one for each account. If several
        # are broken, its finding may be about another import than this one.
        if len(broken_imports) == 1:
            yield from context.finding_notes("AC011", about=Complaint(account=account))
        yield from context.finding_notes("AC011", about=Complaint(account=declared_import.account), is_sure=False)
        fix = f"Export this {declared_import.type} from {exporter_name}. Then push both accounts"
        yield fault_note(title, fix, node=node)


def _is_in_effect(declared: ImportOrExport, state: AccountState) -> bool:
    """Tell whether a server has a valid import that matches one in the account's JWT."""
    for active in state.imports:
        if active.invalid or (active.account, active.type) != (declared.account, declared.type):
            continue
        if overlap(active.local, declared.local) or active.subject == declared.subject:
            return True
    return False


def _why_import_is_refused(context: RequestContext, importer: str, share: ImportOrExport) -> _ImportRefusal | None:
    """Return why no export admits ``share``, an import of account ``importer``; ``None`` if the JWTs show no reason.

    The exporting account must exist and be valid, and have an export that covers the subject, has the same type, and
    admits this importer. The rules are those of nats-server (accounts.go, checkAuth).
    """
    exporter_name = context.account_name(share.account)
    exporter = context.live.declared(share.account)
    if exporter is None:
        return _refusal_without_exporter(context, share)

    expires_at = context.live.claims[share.account].get("exp") or 0
    if 0 < expires_at <= context.cluster.observed_at:
        detail = f"The JWT of account {exporter_name} has expired: its exp has passed."
        return _ImportRefusal(detail, f"Reissue and push the JWT of {exporter_name}")

    covering_exports = [export for export in exporter.exports if covers(export.subject, share.remote)]
    if not covering_exports:
        return _refusal_without_export(share, exporter, exporter_name)
    for export in covering_exports:
        if export.type == share.type:
            return _refusal_by_export(context, importer, share, export)
    detail = f"The import has type = {share.type}, and the export has type = {covering_exports[0].type}."
    return _ImportRefusal(detail, "Give both the same type: service for requests, stream for messages without a reply")


def _refusal_without_exporter(context: RequestContext, share: ImportOrExport) -> _ImportRefusal | None:
    """Return a refusal if the nodes' accounts were read, and the exporter of an import is not among them."""
    is_proven_absent = context.cluster.accounts and context.cluster.account(share.account) is None
    if not is_proven_absent:
        return None
    detail = f"The import has account = {cut_middle(share.account)}, and no node that was read has its JWT."
    return _ImportRefusal(detail, "Correct the account in the import, or push the JWT of the exporter")


def _refusal_without_export(share: ImportOrExport, exporter: AccountState, exporter_name: str) -> _ImportRefusal:
    """Return the reason that no export covers the subject of an import, with the most similar exported subject."""
    if exporter.exports:
        nearest_export = max(exporter.exports, key=lambda export: similarity(export.subject, share.remote))
        exports_sentence = f"The nearest of its exports has subject = {nearest_export.subject}."
    else:
        exports_sentence = "Its JWT has no exports."
    # old JWTs have the exporter's subject in ``to``
    field = "to" if share.remote != share.subject else "subject"
    detail = (
        f"The import has {field} = {share.remote} and account = {exporter_name}. "
        f"No export there covers it. {exports_sentence}"
    )
    fix = f"Correct the import, or export this {share.type} from {exporter_name}. Then push both accounts"
    return _ImportRefusal(detail, fix)


def _refusal_by_export(
    context: RequestContext, importer: str, share: ImportOrExport, export: ImportOrExport
) -> _ImportRefusal | None:
    """Return why a matching export does not admit ``share``, an import that is not in effect; else ``None``.

    An export can demand the importing account's key (``importer``) at a position in the subject, or an activation
    token.
    """
    if position := export.account_token_position:
        # the position counts from 1, and can lie beyond the subject's end
        token_at_position = share.remote.split(".")[position - 1 : position]
        if token_at_position == [importer]:
            return None
        detail = f"The export has account_token_position = {position}, and the import's subject lacks its key there."
        return _ImportRefusal(detail, "Put the key of the importing account at that place in the import's subject")

    if not export.token_req:
        return None
    return _why_activation_is_refused(context, importer, share, export)


def _is_revoked(activation: Jwt, importer: str, export: ImportOrExport) -> bool:
    """Tell whether an export revokes an activation token of the account ``importer``.

    A revocation names an account, or all with ``*``. It applies to the tokens that were issued up to its time.
    """
    revocation_times = [until for key, until in (export.revocations or {}).items() if key in {importer, "*"}]
    return any((activation.issued_at or 0) <= until for until in revocation_times)


def _why_activation_is_refused(
    context: RequestContext, importer: str, share: ImportOrExport, export: ImportOrExport
) -> _ImportRefusal:
    """Explain why an export that requires an activation token refuses the import ``share`` of account ``importer``.

    The token can be missing, revoked or expired. Otherwise the reason only says that the server does not accept it.
    """
    if not share.token:
        return _ImportRefusal("The export has token_req = true, and the import has no token.", _ACTIVATE)
    with suppress(JwtError):
        activation = decode(share.token, "activation")
        if _is_revoked(activation, importer, export):
            return _ImportRefusal("The revocations of the export include the token of this import.", _ACTIVATE)
        if 0 < (activation.expires_at or 0) <= context.cluster.observed_at:
            return _ImportRefusal("The token of the import has expired.", _ACTIVATE)
    detail = "The export has token_req = true, and the server does not accept the token of the import."
    return _ImportRefusal(detail, _ACTIVATE)


def nearest_import(context: RequestContext, account: str, subject: str, kind: str) -> str:
    """Return a sentence on the account's import that comes closest to a missing import of ``subject``.

    ``kind`` is the type that is needed: ``service`` or ``stream``. The sentence names the fields in which a mistake can
    be. It is empty if the account's JWT is unknown.
    """
    declared = context.live.declared(account)
    if declared is None:
        return ""
    if not declared.imports:
        return f"The JWT of account {context.account_name(account)} has no imports."

    def closeness(share: ImportOrExport) -> tuple[bool, bool, float]:
        matches_subject = overlap(share.local, subject) or overlap(share.subject, subject)
        has_needed_type = share.type == kind
        spelling_similarity = max(similarity(share.local, subject), similarity(share.subject, subject))
        return matches_subject, has_needed_type, spelling_similarity

    closest = max(declared.imports, key=closeness)
    fields = [f"type = {closest.type}"] if closest.type != kind else []
    fields.append(f"subject = {closest.subject}")
    if closest.to:
        fields.append(f"to = {closest.to}")
    elif closest.local_subject:
        fields.append(f"local_subject = {closest.local_subject}")
    elif not overlap(closest.subject, subject):
        fields.append("no local_subject")
    return f"Of its imports, the nearest has {first_few(fields, 3)}."


def similarity(one_text: str, other_text: str) -> float:
    """Return how alike two texts are, from 0 to 1."""
    return SequenceMatcher(None, one_text.lower(), other_text.lower()).ratio()
