"""Secrets that are known by their own form: tokens of services, password hashes, logins, options of programs.

The forms are those that the services document, and that public scanners look for.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.assignments import Place, looks_random
from symphony_doctor.formats.secrets.names import word_set

_BY_PREFIX: Final = lazy_pattern(
    r"""(?<![A-Za-z0-9])(?:
      gl(?:pat|dt|rt|rtr|cbt|ptt|ft|soat|ffct|imt|agent|oas|wt)-[\w.-]{16,}        # GitLab
    | GR1348941[\w-]{20,}
    | gh[pousr]_[A-Za-z0-9]{20,} | github_pat_\w{20,}                              # GitHub
    | xox[a-z](?:\.xox[a-z])?-[\w-]{10,} | xapp-[\w-]{10,} | xwfp-[\w-]{10,}       # Slack
    | (?:AKIA|ASIA|ABIA|ACCA)[A-Z2-7]{16}(?![A-Za-z0-9]) | ABSK[A-Za-z0-9+/=]{40,} # AWS
    | AIza[\w-]{35} | GOCSPX-[\w-]{20,}                                            # Google
    | (?:sk|rk|pk)_(?:live|test|prod)_\w{10,} | whsec_[A-Za-z0-9+/=]{20,}          # Stripe
    | sk-(?:proj-|svcacct-|admin-|ant-|or-)?[\w-]{20,} | hf_[A-Za-z0-9]{30,} | gsk_\w{40,} | r8_\w{30,} | pplx-\w{40,}
    | npm_[A-Za-z0-9]{30,} | pypi-[\w-]{50,} | rubygems_[0-9a-f]{40,} | crates?io_?\w{32,}
    | dop_v1_\w{40,} | doo_v1_\w{40,} | dor_v1_\w{40,}                             # DigitalOcean
    | shp(?:at|ca|pa|ss)_[0-9a-fA-F]{32} | dckr_(?:pat|oat)_[\w-]{20,} | sntry[su]_[\w+/=]{20,}
    | glsa_\w{32,} | glc_[\w+/=]{32,} | NRAK-[A-Z0-9]{20,} | NRJS-\w{16,} | dapi[0-9a-f]{32} | PMAK-[\w-]{40,}
    | lin_api_\w{30,} | figd_[\w-]{30,} | ntn_\w{40,} | ATATT3[\w=+/-]{50,} | ATBB\w{28,} | ATCTT3[\w=+/-]{50,}
    | xkeysib-[\w-]{60,} | key-[0-9a-z]{32} | sq0(?:atp|csp)-[\w-]{20,} | pul-[0-9a-f]{40} | HRKU-[\w-]{30,}
    | tskey-[\w-]{16,} | SWMTKN-1-[\w-]{40,} | AGE-SECRET-KEY-1[A-Z0-9]{50,} | tfp_\w{30,} | fo1_[\w-]{30,}
    | rnd_\w{28,} | nfp_\w{30,} | vercel_\w{20,} | sbp_[0-9a-f]{40} | sb_secret_[\w-]{20,} | pscale_\w+_[\w.-]{30,}
    | EAAA[\w-]{40,} | ops_eyJ[\w+/=-]{60,} | CFPAT-[\w-]{40,} | LTAI[A-Za-z0-9]{16,} | AKID[A-Za-z0-9]{32}
    | phx_\w{40,} | phc_\w{40,} | bkua_\w{30,} | CCIPAT_\w{20,} | sgp_\w{30,} | v1\.0-[0-9a-f]{24}-[0-9a-f]{100,}
    )""",
    re.VERBOSE,
)
_BY_SUBSTRING: Final = {
    # HashiCorp Vault
    **dict.fromkeys(("hvs.", "hvb.", "hvr."), lazy_pattern(r"hv[sbr]\.[\w-]{20,}")),
    "s.": lazy_pattern(r"s\.(?<![\w.-]s\.)[A-Za-z0-9]{24}(?![\w.])"),
    "atlasv1.": lazy_pattern(r"(?<!\w)[A-Za-z0-9]{14}\.atlasv1\.[\w=-]{50,}"),
    "SG.": lazy_pattern(r"SG\.[\w-]{16,}\.[\w-]{16,}"),
    "ya29.": lazy_pattern(r"ya29\.[\w.-]{20,}"),
    "1//0": lazy_pattern(r"1//0[\w-]{30,}"),
    "dp.": lazy_pattern(r"dp\.(?:pt|st|ct|sa|scim|audit)\.[\w.-]{30,}"),
    "Q~": lazy_pattern(r"(?<![\w~.-])[\w~.-]{3}\dQ~[\w~.-]{31,34}"),
    ":AA": lazy_pattern(r"(?<!\d)\d{8,10}:AA[\w-]{32,33}"),
    "secret-token:": lazy_pattern(r"secret-token:[\w%.~+/=-]{8,}"),
    "hook": lazy_pattern(
        r"(?:hooks\.slack(?:-gov)?\.com/(?:services|workflows|triggers)|discord(?:app)?\.com/api/webhooks"
        r"|webhook\.office\.com/webhookb2)/(?P<value>[^\s\"'<>]{16,})"
    ),
    "AKIA": _BY_PREFIX,
    "ASIA": _BY_PREFIX,
}
"""Patterns for tokens that have dots or are short, keyed by a substring for a quick first search."""

_HASHES: Final = {
    # modular crypt format: $6$, $2b$, $argon2id$, $apr1$ and all others
    "$": lazy_pattern(
        r"\$(?:2[abxy]?\$\d\d\$[./A-Za-z0-9]{53}|\$?[A-Za-z0-9][A-Za-z0-9-]{0,23}(?:,[\w=,]{1,64})?\${1,2}[\w./+=,:@*$-]{16,})"
    ),
    "}": lazy_pattern(
        r"\{(?i:s?sha\d*|s?md5|crypt|pbkdf2[\w-]*|argon2\w*|bcrypt|scrypt|noop|cleartext|x-\w+)\}[^\s\"'<>,]{4,}"
    ),
    "*": lazy_pattern(r"\*[0-9A-F]{40}(?!\w)"),
    "md5": lazy_pattern(r"md5[0-9a-f]{32}(?!\w)"),
    ":::": lazy_pattern(r"[0-9a-fA-F]{32}:[0-9a-fA-F]{32}(?=:::)"),
    "SCRAM-SHA-": lazy_pattern(r"SCRAM-SHA-\d+\$\d+:[^\s$\"']{4,128}\$[^\s\"']{16,}"),
    **dict.fromkeys(
        ("pbkdf2", "scrypt", "bcrypt", "argon2", "sha1$", "md5$", "sha256$"),
        lazy_pattern(
            r"(?<!\w)(?:pbkdf2|scrypt|argon2|bcrypt|sha1|sha256|md5)[\w:-]{0,40}\$[^\s$\"']{0,128}\$[\w./+=,$-]{16,}"
        ),
    ),
}
"""Patterns for password hashes, keyed by a substring for a quick first search."""

_HOST: Final = lazy_pattern(
    r"(?:tcp[46]?|udp|unix|cloudsql\w*)\("
    r"|(?!sha\d+:)(?:[\w.-]{1,253}|\[[0-9a-fA-F:]{2,45}\])(?::\d{2,5}(?!\d)|/[\w?]|\\\w)"
)
_LABELS: Final = word_set(
    "mailto sip sips acct xmpp im email mail e-mail user username login account owner from to cc bcc by contact author"
    " host node server peer ssh git image docker http https url uri at remote client"
)
_ADDRESS: Final = lazy_pattern(r"[\d.]+")
_BEFORE_AT: Final = lazy_pattern(r"""[^\s"'`<>()]{3,320}""")
_MAX_LOGIN: Final = 320
_ORACLE: Final = lazy_pattern(
    r"(?i:oracle:\w+:|\b(?:sqlplus|rman|expdp|impdp|sqlldr)\s[^\n]{0,80}?)[\w$#.]{1,64}/(?P<value>[^\s@\"']{1,256})@"
)

_COMMANDS: Final = {
    # SQL, SMTP and IMAP
    **dict.fromkeys(
        ("IDENTIFIED", "identified"),
        lazy_pattern(r"""(?i:identified\s+(?:with\s+\S+\s+)?by\s+(?:password\s+)?)\\*["'](?P<value>[^"'\\\n]+)"""),
    ),
    "code": lazy_pattern(
        r"code(?:(?<=ne-time code)|(?<=ecovery code)|(?<=ackup code)|(?<=erification code))s?(?: is)?:? "
        r"(?P<value>(?=[\w-]{0,63}\d)[\w-]{4,64}(?:, ?(?=[\w-]{0,63}\d)[\w-]{4,64}){0,32})"
    ),
    "Authorization ": lazy_pattern(r"""Authorization ["'](?:[\w-]+ )?(?P<value>[^\s"']+)"""),
    "chpasswd": lazy_pattern(r"chpasswd\b[^\n]{0,64}?\b[\w-]+:(?! )(?P<value>[^\s\"']+)"),
    "<<<": lazy_pattern(r"""<<<(?<!<<<<)(?!<) ?["']?(?P<value>[^\s"']+)"""),
    "stdin": lazy_pattern(r"""echo (?:-n )?["']?(?P<value>[^\s"'|]+)["']? ?\|[^\n|]{0,128}stdin"""),
    "ommunity string": lazy_pattern(r"ommunity string:? [\"']?(?P<value>[^\s\"']+)"),
    **dict.fromkeys(
        ("add_user", "change_password"),
        lazy_pattern(r"(?:add_user|change_password) [^\s-]\S* [\"']?(?P<value>[^\s\"']+)"),
    ),
    "--": lazy_pattern(r"--(?:proxy-)?user(?:name)?[ =][\"']?[^\s:\"'=]{1,64}:(?!\d+(?:\s|$))(?P<value>[^\s\"']+)"),
    "AUTH": lazy_pattern(r"AUTH(?:ENTICATE)? (?:PLAIN|LOGIN|XOAUTH2|OAUTHBEARER|CRAM-MD5) (?P<value>[\w+/=-]{6,})"),
}
"""Patterns for commands that take a secret, keyed by a substring for a quick first search."""

_VALUE: Final = r"""(?:\\?"(?P<double>[^"\\\n]{1,512})|'(?P<single>[^'\n]{1,512})|(?P<bare>[^\s"'`,;|&]{1,512}))"""
_OPTION: Final = lazy_pattern(rf"""(?<=[\s"'\[])-(?P<flag>[pPwauU])(?P<gap>\\?["'],[ ]*|[ =]?){_VALUE}""")
_OPTIONS: Final = lazy_pattern(r"""[ "']-[pPwauU]""")
_PROGRAMS_BY_FLAG: Final = {
    "p": lazy_pattern(r"\b(?:mysql\w*|mariadb[\w-]*|mongo\w*|sshpass|login|cqlsh|7za?|psftp|influx|couchbase\w*)\b"),
    "P": lazy_pattern(r"\b(?:mosquitto_\w+|sqlcmd|bcp|isql|tsql|zip|unzip|wget)\b"),
    "w": lazy_pattern(r"\b(?:ldap\w+|ipmitool)\b"),
    "a": lazy_pattern(r"\b(?:redis|valkey|keydb)-cli\b"),
}
"""Programs whose option of one letter takes a password."""
_PROGRAMS_WITHOUT_PASSWORD: Final = lazy_pattern(
    r"\b(?:nats-server|compose|run|create|ssh|scp|sftp|rsync|mkdir|install|cp|ps|psql|pg_\w+|createdb|redis-cli|kill|nc|nmap"
    r"|telnet|systemctl|journalctl|tar|patch|pgrep|python\d?|node|java|perf|strace|lsof|mosquitto_\w+|curl|git|make|tmux)\b"
)
_NAMED_USER: Final = lazy_pattern(r"\s(?:-u|-U|--user(?:name)?|--login)\b")
_PATH_OR_PORT: Final = lazy_pattern(r"[~./][\w./-]*|[\w.-]*:[\d:/a-z]+|\d+(?:[-:,./]\d+)*(?:/(?:tcp|udp))?")
_MAX_COMMAND_CHARACTERS: Final = 240


def tokens(text: str, runs: Iterable[bytes]) -> Iterator[Place]:
    """Yield tokens of services; ``runs`` are the long runs of letters and digits in the text."""
    # each run once: a log repeats itself
    joined = b"\n".join(runs).decode()
    # of thousands of public keys, some begin as a token does
    if joined and not all(nkey.is_public(match[0]) for match in _BY_PREFIX.finditer(joined)):
        yield from (match.span() for match in _BY_PREFIX.finditer(text))
    yield from _search_by_substring(text, _BY_SUBSTRING)


def hashes(text: str) -> Iterator[Place]:
    """Yield the password hashes in a text."""
    return _search_by_substring(text, _HASHES)


def _search_by_substring(text: str, patterns: Mapping[str, re.Pattern[str]]) -> Iterator[Place]:
    """Yield the matches of each pattern whose substring is in the text: the group `value`, else the whole match."""
    distinct_patterns = dict.fromkeys(pattern for substring, pattern in patterns.items() if substring in text)
    for pattern in distinct_patterns:
        group = "value" if "value" in pattern.groupindex else 0
        yield from (match.span(group) for match in pattern.finditer(text))


def logins(text: str) -> Iterator[Place]:
    """Yield the passwords in `user:password@host:port` without a scheme, in logins of Oracle, and in known commands."""
    at_sign = text.find("@")
    while at_sign >= 0:
        if _HOST.match(text, at_sign + 1) is not None and (password := _password_before(text, at_sign)):
            yield at_sign - len(password), at_sign
        at_sign = text.find("@", at_sign + 1)
    if "/" in text and any(word in text for word in ("racle:", "sqlplus", "rman", "expdp", "impdp", "sqlldr")):
        yield from (match.span("value") for match in _ORACLE.finditer(text))
    yield from _search_by_substring(text, _COMMANDS)


def _password_before(text: str, at_sign: int) -> str:
    """Return the password of the `user:password` that ends at an offset; empty if there is no such login."""
    # a pattern cannot match backwards, so the text is reversed
    reversed_word = _BEFORE_AT.match(text[max(0, at_sign - _MAX_LOGIN) : at_sign][::-1])
    if reversed_word is None:
        return ""
    _, _, login = reversed_word[0][::-1].rpartition("=")  # without a leading `name=`
    user, _, password = login.partition(":")
    return password if _is_login(user, password) else ""


def _is_login(user: str, password: str) -> bool:
    """Tell whether `user:password` is a login, and not a URL, a label such as `mailto:`, or an address with a port."""
    return (
        bool(password)
        and "//" not in password[:2]
        and "://" not in password
        and user.lower() not in _LABELS
        and not user.endswith("jdbc")
        and not (_ADDRESS.fullmatch(user) and password.isdigit())
    )


def options(text: str) -> Iterator[Place]:
    """Yield the passwords after `-p` and other options of one letter, also in `-u user:password`."""
    if _OPTIONS.search(text) is None:
        return  # this quick search rules out most texts
    for match in _OPTION.finditer(text):
        # the value is in one of three groups of the pattern, depending on its quotes
        quoting = next(name for name in ("double", "single", "bare") if match[name] is not None)
        value = match[quoting]
        start, end = match.span(quoting)
        flag = match["flag"]
        if flag in "uU":
            if password := _password_after_user(flag, value):
                yield end - len(password), end
            continue
        # the text before the option on the same line, which names the program
        _, _, command = text[max(0, match.start() - _MAX_COMMAND_CHARACTERS) : match.start()].rpartition("\n")
        if _takes_password(command, flag, match["gap"], value):
            yield start, end


def _password_after_user(flag: str, value: str) -> str:
    """Return the password in the value of `-u user:password` or `-U user%password`; empty if it has none."""
    separator = "%" if flag == "U" else ":"
    user, _, password = value.partition(separator)
    is_user_and_group_id = user.isdigit() and password.isdigit()
    return "" if is_user_and_group_id or user.startswith("/") else password


def _takes_password(command: str, flag: str, gap: str, value: str) -> bool:
    """Tell whether the value of an option of one letter is a password.

    ``command`` is the line before the option, and ``gap`` the text between flag and value. For a known program, the
    flag decides. For other programs, only `-p` and `-P` count: after a user, or with a value that is not a plain word.
    """
    if value.startswith(("-", "$", "%")):
        return False  # another option, or a variable
    # such as `mysql -p` or `redis-cli -a`
    if _PROGRAMS_BY_FLAG[flag].search(command) is not None:
        return True
    # for other programs, `-w` and `-a` never count, nor does a value that is attached to its flag, as in `-print`
    if flag in "wa" or not gap:
        return False
    return _is_password_of_unknown_program(command, flag, value)


def _is_password_of_unknown_program(command: str, flag: str, value: str) -> bool:
    """Guess whether the value of `-p` or `-P` is a password, for a program that is not known to take one there.

    It is if the ``command`` before the option names a user, or if the value mixes letters with digits or signs.
    """
    has_user = _NAMED_USER.search(command) is not None
    if _PROGRAMS_WITHOUT_PASSWORD.search(command) is not None or _PATH_OR_PORT.fullmatch(value):
        # for programs such as ssh, and for a path or a port, only digits after a user count: `-u admin -p 1234`
        return flag == "p" and value.isdigit() and has_user
    has_digit_or_sign = any(not character.isalpha() and character not in "-_" for character in value)
    return has_user or (any(map(str.isalpha, value)) and has_digit_or_sign)


_PUBLIC: Final = lazy_pattern(
    r"-----BEGIN (?:[A-Z0-9 ]*CERTIFICATE[A-Z ]*|[A-Z0-9 ]*PUBLIC KEY[A-Z ]*|PKCS7|CMS|X509 CRL)-----[^-]*"
    r"|(?:ssh-\w+|ecdsa-\S+|sk-\S+) AAAA[\w+/=]+"
    r"|(?i:public[ _-]?key|sha-?\d+|md5|fingerprint|digest|checksum|integrity|etag|base64,)\W{0,6}[\w+/=-]+"
)
_RUN: Final = lazy_pattern(r"(?<![A-Za-z0-9+/_-])[A-Za-z0-9+/_-]{27,}={0,2}")
_FOLDERS: Final = lazy_pattern(r"^/?(?:[a-z_-]{3,}/)+")
_FILE: Final = lazy_pattern(r"/[a-z]{2,}(?:[A-Z][a-z]+)*$")
_MIN_KEY_CHARACTERS: Final = 27


def random_runs(text: str, runs: Iterable[bytes], public: Iterable[Place]) -> Iterator[Place]:
    """Yield the spans of long random texts, which are keys and tokens without a name.

    ``runs`` are the distinct candidates. Digests, certificates, public keys and the spans in ``public`` are omitted.
    """
    random_texts = set(filter(_is_key, map(bytes.decode, runs)))
    if not random_texts:
        return
    public_spans = iter(sorted((*public, *(match.span() for match in _PUBLIC.finditer(text)))))
    beyond_text = len(text), len(text)
    public_start, public_end = next(public_spans, beyond_text)
    # a second pass finds where the random texts stand
    for match in _RUN.finditer(text):
        run = match[0]
        if run.rstrip("=") not in random_texts:
            continue
        # both are in the order of the text, so skip the public spans that end before this run
        while public_end <= match.start():
            public_start, public_end = next(public_spans, beyond_text)
        # no public span overlaps this run
        if public_start >= match.end():
            # of a key in a URL or a path, omit the folders before it and the file after it
            start = match.end() - len(_FOLDERS.sub("", run))
            end = match.start() + len(_FILE.sub("", run))
            yield start, end


def _is_key(run: str) -> bool:
    # a server logs an account as KEY/name, and its key is random too
    rest = "/".join(part for part in run.split("/") if not nkey.is_public(part))
    has_both_cases = not rest.isupper() and not rest.islower()
    return len(rest) >= _MIN_KEY_CHARACTERS and has_both_cases and any(map(str.isdigit, rest)) and looks_random(rest)
