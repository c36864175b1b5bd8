"""Signing keys that dictate what their users may do."""


def scoped_key(public: str, role: str, *, publish: list[str], subscribe: list[str]) -> dict:
    allowed = {key: {"allow": subjects} if subjects else {} for key, subjects in (("pub", publish), ("sub", subscribe))}
    template = {**allowed, "subs": -1, "data": -1, "payload": -1}
    return {"kind": "user_scope", "key": public, "role": role, "template": template, "description": ""}
