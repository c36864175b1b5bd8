"""Generated Symphonies: does the doctor leave a healthy one alone, and find a fault in it, however it is built?

A seed draws a program and its installation on three hosts (`draw.py`). Each option of the server (`options.py`) is left
to nats.config, set where that has none, or overridden. The options come from `server.Options`, not from the checks.
A draw keeps to what Symphony documents, and has no value to which an operator would object. What is not documented is
free. The doctor cannot see the draw: it is a part of the program's file.

A trial first uses the cluster without the doctor. Through each node, every account writes to its buckets and finds all
earlier keys, the WebSocket port accepts a browser, and the UI responds. It restarts each node, and tries that again.
If anything fails, the draw is discarded. The doctor then runs as root on node1, with `--ssh` and no credentials file:

| step | commands | passes if |
|---|---|---|
| healthy | `run` | the status is 0, and no finding is above a note |
| plan | `fix --dry-run`, with the options for restarts and keys | it shows no plan, and has the status of `run` |
| stop | `ok-to-stop` of a peer | the answer is yes. "Unknown" is counted apart, if system credentials make it yes |
| bundle | `bundle collect`, `run --bundle` | the status and root causes are those of `run`, and no secret is inside |
| stopped peer | `run` | a root cause names that peer, and there is no other |
| fault | `run`, with one of the five main faults (`faults.py`) | the root cause is that fault, on its node |
| repair | `fix` of a bucket with one replica | three servers have all its messages, and the clients work |

The fault is taken back before the repair. A false alarm counts in the first step, and not again as another root cause
in later ones. No screen may show a secret or a traceback.

If symphony.config has no seed as such, but only in an encoding or in another file, `fix` may refuse. That is counted
apart if the bucket is unchanged, the status is not 0, and the screen says that access is missing.

Each part of a draw has its own random generator, so a new option changes no other. Keys differ in each cluster.

| seeds | use |
|---|---|
| 1 to 999 | development |
| from 1001 | measurements. A range serves for one first try |
"""
