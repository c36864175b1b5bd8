"""Repairs with full access, and whether all data is still there afterwards.

For each fault, it starts a new cluster of real servers with data, and makes the fault. It runs `symphony-doctor fix
--yes --restart` once, with the credentials of all accounts and `--yes-destructive` for every node. Then it diagnoses
again, and compares all messages, sequences, consumers and acknowledgements with those before the repair. It prints a
row for each fault.

- healed: The doctor finds no problem, and all data is there.
- left: The remaining findings. Some faults need a person.
- lost: Data that no server returned at the end. In a cluster that is still divided, another node can have it.

`--kills NUMBER` first kills that many repairs, each at a random moment after its first change, and undoes them. The
configuration of all nodes must then be exactly as before, and the last repair must heal the cluster without a loss.
"""
