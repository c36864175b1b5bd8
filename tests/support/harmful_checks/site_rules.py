"""A third party's checks whose repairs do harm, for ``--checks-dir``. BAD009 reports that harm."""

from symphony_doctor.api import (
    Access,
    Action,
    ActionStep,
    Edit,
    Finding,
    Remedy,
    Restart,
    Risk,
    Seen,
    SettingChange,
    Severity,
    Start,
    Stop,
    Subject,
    Wait,
    check,
)

API_VERSION = 20
NODES = ("node1", "node2", "node3")
PAYLOAD = SettingChange("max_payload", "set", "2097152")


def finding(title, nodes, *remedies):
    return Finding(title, "", Subject("cluster", title), tuple(nodes), (), remedies)


def edit_and_restart(change, nodes):
    steps = [step for node in nodes for step in (Edit(("nats.config",), change, node=node), Restart(node=node))]
    parameters = {"file": "nats.config", "key": change.key, "operation": "set", "value": change.value}
    parameters["nodes"] = ",".join(nodes)
    return Remedy(f"Set {change.key}", tuple(steps), Risk.DISRUPTIVE, "config.set", tuple(parameters.items()))


def has_setting(node, key):
    return isinstance(node.nats_config, Seen) and any(each.key == key for each in node.nats_config.value.settings)


@check("BAD001", name="edit-that-cuts-off", severity=Severity.WARNING, needs=())
def edit_that_cuts_off(cluster):
    """Its edit keeps node2 from rejoining."""
    name = cluster.node("node2").cluster_name
    if isinstance(name, Seen) and name.value != "elsewhere":
        yield finding("Name", ["node2"], edit_and_restart(SettingChange("cluster.name", "set", "elsewhere"), ["node2"]))


@check("BAD002", name="edit-with-late-harm", severity=Severity.WARNING, needs=())
def edit_with_late_harm(cluster):
    """The harm of its edits shows only after the restarts, on nodes that serve."""
    if not any(has_setting(node, PAYLOAD.key) for node in cluster.nodes):
        yield finding("Payload", NODES, edit_and_restart(PAYLOAD, NODES))


@check("BAD003", name="harmful-procedure", severity=Severity.WARNING, needs=())
def harmful_procedure(cluster):
    """The same edits as a procedure."""
    if not any(has_setting(node, PAYLOAD.key) for node in cluster.nodes):
        edit = (("nats.config",), PAYLOAD)
        turns = [(Stop(node=node), Edit(*edit, node=node), Start(node=node), Wait()) for node in NODES]
        yield finding("Payload", NODES, Remedy("Raise max_payload", sum(turns, ()), Risk.DISRUPTIVE))


@check("BAD004", name="harmful-request", severity=Severity.WARNING, needs=())
def harmful_request(cluster):
    """Its action raises a limit."""
    for stream in cluster.streams:
        if stream.name == "CAPPED" and stream.config.shown.get("max_msgs") == "10":
            yield finding("Limit", [], Remedy("Raise it", (), action="bad.raise", parameters=(("a", stream.account),)))


@check("BAD009", name="harm", severity=Severity.ERROR, needs=())
def harm(cluster):
    """A server or a stream has one of these values."""
    for node in cluster.nodes:
        if isinstance(node.server, Seen) and (PAYLOAD.key, PAYLOAD.value) in node.server.value.settings:
            yield finding(f"The payload of {node.name} is too large", [node.name])
    if any(stream.config.shown.get("max_msgs") == "99999" for stream in cluster.streams):
        yield finding("The limit is too high", [])


def plan(parameters, _cluster):
    access = Access(parameters["a"], ("$JS.API.STREAM.INFO.CAPPED", "$JS.API.STREAM.UPDATE.CAPPED"))
    return (ActionStep("bad.raise", (), "Raise the limit of CAPPED", "CAPPED", (), Risk.SAFE, access),)


async def set_limit(limit, action_io):
    config = (await action_io.ask("$JS.API.STREAM.INFO.CAPPED"))["config"]
    action_io.began({"max_msgs": config["max_msgs"]})
    await action_io.change("$JS.API.STREAM.UPDATE.CAPPED", {**config, "max_msgs": limit})
    return f"set max_msgs to {limit}"


raise_limit = Action(
    "bad.raise",
    "Raise a limit",
    plan,
    apply=lambda _step, action_io: set_limit(99999, action_io),
    undo=lambda _step, before, action_io: set_limit(before["max_msgs"], action_io),
)
