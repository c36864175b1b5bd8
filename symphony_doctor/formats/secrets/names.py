"""The names that secrets have: in logs, command lines, headers and error texts, in the languages of operators."""

from __future__ import annotations

from enum import IntEnum
from functools import lru_cache
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern


class NameKind(IntEnum):
    """How strongly a name suggests that its value is a secret."""

    HARMLESS = 0
    OPAQUE = 1
    """Such as `key` or `session`: the value is a secret if it looks random."""
    SECRET = 2
    """Such as `token`: the value is a secret, unless it is a word about its state."""
    PASSWORD = 3
    """Such as `password`: also where only `is` or a quoted text follows."""
    HEADER = 4
    """`Authorization`: a scheme, then credentials."""
    COOKIE = 5
    """`Cookie` and `Set-Cookie`: names with values."""


def word_set(text: str) -> frozenset[str]:
    """Return the words of a text."""
    return frozenset(text.split())


_PASSWORDS: Final = word_set(
    "password passwd requirepass masterauth"
    " passphrase passcode passwort passkey pswd pwd psswrd kennwort losungswort motdepasse wachtwoord"
    " losenord lösenord passord adgangskode kodeord contrasena contraseña contrasenya senha parola parool pasahitza"
    " salasana haslo hasło heslo jelszo jelszó lozinka zaporka geslo sifre şifre slaptazod slaptažod fjalekalim"
    " fjalëkalim пароль пароля паролем парола лозинка κωδικός κωδικος συνθηματικό パスワード 暗証番号 密码 密碼 口令"
    " 비밀번호 암호 סיסמה पासवर्ड รหัสผ่าน"
)
_SECRETS: Final = word_set(
    "secret token salt seed pepper credential apikey authkey accesskey secretkey privatekey masterkey encryptionkey"
    " signingkey sharedkey unsealkey recoverykey storagekey"
    " zugangsdaten zugangscode geheim segredo segreto hemlig hemmelig salainen tajne jeton секрет 秘密 密钥"
    " 密鑰 비밀 סוד"
)
_STEMS: Final = tuple(sorted(_PASSWORDS | _SECRETS, key=len, reverse=True))
"""A name that contains one of these is that of a secret."""

_PASSWORD_WORDS: Final = word_set("pass passe pw psw passw pin pincode puk mdp clave sandi khẩu khau السر المرور")
_SECRET_WORDS: Final = word_set("psk otp totp hotp creds cred ek mnemonic")
_OPAQUE_WORDS: Final = word_set(
    "key keys auth sig signature hmac session sessionid sessid phpsessid jsessionid sid csrf xsrf code webhook license"
    " licence schluessel schlüssel cle clé llave chave chiave sleutel nyckel nøgle klucz klic klíč avain ключ κλειδί"
    " jwt bearer sas"
)
_HEADERS: Final = frozenset({"authorization", "proxyauthorization", "wwwauthenticate", "proxyauthenticate"})
_COOKIES: Final = frozenset({"cookie", "setcookie", "cookies"})

_OTHER_WORDS: Final = lazy_pattern(
    r"secretar(?:y|ies|iat)|basalts?|salt(?:stack|ed|ing|y)|seed(?:ed|er|ers|ing|ling)|tokeni[sz]\w*|peppermint"
    r"|chpasswd|passwordless|secretless|tokenless"
)
"""Words that contain the name of a secret and mean something else."""
_DESCRIPTIONS: Final = word_set(
    "file files filename path paths dir directory folder url uri endpoint host hosts hostname address addr server"
    " node nodes ttl expiry expires expired expiration expire lifetime duration interval timeout age type kind name"
    " names enabled enable disabled required needed algorithm alg header headers issuer claim claims policy policies"
    " public length len size count limit max min total number num status state valid invalid version changed updated"
    " created modified rotated at reset prompt field column attempts retries strength rule rules rotation manager"
    " provider store service env variable var ref reference source format encoding prefix index position bucket"
    " buckets set mismatch error errors failed failure review reviews request requests exchange method network"
    " fingerprint digest hint usage used remaining budget rate cookie group groups role user users username owner"
    " backend engine mount volume class location cache validation verification check protection authentication"
    " management audience scope scopes realm"
)
"""Last words of names that only describe a secret: its location, lifetime or count."""
_QUALIFIERS: Final = word_set(
    "no without missing unexpected public max min num total number has is use uses using require requires required"
    " allow allows expired bad wrong skip show hide ask prompt forgot invalid count next continuation page pagination"
    " cancellation parse syntax"
)
"""First words of such names."""
_SECRET_KEYS: Final = word_set(
    "api access secret private master encryption encrypt crypt signing sign shared preshared unseal recovery auth"
    " subscription admin root deploy cipher aes hmac sas prev previous wireguard join ssl integration ingest"
)
"""Words before `key` that make the value a secret whatever it looks like."""

_PARTS: Final = lazy_pattern(r"[A-Z]+(?![a-z])|[A-Z]?[^\W\d_A-Z]+")
_BYPASS: Final = lazy_pattern(r"(?:com|by|tres|sur|over|under|im)pass$")
_MAX_NAME_LENGTH: Final = 64
"""Number of characters examined at the end of a name."""


def name_kind(name: str) -> NameKind:
    """Classify a name such as `DB_PASS`, `x-api-key` or `clientSecret`."""
    return _classify(name[-_MAX_NAME_LENGTH:])


@lru_cache(maxsize=16384)
def _classify(name: str) -> NameKind:
    """Return how strongly the name of a setting or a header suggests that its value is a secret.

    A name that only describes a secret, such as `password_file`, is harmless. Any other name is searched in two
    ways, and the stronger hint counts: word by word, and for stems within its joined words.
    """
    words = [word.lower() for word in _PARTS.findall(name)]
    if not words:
        return NameKind.HARMLESS
    joined = "".join(words)
    if joined in _HEADERS:  # HTTP headers with credentials, such as Authorization
        return NameKind.HEADER
    if joined in _COOKIES:
        return NameKind.COOKIE
    if _only_describes_secret(words):
        return NameKind.HARMLESS
    return max(_kind_by_words(words), _kind_by_stems(joined))


def _only_describes_secret(words: list[str]) -> bool:
    """Tell whether a name is about a secret without being one, as `password_file`, `max_tokens` and `token_id` are."""
    return len(words) > 1 and (words[-1] in _DESCRIPTIONS or words[0] in _QUALIFIERS or _is_id(words))


def _is_id(parts: list[str]) -> bool:
    # a token's id is not secret, but AppRole's secret_id and a session's id are
    return parts[-1] in {"id", "ids"} and parts[-2] not in {"secret", "session"}


def _kind_by_words(parts: list[str]) -> NameKind:
    """Classify a name by the short words, such as `pin`, that suggest a secret only if they stand alone."""
    if not _PASSWORD_WORDS.isdisjoint(parts):
        return NameKind.PASSWORD
    if not _SECRET_WORDS.isdisjoint(parts):
        return NameKind.SECRET
    last = parts[-1]
    if last in {"key", "keys"} and not _SECRET_KEYS.isdisjoint(parts[:-1]):
        return NameKind.SECRET
    return NameKind.OPAQUE if last in _OPAQUE_WORDS else NameKind.HARMLESS


def _kind_by_stems(joined: str) -> NameKind:
    """Classify a name by the long words, such as `password`, that suggest a secret anywhere in it."""
    plain = _OTHER_WORDS.sub("", joined)
    stem = next((stem for stem in _STEMS if stem in plain), None)
    if stem is not None:
        return NameKind.PASSWORD if stem in _PASSWORDS else NameKind.SECRET
    # as in `dbpass`
    is_password = plain.endswith(("pass", "pw")) and not _BYPASS.search(plain)
    return NameKind.PASSWORD if is_password else NameKind.HARMLESS
