"""Secrets are masked by what they are, and none that was read can be written unnoticed."""

import base64
import html
import json
import os
import pickle
import re
from collections.abc import Callable
from functools import partial
from urllib.parse import quote, quote_plus

import nkeys
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.nkey import NkeyKind
from symphony_doctor.formats.printable import printable
from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.formats.secrets.leaks import is_ordinary
from symphony_doctor.formats.secrets.redaction import Secrets

NOW = 1_795_541_831
PASSWORD = 'p@ss"<w>&\\ö 7'
BCRYPT = "$2b$10$" + "N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy"


@pytest.fixture
def secrets() -> Secrets:
    return Secrets(os.urandom(32))


def pem(kind: str = "RSA PRIVATE KEY") -> str:
    body = base64.encodebytes(os.urandom(300)).decode()
    return f"-----BEGIN {kind}-----\n{body}-----END {kind}-----"


def jwts() -> tuple[str, str, str]:
    """Make an operator's, an account's and a user's."""
    operator, account, user = (nkey.create_seed(kind) for kind in (NkeyKind.OPERATOR, NkeyKind.ACCOUNT, NkeyKind.USER))
    public = [nkey.public_of_seed(seed) for seed in (operator, account, user)]
    return (
        jwt_make.encode(jwt_make.operator_claims(public[0], "O"), operator, issued_at=NOW),
        jwt_make.encode(jwt_make.account_claims(public[1], "A"), operator, issued_at=NOW),
        jwt_make.encode(jwt_make.user_claims(public[2], "U"), account, issued_at=NOW),
    )


def test_fingerprints_are_equal_within_a_run_and_only_there(secrets: Secrets) -> None:
    one = secrets.fingerprint("hunter2")
    assert one == secrets.fingerprint("hunter2") != secrets.fingerprint("hunter3")
    assert one.startswith("secret:")
    assert len(one) == 15
    assert Secrets(os.urandom(32)).fingerprint("hunter2") != one
    assert secrets.fingerprint("") == "secret:empty"


def test_the_registry_keeps_to_itself(secrets: Secrets) -> None:
    secrets.fingerprint(PASSWORD)
    assert repr(secrets) == "<Secrets: 1>"
    with pytest.raises(TypeError, match="stay in its process"):
        pickle.dumps(secrets)
    with pytest.raises(ValueError, match="16 bytes"):
        Secrets(b"short")


def redacted_whole() -> dict[str, str]:
    return {
        **{f"seed of {kind}": nkey.create_seed(kind) for kind in NkeyKind},
        "expanded key": nkeys.from_seed(nkey.create_seed(NkeyKind.USER).encode()).private_key.decode(),
        "user jwt": jwts()[2],
        "cut user jwt": jwts()[2][:-30],
        "token of others": "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJ4In0.c2lnbmF0dXJl",
        "pem": pem(),
        "encrypted pem": pem("ENCRYPTED PRIVATE KEY"),
        "openssh": pem("OPENSSH PRIVATE KEY"),
        "bcrypt": BCRYPT,
    }


@pytest.mark.parametrize("case", redacted_whole())
def test_secrets_are_masked_wherever_they_stand(case: str, secrets: Secrets) -> None:
    secret = redacted_whole()[case]
    mask = secrets.fingerprint(secret)
    for before, after in (("", ""), ("line one\nvalue ", "\nnext"), ('{"x": "', '"}'), ("(", ")")):
        redacted = secrets.redact(before + secret + after)
        assert redacted == before + mask + after
        assert secrets.redact(redacted) == redacted
        assert secrets.leaks(redacted) == ()


def test_what_is_public_stays(secrets: Secrets) -> None:
    operator, account, _ = jwts()
    text = f"{operator}\n{account} {nkey.public_of_seed(nkey.create_seed(NkeyKind.USER))} {operator[:-20]}"
    certificate = pem("CERTIFICATE")
    assert secrets.redact(text) == text
    assert secrets.redact(certificate) == certificate


def test_an_unfinished_private_key_is_masked_to_the_end(secrets: Secrets) -> None:
    assert secrets.redact(f"a {pem()[:200]}").startswith("a secret:")
    assert len(secrets.redact(f"a {pem()[:200]}")) == 17


def test_escaped_private_key(secrets: Secrets) -> None:
    text = json.dumps({"key": pem()})
    assert len(secrets.redact(text)) == len('{"key": "secret:00000000"}')


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("nats://app:hunter22@h:4222", "hunter22"),
        ("nats://app:p@ss/w#rd?@h:4222", "p@ss/w#rd?"),
        ("tls://T0ken@h", "T0ken"),
        ("nats://:pw@h", "pw"),
        ('routes = ["nats-route://u:pw1x@h:6222"]', "pw1x"),
        ("Authorization: Bearer abc123def456", "abc123def456"),
        ("authorization: basic dTpw", "dTpw"),
        ("curl -H 'Authorization: Token xyz'", "xyz"),
        ("got bearer abcdefghijklmnopqrstuvwxyz", "abcdefghijklmnopqrstuvwxyz"),
        ('"password": "a b c"', "a b c"),
        ('{"oidc":{"clientsecret":"s3"}}', "s3"),
        ('client_secret = "x\\"y"', 'x\\"y'),
        ("https://h/x?token=abc&y=1", "abc"),
        ("password: hunter22", "hunter22"),
        ("api_key=zz", "zz"),
        ("SYMPHONY_TOKEN=abcd", "abcd"),
    ],
)
def test_the_secret_part_alone_is_masked(text: str, secret: str, secrets: Secrets) -> None:
    redacted = secrets.redact(text)
    assert redacted == text.replace(secret, secrets.fingerprint(secret))
    assert secrets.redact(redacted) == redacted


@pytest.mark.parametrize(
    "text",
    [
        "nats://app:@h:4222 https://h:8080/path@2 https://h/a@b ssh://root@node1 mail me@x.org",
        "nats://h1:4222,nats://h2:4222",
        "the bearer authentication is missing; a password: missing. Token: expired",
        '"token_ttl": "30s", "password": null, password: $PASS, "secret": false, "password": "***"',
        'token="/run/secrets/token"',
        "two secrets are stored; the salt, the seed",
        "secret:3f9a12c4 nats://u:secret:3f9a12c4@h secret:empty nats://secret:3f9a12c4@h",
        "",
    ],
)
def test_ordinary_text_stays(text: str, secrets: Secrets) -> None:
    assert secrets.redact(text) == text


def test_several_urls_in_a_row(secrets: Secrets) -> None:
    mask = secrets.fingerprint
    assert secrets.redact("nats://a:b1@h1:1,nats://c:d2@h2:2") == (
        f"nats://a:{mask('b1')}@h1:1,nats://c:{mask('d2')}@h2:2"
    )


def test_what_was_registered_is_masked_unless_it_is_a_word(secrets: Secrets) -> None:
    mask = secrets.fingerprint("Tr0ub4dor&3")
    secrets.fingerprint("admin")
    assert secrets.redact("x Tr0ub4dor&3 by admin") == f"x {mask} by admin"


BITS = [
    "nats://u:pw1@h:4222",
    "nats://SECRET:0@h",
    "tls://T0ken@h",
    '"password": "a b"',
    "token=abc",
    "secret:01234567",
    "bearer abcdef12345",
    "Authorization: Basic dTpw",
    "password: ",
    "secret: ab1234",
    '"',
    BCRYPT,
]


@given(st.text() | st.lists(st.sampled_from(BITS)).map(" ".join) | st.lists(st.sampled_from(BITS)).map("\n".join))
@example("://" * 50 + "@")
@example('password="' * 30)
@example("PASSWORD:TOKEN==")
def test_redaction_is_idempotent(text: str) -> None:
    secrets = Secrets(bytes(32))
    once = secrets.redact(text)
    assert secrets.redact(once) == once


def _base64_at(offset: int, text: str) -> str:
    return base64.b64encode(b"x" * offset + text.encode() + b"tail").decode()


SPELLINGS: dict[str, Callable[[str], str]] = {
    "plain": lambda s: s,
    "json": lambda s: json.dumps({"a": s}),
    "json, other letters as they are": lambda s: json.dumps(s, ensure_ascii=False),
    "json in json": lambda s: json.dumps({"line": json.dumps({"a": s})}),
    "json of Go": lambda s: re.sub("[<>&]", lambda c: f"\\u{ord(c[0]):04x}", json.dumps(s, ensure_ascii=False)),
    "python": repr,
    "html": html.escape,
    "xml": lambda s: html.escape(s, quote=False).replace('"', "&quot;"),
    "url": lambda s: quote(s, safe=""),
    "url with slashes": quote,
    "url, lower case": lambda s: re.sub("%..", lambda code: code[0].lower(), quote(s, safe="")),
    "form": quote_plus,
    "hex": lambda s: s.encode().hex(),
    "HEX": lambda s: s.encode().hex().upper(),
    **{f"base64 at {n}": partial(_base64_at, n) for n in range(5)},
    "base64url": lambda s: base64.urlsafe_b64encode(s.encode()).decode(),
}  # fmt: skip


MAKERS = [lambda: PASSWORD, lambda: nkey.create_seed(NkeyKind.USER), lambda: jwts()[2], pem, lambda: "???>>>~~~\x7f"]


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("make", MAKERS)
def test_every_spelling_is_masked_with_what_belongs_to_it(
    spelling: str, make: Callable[[], str], secrets: Secrets
) -> None:
    secret = make()
    secrets.fingerprint(secret)
    spelt = SPELLINGS[spelling](secret)
    masked = secrets.redact(f"route: {spelt} : refused")
    assert re.search("secret:[0-9a-f]{8}", masked)
    assert secrets.leaks(masked) == ()
    assert masked.startswith("route: ")
    assert masked.endswith(" : refused")
    assert len(masked) < 60 or len(masked) < len(spelt) / 2


@pytest.mark.parametrize("times", [1, 2, 3])
@pytest.mark.parametrize("safe", ["", "/", "!'()*&"])
def test_url_encoding_is_seen_through_however_often_it_was_done(times: int, safe: str, secrets: Secrets) -> None:
    """Also of a seed that nobody has seen before, and of letters that need no encoding."""
    known = "p@ss w/rd&Ö7!x"
    seed = nkey.create_seed(NkeyKind.USER)
    secrets.fingerprint(known)
    for secret in (known, seed):
        spelt = quote(secret, safe=safe) if secret is known else "".join(f"%{ord(each):02x}" for each in secret)
        for _ in range(times - 1):
            spelt = quote(spelt, safe=safe)
        masked = secrets.redact(f"GET {spelt} 91 % of 100%")
        assert masked == f"GET {secrets.fingerprint(secret)} 91 % of 100%"


def test_a_seed_in_lower_case_is_masked(secrets: Secrets) -> None:
    seed = nkey.create_seed(NkeyKind.OPERATOR).lower()
    masked = secrets.redact(f"no stream {seed}: gone")
    assert masked == f"no stream {secrets.fingerprint(seed)}: gone"


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("make", MAKERS)
def test_every_spelling_is_noticed(spelling: str, make: Callable[[], str], secrets: Secrets) -> None:
    secret = make()
    mask = secrets.fingerprint(secret)
    document = "line one\n" + SPELLINGS[spelling](secret)
    leaks = secrets.leaks(document)
    assert leaks
    assert {leak.fingerprint for leak in leaks} == {mask}
    assert leaks[0].line >= 2
    assert leaks[0].offset >= 9
    assert secret not in repr(leaks)
    assert secrets.leaks("line one\n") == ()


def test_a_leak_says_what_and_where(secrets: Secrets) -> None:
    seed = nkey.create_seed(NkeyKind.ACCOUNT)
    mask = secrets.fingerprint(seed)
    (leak,) = (leak for leak in secrets.leaks(f"ä\n\nx {seed}".encode()) if leak.form == "plain")
    assert (leak.offset, leak.line, leak.fingerprint) == (6, 3, mask)
    assert leak.kind is SecretKind.SEED
    assert str(leak) == "line 3: a seed, plain"


def test_the_mask_of_the_word_secret_is_no_leak_of_it(secrets: Secrets) -> None:
    mask = secrets.fingerprint("secret")
    assert secrets.leaks(f"clientsecret = {mask}") == ()
    assert secrets.leaks("clientsecret = secret")


@given(st.text(min_size=1), st.text(max_size=20), st.text(max_size=20))
def test_whatever_is_registered_is_found_as_it_is(secret: str, before: str, after: str) -> None:
    secrets = Secrets(bytes(32))
    secrets.fingerprint(secret)
    assert bool(secrets.leaks(before + secret + after)) or is_ordinary(secret) or len(secret) < 8


def test_parts_of_long_secrets_are_noticed(secrets: Secrets) -> None:
    seed = nkey.create_seed(NkeyKind.USER)
    key = pem()
    token = jwts()[2]
    for secret in (seed, key, token):
        secrets.fingerprint(secret)
    assert secrets.leaks(seed[:30])
    assert secrets.leaks(seed[-30:])
    assert secrets.leaks(key.split("\n")[2])
    assert secrets.leaks(token.split(".")[1])
    assert secrets.leaks(token.split(".")[2])
    assert not secrets.leaks(token.split(".", maxsplit=1)[0])


def test_public_things_beside_secrets_are_no_leaks(secrets: Secrets) -> None:
    seed = nkey.create_seed(NkeyKind.ACCOUNT)
    operator, account, user = jwts()
    creds = jwt_make.credentials_file(user, nkey.create_seed(NkeyKind.USER))
    for secret in (seed, user, creds):
        secrets.fingerprint(secret)
    others = jwt_make.credentials_file("secret:12345678", "secret:12345678")
    document = f"{operator} {account} {nkey.public_of_seed(seed)} {others} {base64.b64encode(account.encode())!r}"
    assert secrets.leaks(document) == ()


@pytest.mark.parametrize(
    "secret",
    [
        *("admin", "x", "1234", "12345678", "symphony", "Symphony1", "cirata-symphony", "a1b2c3", "CHANGEME"),
        *("hunter2!", "127.0.0.1", "127.0.0.1:4222", "fd00::1", "node1.example.com", "2.10.27"),
        *("JetStream", "ip-10-0-0-7.eu-west-1.compute.internal", "https://login.example.com/realms/symphony"),
    ],
)
def test_words_are_looked_for_where_a_password_would_stand(secret: str, secrets: Secrets) -> None:
    assert is_ordinary(secret)
    secrets.fingerprint(secret)
    for harmless in (
        f"the {secret} group",
        f'{{"default_role": "{secret}", "{secret}": 1}}',
        f"cluster: {secret}",
        f"password: un{secret}x",
        f"{secret}@example.com",
        f"http://{secret}.example.com",
    ):
        assert secrets.leaks(harmless) == (), harmless
    for leak in (
        f"password: {secret}",
        f'{{"password": "{secret}"}}',
        f'\\"clientsecret\\":\\"{secret}\\"',
        f"PASSWD={secret};",
        f"nats://user:{secret}@host",
        f"nats://{secret}@host",
        f"--password {secret}",
        f"the {secret}, then token = '{secret}'",
    ):
        assert secrets.leaks(leak), leak
        masked = secrets.redact(leak)
        assert "secret:" in masked, leak
        assert secrets.leaks(masked) == (), leak


@pytest.mark.parametrize(
    "secret",
    [
        *("x7$Kq", "x7$Kq2", "p4ssw0rd", "Tr0ub4dor&3", "correct horse battery staple", "correct-horse-battery-staple"),
        *(
            "Tiger12-Lake7",
            "blue42-horse7",
            "k39dk2lq.9dkf3mkw",
            "https://hooks.example.com/services/T0B7/x9Kd",
            "4" * 24,
        ),
    ],
)
def test_other_short_secrets_are_looked_for_everywhere(secret: str, secrets: Secrets) -> None:
    assert not is_ordinary(secret)
    secrets.fingerprint(secret)
    assert secrets.leaks(f"the {secret} group")


def test_that_something_is_a_secret_is_no_leak_of_the_password_true(secrets: Secrets) -> None:
    secrets.fingerprint("true")
    assert secrets.leaks('{"secret":true,"value":"secret:0a0b0c0d"}') == ()
    assert secrets.leaks('{"password":"true"}')


@pytest.mark.parametrize(
    ("text", "safe"),
    [
        ("plain\ttext\nnext", "plain\ttext\nnext"),
        ("a\r\nb\rc", "a\nb\\x0dc"),
        ("\x1b[31mred\x1b[0m \x1b[2J", "red "),
        ("\x1b]0;title\x07x\x1b]8;;http://x\x1b\\y", "xy"),
        ("\x9b31mred\x1bcx", "redx"),
        ("\x1b", "\\x1b"),
        ("\x00\x07\x7f\x85", "\\x00\\x07\\x7f\\x85"),
        ("a\u202eb\u200bc\ufeff", "a\\u202eb\\u200bc\\ufeff"),
        ("\ud800", "\\ud800"),
        ("größe ✓ 日本 👍", "größe ✓ 日本 👍"),
    ],
)
def test_printable(text: str, safe: str) -> None:
    assert printable(text) == safe


@given(st.text(alphabet=st.characters() | st.sampled_from("\x1b[]\x9b;m\x07\r\n\ud800\u202e")))
def test_printable_leaves_nothing_that_controls(text: str) -> None:
    safe = printable(text)
    safe.encode()
    assert all(character in "\t\n" or not (ord(character) < 32 or 0x7F <= ord(character) < 0xA0) for character in safe)
    assert printable(safe) == safe


def test_a_key_of_a_run_has_at_least_16_bytes() -> None:
    assert Secrets(bytes(16)).fingerprint("x") != "secret:empty"
    with pytest.raises(ValueError, match="16 bytes"):
        Secrets(bytes(15))


def test_the_kind_of_a_secret_is_told_by_its_own_fingerprint(secrets: Secrets) -> None:
    password = secrets.fingerprint("Tr0ub4dor&3")
    seed = secrets.fingerprint(nkey.create_seed(NkeyKind.USER))
    assert secrets.kind_of(seed) is SecretKind.SEED
    assert secrets.kind_of(password) is SecretKind.PASSWORD
    assert secrets.kind_of("secret:00000000") is None


def test_lone_surrogates_are_searched_for_and_in(secrets: Secrets) -> None:
    secrets.fingerprint("Tr0ub4\ud800dor&3")
    assert secrets.leaks("a \ud800 alone") == ()
    assert secrets.leaks("a Tr0ub4\ud800dor&3")


def test_a_space_that_was_written_as_a_plus_and_encoded_again_hides_no_secret(secrets: Secrets) -> None:
    secrets.fingerprint("Tr0ub 4dor&3")
    twice = quote(quote_plus("Tr0ub 4dor&3"))
    assert "+" not in twice
    assert twice not in secrets.redact(f"GET /login?q={twice} HTTP/1.1")


def test_text_that_was_no_utf_8_is_masked_and_comes_back(secrets: Secrets) -> None:
    mark = secrets.fingerprint("Tr0ub4dor&3")
    assert secrets.redact("a\udcff Tr0ub4dor&3") == f"a\udcff {mark}"


def test_what_holds_a_part_of_a_secret_is_masked_as_a_whole(secrets: Secrets) -> None:
    """The ends of a secret in base64 depend on what stands beside it; those of a piece are more of the secret."""
    key = "k39dk2lq9dkf3mkwPqw8sLz0vN5bTy7uHd2xJf6g"
    mark = secrets.fingerprint(key)
    encoded = base64.b64encode(f"{key} of somebody".encode()).decode()
    assert secrets.redact(f"a {encoded} b") == f"a {mark} b"
    assert secrets.redact(f"a {key[:-6]} b") == f"a {mark} b"


@pytest.mark.parametrize(
    ("before", "shown"),
    [
        ({"password": 12345678, "port": 4222}, {"password": "MASK", "port": 4222}),
        (
            {"a": [{"token": "x7$Kq\\n"}], "token": True, "salt": None},
            {"a": [{"token": "MASK"}], "token": True, "salt": None},
        ),
        ({"name": "orders", "size": 12345678}, {"name": "orders", "size": 12345678}),
    ],
)
def test_json_stays_json_whatever_is_masked_in_it(before: object, shown: object, secrets: Secrets) -> None:
    secrets.fingerprint("12345678")
    secrets.fingerprint("x7$Kq\\n")
    masked = secrets.redact_json(json.dumps(before))
    assert json.loads(re.sub("secret:[0-9a-f]{8}", "MASK", masked)) == shown


def test_the_mask_of_a_word_is_not_in_a_sentence(secrets: Secrets) -> None:
    """`the token secret:0a0b0c0d` would tell everybody what the password is."""
    for word in ("expired", "invalid", "seed_nodes", "private_network"):
        secrets.fingerprint(word)
    for text in (
        "the token expired",
        "token: expired",
        "key: seed_nodes",
        '{"key": "private_network"}',
        "password invalid",
    ):
        assert secrets.redact(text) == text
    for text in ("password=expired", '{"password": "invalid"}', "--password expired", "nats://u:expired@h"):
        assert "secret:" in secrets.redact(text), text


def test_a_name_that_looks_like_an_assignment_is_shown_and_what_begins_like_it_is_not(secrets: Secrets) -> None:
    secrets.note_names(["token=orders", "password=a", "plain", "pwd=Tr0ub4dor-3", "nats://u:pw@h"])
    for text in ("stream token=orders: ok", "A/token=orders", '"$KV.token=orders.>"', "token=orders."):
        assert secrets.redact(text) == text
        assert secrets.leaks(text) == ()
    for text in ("token=orders2", "password=abc", "password=a-Tr0ub4dor", "password=a.b3x9", "nats://u:pw@h"):
        assert "secret:" in secrets.redact(text), text


def test_a_name_that_holds_a_secret_that_was_read_is_masked(secrets: Secrets) -> None:
    secrets.fingerprint("orders2026")
    secrets.note_names(["token=orders2026"])
    assert "orders2026" not in secrets.redact("stream token=orders2026")


def test_a_password_that_is_the_name_of_a_host_is_masked_where_a_password_stands_alone(secrets: Secrets) -> None:
    host = "prod-eu1-nats-01a"
    assert not is_ordinary(host)
    secrets.fingerprint(host)
    assert host not in secrets.redact(f"{host} is down")
    secrets.note_places([host, "Tr0ub4dor&3"])
    assert secrets.redact(f"{host} is down") == f"{host} is down"
    assert host not in secrets.redact(f"password={host}")
    secrets.fingerprint("Tr0ub4dor&3")
    assert "Tr0ub4dor" not in secrets.redact("Tr0ub4dor&3 is down")


def test_a_value_without_secrets_is_the_same_value(secrets: Secrets) -> None:
    mark = secrets.fingerprint("Tr0ub4dor&3")
    sound = (("a", "b"), frozenset({"c"}))
    assert secrets.clean_value(sound) == (sound, 0)
    assert secrets.clean_value(("x", ("in Tr0ub4dor&3", 1))) == (("x", (f"in {mark}", 1)), 1)
