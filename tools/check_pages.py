"""One page a check for the documentation site, from the checks themselves."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.api import Check
from tools.generated import ROOT
from tools.make_docs import check_section, proofs_page
from tools.proofs import proofs_of

_INDEX = """\
# symphony-doctor

Finds the root cause when a Symphony cluster misbehaves, and prints the commands that repair it.

```sh
symphony-doctor run
```

Run this on a node. It reads the node's files, its log and its NATS server, and shows one screen. With `--node` for each
node, and `--creds` for the system account, it sees the whole cluster.

| Question | Page |
|---|---|
| What can I give it? | [Options and exit status](options.md) |
| The cluster does not form, or data is missing | [Troubleshooting](troubleshooting.md) |
| How do I repair what it found? | [Repairs](repairs.md) |
| How do I restart, upgrade or remove a node? | [Maintenance](maintenance.md) |
| What must I never do? | [How clusters lose data](keeping-data.md) |
| How do I send evidence to support? | [Support bundles](bundles.md) |
| How do I run it every minute? | [Monitoring](monitoring.md) |
| What can the doctor not do? | [Limits](limits.md) |
| What does JS001 mean? | [All checks](rules/index.md) |
"""


def check_pages(checks: Sequence[Check]) -> dict[str, str]:
    """Return the pages by their path on the site: an index, the proofs, and ``rules/js001.md`` and its like."""
    pages = {f"rules/{check.code.lower()}.md": check_page(check) for check in checks}
    lines = ["# All checks", "", "| Code | Name | Severity |", "|---|---|---|"]
    lines += [f"| [{check.code}]({check.code.lower()}.md) | {check.name} | {check.severity.word} |" for check in checks]
    proofs = proofs_page(checks, proofs_of(ROOT / "tests"))
    return {"index.md": _INDEX, "proofs.md": proofs, "rules/index.md": "\n".join(lines) + "\n", **pages}


def check_page(check: Check) -> str:
    """Return the page of one check: what `checks explain` says, and where it comes from."""
    body = "\n".join((f"**{check.severity.word}**", "", *check_section(check)))
    tests = f"- [Tests](../proofs.md#{check.code.lower()})"
    return f"# {check.code} {check.name}\n\n{body}\n{tests}\n- Origin: {check.origin}\n"
