"""Every command that changes a cluster, with: a held lock, no terminal, "no", and a node lost during the prompt."""

import asyncio
import os
import pty
import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from symphony_doctor.changes.session.lock import locked
from symphony_doctor.lab import buckets
from tests.support.program import PROGRAM, doctor

pytestmark = [pytest.mark.cluster, pytest.mark.safety]

SITUATIONS = ("journal locked", "node locked", "no terminal", "no", "node lost")
STATUSES = {
    "fix": (2, 2, 1, 1, 1),
    "fix --restart": (2, 2, 1, 1, 1),
    "restart": (2, 2, 1, 1, 1),
    "remove-node": (2, 2, 2, 1, 1),
    "join": (2, 2, 2, 1, 1),
    "credentials": (2, 2, 1, 1, 1),
    "backup restore": (2, 2, 1, 1, 1),
    # a backup locks no node, and the plans of the last two need no server
    "backup save": (2, None, 2, 130, 1),
    "backup restore-node": (2, 2, 1, 1, None),
    "fix undo": (2, 2, 1, 130, None),
}
REASONS = ("another symphony-doctor is running",) * 2 + ("use --yes", "[y/N]", "node3 is no longer up")


async def request(lab, subject, body=None):
    async with lab.client("symphony") as client:
        return await buckets.request(client, subject, body, within=90)


def prepare(lab):
    """Give every command something to do, and return their command lines. Each has its own journal."""
    root = lab.root
    places = [str(node.directory) for node in lab.nodes]
    (root / "passphrase").write_text("a passphrase of a test")
    nodes = [f"--node={each}" for each in places]
    secret = f"--passphrase-file={root}/passphrase"
    login = [f"--creds={lab.system_credentials}", "--timeout=30s"]
    access = [*nodes, *login]
    service = f"--service=echo {{action}} {{node}} >> {root}/services; false"

    asyncio.run(request(lab, "STREAM.CREATE.LOST", {"name": "LOST", "num_replicas": 3}))
    saved = doctor("backup", "save", root / "saved", *access, secret, f"--journal={root}/backup save")
    assert saved.status == 0, saved
    asyncio.run(request(lab, "STREAM.DELETE.LOST"))
    config = root / "node2" / "symphony.config"
    config.write_text(config.read_text().replace("symphony-admins", "other-admins"))
    os.utime(config, (0, 0))  # a newer value would be the operator's decision
    repaired = doctor("fix", "--yes", "--select=CF008", *access, f"--journal={root}/fix undo")
    assert "restart pending" in repaired.out, repaired
    # `credentials` restarts only a node without edits
    for node in lab.nodes[1:]:
        with (node.directory / "nats.config").open("a") as file:
            file.write("\nmax_payload: 2MB\n")
    asyncio.run(request(lab, "STREAM.CREATE.FEW", {"name": "FEW", "num_replicas": 1}))

    options = {
        "fix": ["--select=JS001", "--fail-on=warning", *access],
        "fix --restart": ["--select=CF011", "--fail-on=warning", *access, service],
        "restart": ["node2", "--allow-pause", *access, service],
        "remove-node": ["node4", *access, service],
        "join": [*places, f"{root}/node5", *login, service],
        "credentials": [*nodes, "--timeout=30s", f"--output={root}/made.creds", service],
        "backup restore": [f"{root}/saved", "--stream=LOST", *access],
        "backup save": [f"{root}/saved", "--keep=1", *access],
        "backup restore-node": [f"{root}/saved", "node2", f"{root}/node2", "--yes-destructive=node2", secret],
        "fix undo": access,
    }
    return {name: [*name.split(), *own, f"--journal={root}/{name}"] for name, own in options.items()}


def state(lab):
    """Return what any of the commands would change. Each writes to its journal before it changes a stream."""
    patterns = ("node*/*.config", "node*/accounts/*", "*/journal.jsonl", "*/joins/*.json", "saved/*/*.json", "services")
    return {path: path.read_bytes() for each in patterns for path in lab.root.glob(each)}


@contextmanager
def at_its_prompt(command):
    """Start a command on a terminal, and yield a function that answers, and returns the status and the output."""
    ours, theirs = pty.openpty()
    with subprocess.Popen(
        [PROGRAM, *command], stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        shown = b""

        def answer(line):
            os.write(ours, line)
            output = shown + process.communicate(timeout=300)[0]
            return process.returncode, output.decode()

        try:
            while b"[y/N]" not in shown and (more := os.read(process.stdout.fileno(), 65536)):
                shown += more
            yield answer
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)


def test_no_command_changes_anything_without_the_lock_a_yes_and_the_cluster_of_its_plan(start):
    lab = start(nodes=4, user_accounts=0)
    commands = prepare(lab)
    wrong = []

    def judge(name, situation, run):
        at = SITUATIONS.index(situation)
        before = state(lab)
        if STATUSES[name][at] is None:
            return
        status, output = run()
        changed = sorted({path.name for path, _ in before.items() ^ state(lab).items()})
        if changed or status != STATUSES[name][at] or REASONS[at] not in output:
            wrong.append(f"=== {name}, {situation}: status {status}, changed {changed}\n{output}")

    def unattended(*command):
        done = doctor(*command)
        return done.status, done.out + done.err

    for name, command in commands.items():
        (lab.root / name).mkdir(exist_ok=True)
        for situation, folder in (("journal locked", name), ("node locked", "node2")):
            with locked([lab.root / folder]):
                judge(name, situation, partial(unattended, *command, "--yes"))
        judge(name, "no terminal", partial(unattended, *command))
        with at_its_prompt(command) as answer:
            judge(name, "no", partial(answer, b"n\n"))
    with ExitStack() as stack:
        waiting = {name: stack.enter_context(at_its_prompt(commands[name])) for name in commands if STATUSES[name][-1]}
        asyncio.run(lab.stop_node("node3"))
        for name, answer in waiting.items():
            judge(name, "node lost", partial(answer, b"y\n"))
    assert not wrong, "\n".join(wrong)
