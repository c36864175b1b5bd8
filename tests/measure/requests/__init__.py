"""A generator of failing client requests, and a judge of what `why` says about them.

    python -m tests.measure.requests --seeds 1-20
    python -m tests.measure.requests --seeds 1-20 --healthy
    python -m tests.measure.requests --seeds 1 --workload pull --field consumer.max_batch

Method
------
1. A seed fixes a workload, in rotation, and whether `why` gets the user's credentials. Any 20 consecutive seeds have
   each workload with and without them. The seed also varies a configuration in which the workload works (`baselines`).
2. The seed then draws an owner, one of its fields (`fields`) and a value of the field's type (`values`). A draw
   changes, adds or omits that one field (`draws`). A hash splits the fields into two halves. `why` is developed on one
   half. The other is held back for one measurement at the end; `--dry` runs it without `why`.
3. A draw is kept if the servers accept it (`deployment`), nats-py then fails twice in a row (`workloads`), and works
   once the field is restored. Restoring also recreates the streams, because a setting can have removed messages.
   A draw is rejected if only the other party fails, such as the producer of a consumer's messages.
4. The kept draw is repeated in new accounts, so that `why` sees nothing of the search in them (`trial`). `why` gets
   the client's error, the names in the client's program and the operator's access. If its screen offers a command
   with `--listen`, it is asked again while the client retries (`asking`).
5. The `judge` compares the answers with the draw.

Limits
------
- A server setting gets a lab of its own that starts with it, and the shared lab stands for the restored state. A seed
  tries at most six. JetStream settings change on all nodes, and limits on clients only on the client's node.
- Account fields change only in the client's account, and stream fields only in the client's stream.
- A fault that needs two changed fields, load, or more than two seconds to appear is never kept.
- The order of draws depends only on the seed, but timing can decide whether one is kept. So the kept draw is stored
  with the screens, and a later run repeats it.
"""
