"""Allowlist of the symphony.config values that may be shown.

The public documentation names only some keys. So there are two tables: documented keys by path, and usual names of
harmless settings. A usual name counts only inside known groups of settings: under `passwords`, `host` is a user name.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.find import sounds_secret
from symphony_doctor.formats.secrets.harmless import Rule, SettingGroup, Shape, every, is_key_name
from symphony_doctor.formats.secrets.names import word_set

DOCUMENTED: Final = SettingGroup(
    {
        "naming": SettingGroup(every(Shape.NAME, "product short byline support_contact")),
        "network": SettingGroup({"uiport": Shape.PORT}),
        "oidc": SettingGroup(
            {
                "issuer": Shape.ADDRESS,
                **every(Shape.IDENTIFIER, "clientid uiclientid apiclientid"),
                **every(Shape.FLAG, "tls_skip_verify enabled"),
            }
        ),
        "rbac": SettingGroup(
            {**every(Shape.NAME, "groups_claim default_role admin_group admin_subject"), "bootstrap": Shape.FLAG}
        ),
        "storage": SettingGroup({"location": Shape.PATH}),
    }
)


_GROUPS: Final = word_set("""
    limit advanced alerts api app application audit backup build bundle bundles cache cdn client cloud cluster
    clustering common config configuration connection cookie cookies core cors data database dependencies deployment
    directories discovery docs email endpoints engine environment extension extensions features files frontend
    gateway general global grpc ha health host hosts http https identity instance instances internal jetstream
    kubernetes ldap leaf licence license licensing limits listen listener listeners local log logger logging logs
    mail main messaging meta metadata metrics monitor monitoring mqtt naming nats network networking node nodes
    notifications observability oidc openid operator options organization paths peers persistence plugins policy
    ports postgres probe probes product proxy public queue raft rate ratelimit rbac redis registry release
    replication resolver retention retry route router routes routing runtime s3 scheduler security server servers
    service services session sessions settings shutdown site smtp snapshot socket ssl sso startup state storage
    store stores stream streams symphony sync syslog system task telemetry timeouts tls topology tracing traces
    transport ui update updates usage vault version versions volume volumes web websocket worker workers ws
""")
"""Words that name a group of settings, as opposed to users or credentials."""

_USUAL: Final = (
    ((Shape.PORT,), "port ports uiport apiport httpport httpsport natsport clusterport websocketport wsport"),
    (
        (Shape.DURATION, Shape.TIME, Shape.FLAG),
        """ttl timeout timeouts interval lifetime duration delay age period window deadline grace expiry expiration
        expires expired retention backoff frequency skew days
        hours minutes seconds ms""",
    ),
    ((Shape.TIME, Shape.DURATION), "created updated modified issued at date time since until timestamp"),
    (
        (Shape.FLAG, Shape.VERSION),
        """enabled enable disabled disable required allowed allow deny verify verified insecure secure debug verbose
        trace readonly strict active bootstrap compress compression proxied standalone clustered autostart tls ssl skip
        only on off rotation""",
    ),
    (
        (Shape.PLACE, Shape.PATH),
        """dir directory path file folder location logfile datadir storedir pidfile certfile keyfile cafile root mount
        socket dirs directories paths files volume home""",
    ),
    (
        (Shape.PLACE, Shape.ADDRESS, Shape.FLAG),
        """host hosts hostname hostnames address addresses addr addrs listen bind advertise endpoint endpoints url urls
        uri uris server servers node nodes peer peers route routes network networks subnet subnets cidr ip ips domain
        domains issuer proxies upstream upstreams origin origins gateway proxy noproxy baseurl""",
    ),
    ((Shape.PLACE,), "key cert certificate ca credentials creds jwt"),
    ((Shape.VERSION, Shape.DIGEST), "version versions release build"),
    ((Shape.DIGEST, Shape.VERSION), "commit revision digest checksum sha256 sha512 sha1 sha"),
    ((Shape.IMAGE, Shape.DIGEST), "image images"),
    (
        (Shape.SIZE, Shape.NUMBER),
        """count size sizes limit limits replicas replica retries attempts quorum threshold thresholds concurrency
        workers threads connections buffer depth capacity quota factor burst rate second minute percent ratio
        weight priority bytes max min
        total""",
    ),
    (
        (Shape.WORD,),
        """level loglevel format logformat mode type kind scheme protocol algorithm strategy policy environment env
        severity state status edition language locale role roles claim timezone storage""",
    ),
    ((Shape.CIPHER,), "cipher ciphers ciphersuites curves"),
    (
        (Shape.NAME,),
        """clustername nodename servername instancename name title region zone datacenter rack site bucket buckets
        stream streams subject subjects tags prefix namespace""",
    ),
)


def _index_by_name(table: Iterable[tuple[tuple[Shape, ...], str]]) -> dict[str, tuple[Shape, ...]]:
    """Turn rows of shapes and blank-separated names into the shapes of each name."""
    shapes_by_name: dict[str, tuple[Shape, ...]] = {}
    for shapes, names in table:
        shapes_by_name |= dict.fromkeys(names.split(), shapes)
    return shapes_by_name


_SHAPES_BY_NAME: Final = _index_by_name(_USUAL)
"""The allowed shapes of a value, by the ending of its key."""

_MORE: Final = word_set("""
    expected heartbeat keepalive ping requests sampling trusted a access account accounts active admin all always
    and git schema as async auth automatic base by ca cert certificate client cluster clusters count credentials
    current custom default discovery external file first for from full group has http https idle in inactive initial
    instance internal is jetstream key last legacy local main max maximum mem memory min minimum monitoring nats new
    next no not num of old other password per platform previous primary private public read refresh remote request
    response secondary secret seed self shared soft hard start stop supported symphony system tcp to token udp unit
    use wait warning with without write
""")
"""Further words that can occur in a key, but do not determine the value's shape."""
_SENSITIVE: Final = word_set("key secret token password credentials auth")
_PIECES: Final = lazy_pattern(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[^\W_]+")
_QUANTITY_PREFIXES: Final = frozenset({"max", "min", "num", "total", "maximum", "minimum"})
_FLAG_PREFIXES: Final = frozenset(
    {"is", "has", "use", "enable", "disable", "allow", "private", "public", "skip", "no", "with", "without"}
)
_PEOPLE: Final = lazy_pattern(r"(?i:user|login|account|member|people|person|admin)s?$")
_LOGIN: Final = word_set("""
    user username login name email mail id uid key keys password pass pwd pw secret token seed jwt role roles group
    groups hash salt pin type enabled url host port file path
""")


@lru_cache(maxsize=4096)
def _words(key: str) -> tuple[str, ...]:
    return tuple(word.lower() for word in _PIECES.findall(key))


def rule_of(names: tuple[str, ...]) -> tuple[Shape, ...]:
    """Return the shapes in which a value may be shown. ``names`` is its key path without list indexes."""
    rule: Rule = DOCUMENTED
    for name in names:
        rule = rule.inside(name) if isinstance(rule, SettingGroup) else None
    if isinstance(rule, Shape):
        return (rule,)
    return _shapes(names[-1]) if names and all(map(_is_group, names[:-1])) else ()


def is_readable(key: str, parent: str) -> bool:
    """Tell whether a key is a setting's name. In a group of users or secrets, it could be a user or a password."""
    if parent and (_PEOPLE.search(parent) or sounds_secret((parent,))):
        return is_key_name(key) and not _LOGIN.isdisjoint(_words(key))
    return is_key_name(key)


@lru_cache(maxsize=4096)
def _is_group(name: str) -> bool:
    words = _words(name)
    return bool(words) and all(word in _GROUPS or word.isdigit() for word in words)


@lru_cache(maxsize=4096)
def _shapes(name: str) -> tuple[Shape, ...]:
    """Return the shapes in which the value of an undocumented key may be shown, judged by the words of the key.

    A key with an unknown word gets none. Otherwise its last word decides, and a first word such as ``max`` or ``is``
    adds shapes.

    A shape is a form of value that is safe to show, such as a size or a flag. So ``max_file_size`` may show a size, and
    any other value of it is masked.
    """
    words = _words(name)
    shapes_of_whole_name = _SHAPES_BY_NAME.get("".join(words))
    if shapes_of_whole_name is not None:
        return shapes_of_whole_name
    if not words or not all(word in _KNOWN_WORDS or word.isdigit() for word in words):
        return ()
    shapes = (*_SHAPES_BY_NAME.get(words[-1], ()), *_shapes_for_first_word(words[0]))
    if _SENSITIVE.isdisjoint(words):
        return shapes
    # a key such as token_lifetime may describe a secret, but must not show one
    return tuple(shape for shape in shapes if shape in _SHAPES_FOR_SECRETS)


def _shapes_for_first_word(word: str) -> tuple[Shape, ...]:
    """Return the shapes that the first word of a key allows: a size or a duration for ``max``, a flag for ``is``."""
    shapes: tuple[Shape, ...] = ()
    if word in _QUANTITY_PREFIXES:
        shapes += (Shape.SIZE, Shape.DURATION)
    if word in _FLAG_PREFIXES:
        shapes += (Shape.FLAG,)
    return shapes


_KNOWN_WORDS: Final = _GROUPS | _SHAPES_BY_NAME.keys() | _MORE
_SHAPES_FOR_SECRETS: Final = frozenset({Shape.FLAG, Shape.DURATION, Shape.TIME, Shape.PLACE})
"""Shapes that can describe a secret without revealing it, such as its lifetime or location."""
