"""Content security policies in the files of load balancers. ``test_browser.py`` compares verdicts with Chromium."""

from __future__ import annotations

from functools import cache

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen, Setting
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.testing import changed, judge
from symphony_doctor.testing.load_balancers import behind

from .balancers import PROXIES, findings, on_one_host, outcome

SCRIPT = "script-src 'self' 'unsafe-inline' 'unsafe-eval' blob:"
GOOD = f"default-src 'self'; {SCRIPT}; connect-src 'self' wss: https://login.example.com"
BAD = "default-src 'self'"
HEADER = "Content-Security-Policy"
CUSTOM = f'{{customResponseHeaders: {{{HEADER}: "{BAD}"}}}}'
NGINX = (PROXIES / "nginx/healthy/page.conf").read_text().replace(":18443;", ":18443 ssl;")
HAPROXY = (PROXIES / "haproxy/healthy/page.cfg").read_text()
CADDY = (PROXIES / "caddy/healthy/without-nats.Caddyfile").read_text()
TRAEFIK = (PROXIES / "traefik/healthy/page.yaml").read_text()
LABELS = (PROXIES / "traefik-labels/healthy/list.yaml").read_text()


@cache
def with_issuer(issuer: str = "login.example.com/realms/symphony") -> Cluster:
    cluster = on_one_host()
    for node in cluster.nodes:
        settings = (Setting(("oidc", "issuer"), f'"{issuer}"', "symphony.config:3"),)
        config = replace(node.symphony_config.get(), settings=settings)
        cluster = changed(cluster, node.name, symphony_config=Seen(config, "symphony.config"))
    return cluster


def added(policy: str) -> str:
    return f'add_header {HEADER} "{policy}" always;'


def nginx(server: str, page: str = "") -> str:
    return NGINX.replace("location / {", f"{server}\nlocation / {{ {page}")


def haproxy(front: str, back: str = "") -> str:
    return HAPROXY.replace("  use_backend", f"{front}\n  use_backend").replace("balance roundrobin", back)


def caddy(site: str, before: str = "") -> str:
    return before + CADDY.replace("symphony.example.com {", f"symphony.example.com {{\n{site}")


def traefik(used: str, defined: str) -> str:
    text = TRAEFIK.replace("service: ui\n", f"service: ui\n      middlewares: [{used}]\n")
    return text.replace("http:\n", f"http:\n  middlewares: {{{defined}}}\n", 1)


def labels(policy: str) -> str:
    line = '      - "traefik.http.routers.ui.service=ui"\n'
    more = ("routers.ui.middlewares=csp@docker", f"middlewares.csp.headers.contentSecurityPolicy={policy}")
    return LABELS.replace(line, line + "".join(f'      - "traefik.http.{each}"\n' for each in more))


def test_lb009_absent() -> None:
    """The policy has all sources that Symphony's documentation requires."""
    assert outcome("LB009", with_issuer(), nginx(added(GOOD))) == (CheckStatus.PASSED, "")


def test_lb009_near_miss_a_policy_that_pages_do_not_get() -> None:
    """A strict policy only reports, is for the API alone, or is replaced by the headers of the location."""
    for text in (
        nginx(added(BAD).replace(HEADER, f"{HEADER}-Report-Only")),
        nginx(f"location /api {{ {added(BAD)} proxy_pass http://symphony_http; }}"),
        nginx(added(BAD), "add_header X-Frame-Options SAMEORIGIN;"),
        nginx(added("frame-ancestors 'self'")),
    ):
        assert outcome("LB009", with_issuer(), text) == (CheckStatus.PASSED, "")


def test_one_finding_names_all_that_is_blocked() -> None:
    (found,) = findings("LB009", with_issuer(), nginx(added("default-src 'none'; script-src 'self'")))
    assert found.title.endswith("blocks extension pages, the WebSocket and the login")
    assert (
        "add `'unsafe-eval' blob:` to script-src; add connect-src with `wss: https://login.example.com` and all of"
        in found.remedies[0].title
    )


STATUSES = {
    "two headers": (nginx(added(GOOD) + added(BAD)), CheckStatus.FAILED),
    "two policies in a header": (nginx(added(f"{GOOD}, {BAD}")), CheckStatus.FAILED),
    "a variable that is set": (nginx(f'set $csp "{BAD}"; {added("$csp")}'), CheckStatus.FAILED),
    "an unknown variable": (nginx(added("$csp")), CheckStatus.SKIPPED),
    "a nonce": (nginx(added(GOOD.replace("blob:", "blob: 'nonce-$request_id'"))), CheckStatus.PASSED),
    "a variable among sources": (nginx(added(f"{SCRIPT}; connect-src wss: $provider")), CheckStatus.SKIPPED),
    "a variable host is no keyword": (nginx(added("script-src 'self' https://$cdn")), CheckStatus.FAILED),
    "headers-more": (nginx(f'more_set_headers "{HEADER}: {BAD}";', "add_header A b;"), CheckStatus.FAILED),
    "set-header": (haproxy(f'http-response set-header {HEADER} "{BAD}"'), CheckStatus.FAILED),
    "the frontend is last": (
        haproxy(f'http-response set-header {HEADER} "{GOOD}"', f'http-response set-header {HEADER} "{BAD}"'),
        CheckStatus.PASSED,
    ),
    "a condition": (haproxy(f'http-response set-header {HEADER} "{BAD}" if other'), CheckStatus.SKIPPED),
    "no other backend is the provider": (
        haproxy(f'http-response set-header {HEADER} "{SCRIPT}; connect-src \'self\'"'),
        CheckStatus.FAILED,
    ),
    "a block of headers": (caddy(f'header {{\n{HEADER} "{BAD};\nimg-src *"\n}}'), CheckStatus.FAILED),
    "a snippet": (caddy("import secure", f'(secure) {{\nheader ?{HEADER} "{BAD}"\n}}\n'), CheckStatus.FAILED),
    "another path": (caddy(f'header /api/* {HEADER} "{BAD}"'), CheckStatus.PASSED),
    "another file": (caddy("import headers.caddy"), CheckStatus.SKIPPED),
    "a chain": (
        traefik("all@file", f"all: {{chain: {{middlewares: [csp]}}}}, csp: {{headers: {CUSTOM}}}"),
        CheckStatus.FAILED,
    ),
    "an unused middleware": (traefik("", f'csp: {{headers: {{contentSecurityPolicy: "{BAD}"}}}}'), CheckStatus.PASSED),
    "a middleware elsewhere": (traefik("csp@docker", ""), CheckStatus.SKIPPED),
    "a chain in itself": (traefik("all", "all: {chain: {middlewares: [all]}}"), CheckStatus.SKIPPED),
    "bad labels": (labels(BAD), CheckStatus.FAILED),
    "good labels": (labels(GOOD), CheckStatus.PASSED),
}  # fmt: skip


@pytest.mark.parametrize("name", STATUSES)
def test_ways_to_set_the_header(name: str) -> None:
    text, status = STATUSES[name]
    result = judge("LB009", behind(with_issuer(), text)).result
    assert (result.status, result.unproven) == (status, False), result.reason


def test_a_provider_behind_the_same_name_is_self() -> None:
    text = nginx(added(f"{SCRIPT}; connect-src 'self'"))
    assert outcome("LB009", with_issuer("symphony.example.com/auth/realms/symphony"), text) == (CheckStatus.PASSED, "")
    assert outcome("LB009", with_issuer("symphony.example.com:8443/realms/symphony"), text)[0] is CheckStatus.FAILED


@pytest.mark.parametrize("policy", [GOOD, BAD, f"{SCRIPT}; connect-src wss://*:* https://*.example.com/realms/"])
def test_pseudonyms_keep_the_verdict(policy: str) -> None:
    cluster = behind(with_issuer(), nginx(added(policy)))
    evidence = (cluster.load_balancers, cluster.nodes[0].symphony_config)
    balancers, config = Pseudonyms(b"k" * 32, evidence).of(evidence)
    assert "example" not in repr(balancers.get()[0].content.get().pools[0].used_by[0].policies)
    hidden = replace(cluster, load_balancers=balancers)
    for node in cluster.nodes:
        hidden = changed(hidden, node.name, symphony_config=config)
    before, after = (judge("LB009", each) for each in (cluster, hidden))
    assert after.result.status is before.result.status
    assert [each.detail for each in after.findings] == [each.detail for each in before.findings]
