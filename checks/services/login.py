"""The settings of symphony.config that decide who can log in, and as whom."""

from __future__ import annotations

from collections.abc import Generator, Iterable

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Reason,
    Remedy,
    RequestEffect,
    SettingChange,
    Severity,
    Subject,
    SymphonyConfig,
    check,
)
from symphony_doctor.internal_api import node_finding, require

from ..common.causes import of_subject_on_node, on_same_node
from ..common.wording import listing
from ..remedies.commands import edit

_FILE = "symphony.config"
_ADMINISTRATORS = ("rbac.admin_group", "rbac.admin_subject")
_DRIFT = (*of_subject_on_node("CF008"), *on_same_node("CF006"))


@check(
    "SY001",
    name="bootstrap-mode",
    severity=Severity.WARNING,
    needs=(Kind.SYMPHONY_CONFIG,),
    explained_by=_DRIFT,
    affects_requests=RequestEffect.NONE,
)
def bootstrap_mode(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Symphony is in bootstrap mode: every authenticated user is an administrator.

    What it means: everybody with an account at the OIDC provider can change roles, licences and settings. With
    rbac.bootstrap set to true, Symphony also hides its warning banner.

    How it is seen: the rbac block of symphony.config sets neither admin_group nor admin_subject. Without an rbac block
    the check is skipped, because Symphony's documentation is not clear about that case.

    What else it could be: a new installation whose administrators are not chosen yet.

    By hand: set rbac.admin_group to a group of the OIDC provider, or rbac.admin_subject to one user, on all nodes. Your
    own token must contain that group or subject. Otherwise you lose the administrator role.

    Verify: `GET /api/v1/roles` as an ordinary user does not return symphony-admin.
    """
    configs = yield from _configured(cluster, "rbac")
    in_bootstrap = {node: config for node, config in configs.items() if _has_no_administrator(config)}
    if not in_bootstrap:
        return
    detail = "Neither rbac.admin_group nor rbac.admin_subject is set."
    if any(map(_hides_bootstrap_warning, in_bootstrap.values())):
        detail += " rbac.bootstrap hides Symphony's own warning."
    change = "set rbac.admin_group to the OIDC group of your administrators"
    precondition = "Make sure that your own user is in that group"
    yield node_finding(
        title=f"symphony.config on {listing(in_bootstrap)} makes every user an administrator: bootstrap mode",
        detail=detail,
        subject=Subject("setting", f"{_FILE}/rbac.admin_group"),
        evidence=(
            EvidenceEntry(node, _where(config, "rbac.admin_group"), "an administrator group or subject", "none")
            for node, config in in_bootstrap.items()
        ),
        remedies=_edit(cluster, in_bootstrap, change, SettingChange("rbac.admin_group"), precondition),
        decision="Decide which users are administrators",
    )


def _hides_bootstrap_warning(config: SymphonyConfig) -> bool:
    """Tell whether rbac.bootstrap is true, which turns off Symphony's warning banner."""
    flag = config.value("rbac.bootstrap", bool)
    return bool(flag and flag.value)


def _has_no_administrator(config: SymphonyConfig) -> bool:
    return all(_is_empty(config, key) for key in _ADMINISTRATORS)


class _Doubt(Struct, frozen=True):
    """A doubtful setting. ``state`` follows the key in the title; ``value`` is the new one, if it is known."""

    key: str
    state: str
    consequence: str
    expected: str
    change: str
    value: str = ""
    precondition: str = ""
    is_certain: bool = True
    """false if the setting may well work, which makes the finding only information"""


_NO_VERIFICATION = _Doubt(
    "oidc.tls_skip_verify",
    "turns off TLS verification of the OIDC provider",
    "Anybody between Symphony and the provider can pose as the provider, and log in as any user.",
    "false",
    "set oidc.tls_skip_verify to false",
    "false",
    "Make sure that the node trusts the provider's certificate, or all logins will fail",
)
_FLAG_NOT_BOOLEAN = _Doubt(
    "oidc.tls_skip_verify",
    "is neither true nor false",
    "Symphony may refuse the file at its next start.",
    "false",
    "set oidc.tls_skip_verify to false, without quotes",
    "false",
)
_ISSUER_WITH_SCHEME = _Doubt(
    "oidc.issuer",
    "begins with a scheme",
    "Symphony's reference says that it adds https:// itself, but one of its samples has the scheme too.",
    "HOST/PATH",
    "remove the scheme from oidc.issuer if logins fail",
    is_certain=False,
)
_NO_ISSUER = _Doubt(
    "oidc.issuer",
    "is not the address of a provider",
    "With this value, Symphony will not find the OIDC provider, and logins will fail.",
    "HOST/PATH",
    "set oidc.issuer to the host and path of the provider, without https://",
)
_NO_CLIENT = _Doubt(
    "oidc.clientid",
    "is empty",
    "Logins of the API and of the cirata command line need this client.",
    "a client ID",
    "set oidc.clientid to the ID of the API client at the provider",
)
_NO_UI_CLIENT = _Doubt(
    "oidc.uiclientid",
    "is empty",
    "Logins in the browser need this client.",
    "a client ID",
    "set oidc.uiclientid to the ID of the UI client at the provider",
)


@check(
    "SY002",
    name="oidc-doubtful",
    severity=Severity.WARNING,
    needs=(Kind.SYMPHONY_CONFIG,),
    explained_by=_DRIFT,
    affects_requests=RequestEffect.NONE,
)
def oidc_doubtful(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An OIDC setting in symphony.config is unsafe, empty, or not in the documented form.

    What it means: with tls_skip_verify, Symphony accepts any certificate from the provider. Without an issuer or a
    client ID, users cannot log in. An issuer with https:// may get the scheme twice.

    How it is seen: oidc.issuer, oidc.clientid (or apiclientid), oidc.uiclientid and oidc.tls_skip_verify. Nothing is
    reported if oidc.enabled is false. The provider is not contacted; `symphony-doctor probe` does that. An issuer with
    a scheme and an absent key are only information, because the pages of Symphony's documentation disagree on both.

    What else it could be: a test installation with a self-signed provider.

    By hand: correct the setting on all nodes, and restart one node at a time.

    Verify: log in with a browser, and with `cirata login`.
    """
    configs = yield from _configured(cluster, "oidc")
    nodes_by_doubt: dict[_Doubt, list[str]] = {}
    for node, config in configs.items():
        for doubt in _doubts(config):
            nodes_by_doubt.setdefault(doubt, []).append(node)
    for doubt, nodes in nodes_by_doubt.items():
        # if the right value is unknown, the change has no operation, and only the remedy's title describes it
        operation = "set" if doubt.value else ""
        setting = SettingChange(doubt.key, operation, doubt.value)
        yield node_finding(
            title=f"{doubt.key} on {listing(nodes)} {doubt.state}",
            detail=doubt.consequence,
            subject=Subject("setting", f"{_FILE}/{doubt.key}"),
            evidence=(_entry(node, configs[node], doubt) for node in nodes),
            remedies=_edit(cluster, nodes, doubt.change, setting, doubt.precondition),
            severity=None if doubt.is_certain else Severity.INFO,
        )


def _edit(cluster: Cluster, nodes: Iterable[str], change: str, setting: SettingChange, precondition: str) -> Remedy:
    """Return the remedy that edits symphony.config. The file must stay equal on all nodes, also on unread ones."""
    unread = [node.name for node in cluster.nodes if isinstance(node.symphony_config, Missing)]
    return replace(
        edit(_FILE, nodes, change, setting=setting),
        preconditions=(precondition,) if precondition else (),
        follow_ups=(f"Make the same change on {listing(unread)}",) if unread else (),
    )


def _doubts(config: SymphonyConfig) -> Iterator[_Doubt]:
    """Yield each OIDC setting of a file that is unsafe, empty or malformed; none if OIDC is turned off."""
    if config.oidc.enabled is not None and not config.oidc.enabled.value:
        return
    yield from _tls_verification_doubts(config)
    yield from _issuer_doubts(config)
    if _is_empty(config, "oidc.clientid") and _is_empty(config, "oidc.apiclientid"):
        yield _NO_CLIENT if config.setting("oidc.apiclientid") else _unless_absent(_NO_CLIENT, config)
    if _is_empty(config, "oidc.uiclientid"):
        yield _unless_absent(_NO_UI_CLIENT, config)


def _unless_absent(doubt: _Doubt, config: SymphonyConfig) -> _Doubt:
    """Return the doubt about an empty value, or a weaker one if the file lacks its key."""
    if config.setting(doubt.key) is not None:
        return doubt
    consequence = "Logins need this value. Symphony may have it under another key."
    return replace(doubt, state="is not set", consequence=consequence, is_certain=False)


def _tls_verification_doubts(config: SymphonyConfig) -> Iterator[_Doubt]:
    """Yield a doubt if the flag that skips the verification of the provider's certificate is true or malformed."""
    skips_verification = config.oidc.tls_skip_verify
    if skips_verification is None:
        # the setting was not read as a boolean, so any value that it has is malformed
        if config.setting(_FLAG_NOT_BOOLEAN.key) and not _is_empty(config, _FLAG_NOT_BOOLEAN.key):
            yield _FLAG_NOT_BOOLEAN
    elif skips_verification.value:
        yield _NO_VERIFICATION


def _issuer_doubts(config: SymphonyConfig) -> Iterator[_Doubt]:
    """Yield a doubt if oidc.issuer is empty, does not make a URL, or includes a scheme such as ``https://``."""
    oidc = config.oidc
    is_malformed = oidc.issuer is not None and oidc.issuer_url is None
    if _is_empty(config, "oidc.issuer") or is_malformed:
        yield _unless_absent(_NO_ISSUER, config)
    elif oidc.issuer is not None and "://" in oidc.issuer.value:
        yield _ISSUER_WITH_SCHEME


def _entry(node: str, config: SymphonyConfig, doubt: _Doubt) -> EvidenceEntry:
    setting = config.setting(doubt.key)
    return EvidenceEntry(node, _where(config, doubt.key), doubt.expected, setting.shown if setting else "not set")


def _configured(cluster: Cluster, block: str) -> Generator[Gap, None, dict[str, SymphonyConfig]]:
    """Return the symphony.config of each node that has a block, such as ``oidc``. Yield a gap if no node has it.

    An instance without an identity still shows the setup wizard. It has no settings yet, and is left out.
    """
    configs = yield from require(cluster, lambda node: node.symphony_config)
    with_block = {
        node: seen.value for node, seen in configs.items() if seen.value.has_identity and _has_block(seen.value, block)
    }
    if configs and not with_block:
        yield Gap(None, Missing.of(Reason.LACKS, name=_FILE, detail=f"{block} block"))
    return with_block


def _has_block(config: SymphonyConfig, block: str) -> bool:
    """Tell whether a file has a block with that name. An empty block counts, but a plain value does not."""
    top_level_keys = {setting.key.lower().partition(".")[0] for setting in config.settings}
    plain_value = config.setting(block)
    return block in top_level_keys and (plain_value is None or plain_value.shown == "{}")


def _is_empty(config: SymphonyConfig, key: str) -> bool:
    """Tell whether a setting is absent, null or blank. A masked value is not, nor is a list with entries."""
    below = [setting for setting in config.settings if f"{setting.key.lower()}.".startswith(f"{key}.")]
    return not below or below[-1].shown.strip('" ') in {"", "[]"} or below[-1].shown == "null"


def _where(config: SymphonyConfig, key: str) -> str:
    setting = config.setting(key)
    return setting.where if setting else config.path
