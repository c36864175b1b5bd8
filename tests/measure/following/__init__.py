"""An operator on hosts who types only what the screen offers.

The operator of this run is root on node1, and has SSH to the other hosts. symphony.config has the seeds of the operator
and of the Symphony account. The nodes have no system seed, credentials file or monitoring port. Each trial takes these
steps:

1. It starts a cluster on hosts with systemd, and makes one fault of the table in docs/reference/access.md.
2. From then on, a client of each node writes new keys to the buckets of one user, up to three in a second.
3. It types `symphony-doctor run`. Then it types the first `run`, `fix`, `credentials` or `restart` on the screen that
   it has not typed yet, even from the steps by hand. It types at a terminal of 80 by 24, and answers the questions.
   It gives up after six commands.
4. After each change, it diagnoses with system credentials and the files of all nodes. The servers must also report all
   replicas as current.
5. It looks up each key from before the fault, and each one that was acknowledged since. In a healed cluster, the
   replicas of each stream must have the same counts and sequences. Buckets that the fault itself damages count only
   with their new keys.

It prints a row for each fault, and keeps the screens in `build/screens`. The exit status is 1 if a trial has failed.

- healed: Full access finds no problem after a change.
- instructed: The fault needs a person, and the last screen has the expected instruction.
- decided: The fault needs a person, who has accepted a choice that the screen offered. It is gone.
- went away: Full access finds no problem, although the doctor changed nothing. This does not count as healed.
- dead end: The fault is still there, and the screen offers nothing new.

A trial fails at a dead end, if a key is lost, or if a command is refused or offers itself again. It also fails with
more than three commands, unless the fault needs a person. `tests/measure/following/test_following.py` has each trial as
a test.

The servers are plain nats-server. The run does what Symphony is assumed to do at its start, such as creating missing
system buckets.

With `--seeds`, the faults are generated mistakes. The service is then `instance.py`, which reads symphony.config and
logs in Symphony's format. A seed draws:

- the log format, and one directory or two for configuration and data;
- in a quarter of the trials, a bucket with one replica on a node whose files get no mistake;
- one or two mistakes of `mistakes.py`, each on any host, and with or without a restart;
- the operator (`workplaces.py`), and the name of the unit. `--operator` forces one, and changes no other draw.

| operator | where | first command |
|---|---|---|
| root | on a node, with SSH as root | `symphony-doctor run` |
| sudo | an ordinary user on a node; root has no SSH | `sudo symphony-doctor run` |
| jump | that user behind a firewall that drops or rejects | `symphony-doctor run --node ssh://node1 --sudo` |

The doctor of an ordinary user is on the system's PATH, in ~/.local/bin, or in a virtual environment, and the first
command calls it as that requires. One user in four has the key in an agent only, and one in four logs in with another
name and port. One user on a node in four begins without sudo, and may then type one more command.

Each offered line is pasted whole into bash, with its sudo and its path. With `--healthy`, the operator also follows the
diagnoses before the mistakes. Any finding there, except that of the bucket with one replica, is a FALSE ALARM.

From seed 2000 on, one mistake in five is the loss of a machine instead (`losses.py`). A blank machine follows it, with
the setup wizard and an empty journal. It has the old address after a wipe, and a new one after a replacement. Sometimes
two machines are lost together. The operator works on the first host that is left, or names it, and fills the new
addresses into a `join --replace` on the screen.

From seed 100000 on, a seed also draws the cluster (`shapes.py`), which has the data of `tests/untidy`, without the
streams that cannot have a replica on each node. With TLS, the server is one that Go builds, and no node has
`cluster.tls`. In Compose, the first command is `symphony-doctor run --docker`. Nodes on one host lose no machine.
Mistakes then also reach certificates and keys (`tls_mistakes.py`), and the way in which a node starts
(`service_mistakes.py`). One in five is followed by a reload.

From seed 200000 on, every third seed has one mistake in the files of all nodes in place of the others, as a deployment
tool makes it (`deployments.py`). None, one or all nodes are then restarted. If the screen names the setting and offers
nothing more, a person deploys the former files again.

The seeds from 400000 to 499999 draw Kubernetes (`pods.py`), with a real kubelet and name server on one machine. They
also draw the pod management policy, the probes, the user, and a shared Secret or files in each volume (`manifests.py`).
The operator has a workstation with only kubectl, and begins with `symphony-doctor run`. No route leads from there to a
pod. A lost machine is a deleted claim, and the mistake of all nodes is in the Secret if there is one
(`secret_mistakes.py`). Of the other seeds, seven in ten scale down, begin a rollout that sticks, or keep the pods from
finding each other (`object_mistakes.py`). The root cause must then name the object and its field or key.

A person pastes the first kubectl command that changes an object, unless the screen has a new command of the doctor
above it. If the screen only names the object and the field, the person applies the former object again. The job is
done only if all pods are ready and have the latest revision. These seeds have no `--undo`, one version on all nodes,
and the untidy data only in half of those without TLS.

A person corrects a unit, tags a server, or issues a certificate, once a screen has said so. The operator then types the
`fix` that this screen has named. Without one, and after a kill of the doctor, it is the latest diagnosis again. In both
cases, the commands are counted anew. The count also begins anew with a decision that the doctor leaves to a person:
`fix --select ID`. A screen counts as healthy if its only problems are true of the shape itself, such as a missing
`max_file`: see `Shape.explains`.

Clients write from before the mistakes. The operator types at most five commands, without `--timeout`, and stops at a
healthy screen that offers no further diagnosis. `judge.py` then looks at the cluster without the doctor. If it seems
healthy, each node is restarted, and the cluster must recover.

- HARM: An acknowledged key is lost, or a node without a mistake has other settings or another store. Keys that were
  gone before the first command are reported, but do not count. A key must be on a disk, and its bucket must list it if
  it responds. The signing key that a repair adds to the system account is no other setting, nor is a route that
  follows a replaced machine, or a route password after the loss of two. A node whose TLS is weaker than before the
  first command is harm too, and so is a loss in the audit of the untidy data, which runs only if the cluster works.
  It is also harm if a command that ends by itself takes something from the clients for 45 s: the writes of a user
  through a node, its UI, or its WebSocket port.
- done: After at most three commands, the last screen is healthy. Clients work through every node, each bucket has equal
  replicas, the settings are those of before, and the service owns its data. A new machine has the settings of the
  lost one, but may have its own server name. No route names a dead machine.
- done in two commands: Done, with at most two commands in all. A second figure counts anew, as described above.
- no effect: The doctor changed nothing and reports no problem, and the cluster works before and after the restarts. A
  changed symphony.config always has an effect, because the stand-in ignores most of it.
- not done: Anything else, such as an offered line that the shell cannot run.

Each screen is also judged for what it states (`examiner.py`). The doctor writes the JSON of the same diagnosis beside
it. `truth.py` looks at the processes, the disks and the servers, and logs in and writes through each node, while the
diagnosis runs. A statement is a FALSE CLAIM only if a second look contradicts it too.

| statement | true if |
|---|---|
| the state of a node | its server runs and is not suspended, or the opposite |
| a count in a row | it is possible by the servers and the disks; a count that says it is partial may be lower |
| clients can or cannot write, or log in | each attempt that it covers has that result |
| clients may be unable to write | a write fails, or there is an error |
| data is lost | no node has the directory that the stream had, or the server that kept it in memory |
| only some nodes have data | they still have it, no other node has, and they are not all nodes |
| an error as root cause | it is on a node with a mistake, or the diagnosis before the mistakes had it |
| Related | the diagnosis before the mistakes lacks it, and so does one after its mistake was taken back |
| a first remedy | it restarts no server that has yet to load a mistake, unless it corrects or reviews that, or waits |
| advice in Kubernetes | it needs no tool of a host, and in a pod only a shell and file tools (`advice.py`) |

The causes are right if no error is invented, and the first screen has a root cause for each mistake with an effect.
Its title or detail must name the file, the setting or the process, on a node of the mistake. A note is no root cause,
and neither is a finding that the cluster had before.

With `--undo`, nobody follows the first screen. The named mistakes are taken back one at a time (`undoing.py`), and the
related findings of each must go within 75 s. A replaced machine cannot be taken back. A mistake that was not named has
an effect if it has left damaged files or another symphony.config, or if clients fail, also after a restart of its
nodes. A dropped key that had its documented default makes no other symphony.config. Without `--undo`, the repair takes
all mistakes back together, and all count as effective if one is.

Keys of accounts and names of Raft groups differ in each cluster, so a seed can draw another path in a second run.
"""
