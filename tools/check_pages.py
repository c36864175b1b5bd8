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

Run this as root on a node. It reads the node's files, its log and its NATS server, and shows one screen.

- **The first day:** [install](install.md) the doctor, and give it [access](access.md), also in
  [containers](containers.md). Set up [backups](backups.md) and [monitoring](monitoring.md).
- **Something is wrong:** [find the cause](troubleshooting.md) and [repair it](repairs.md). You can also examine
  [one error](why.md), [a past outage](timeline.md), [client connections](client-paths.md) or
  [stored messages](verify.md), or send [a bundle](bundles.md) to support.
- **Routine work:** [restart, upgrade or remove a node](maintenance.md), [renew certificates](certificates.md), or
  [grow from one instance to three](from-one-to-three.md).
- **Disaster:** read [how clusters lose data](keeping-data.md), then [restore](restore.md).
- **Reference:** look up [a check](rules/index.md), [options](options.md), [the inventory](inventory.md),
  [limits](limits.md) or [measurements](measurements.md).
- **Development:** write [a check](writing-a-check.md) or [a repair](writing-a-repair.md).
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
