"""Random faults on real clusters, and how many of them the doctor reports correctly.

It needs root, iproute2 and strace. Each seed builds a cluster of 3 or 5 servers, each in its own network namespace. A
client writes records of 1 KB to two buckets with a replica on every node. After one to three faults and 0, 2, 6 or 12
seconds, the doctor runs with all node directories and system credentials. The seed decides everything except the timing
of the servers.

The faults, each with its method and the expected checks:

- killed: kill -9 (QU001, QU002, QU004)
- stopped: SIGSTOP (the same)
- cut-off: the network drops all that a node sends and is sent (the same)
- deaf, mute: all that is sent to a node is lost, or all that it sends: loss in one direction (the same)
- split: a node is cut off from all other nodes, not from the doctor (RT006)
- apart: two nodes are cut off from each other (RT006)
- one-way: what one node sends to another one is lost (RT006)
- full-disk: the store is on a small tmpfs that is filled to its last byte (JS009, CF002)
- slow-disk: each `pwrite` and each `fsync` of the server takes 0.3 s (strace injects the delay) (SV007, JS003, SV004,
  SV006)
- clock: the server's time of day is 30 s or 10 min off, either way (its vDSO is patched: libfaketime does nothing to
  Go) (SV002)
- twice: a copy of the node is started beside it, as from the image of a machine: same name, other ports (RT004)
- backup: the directory is put back to an older copy; an account and a setting are newer (CF008, AC001)
- jwt-deleted, jwt-truncated: an account's JWT of one node (AC001, AC003)
- stream-deleted, meta-truncated: a stream's directory, its meta.inf, under a server that runs (JS002, JS010)
- config-deleted, config-truncated: nats.config, under a server that runs (CF001)
- symphony-config-deleted, -truncated: symphony.config (CF001)

A seed never combines faults with the same symptoms, such as two faults of one whole server, or two wrong clocks.

A *root* finding is one above info that no other finding explains.

- right root: Its code belongs to an injected fault, and it names only nodes with that fault. RT006 names the two ends
  of a broken route. CF008 may name both nodes if the other files are unreadable.
- found fault: A finding with one of its codes names its nodes, as a root or as a related finding.
- hidden fault: A wrong clock on a node that does not respond. Every other fault that is not found is missed.
- right seed: All roots are right, no fault is missed, and no check crashed.
"""
