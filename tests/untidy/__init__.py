"""One untidy data set, clients that use it all the time, and an audit of every replica.

    async with site.running(tmp_path / "lab", nodes=3) as one:   # nodes=1: a standalone instance
        async with clients.busy(one):                            # writers and consumers
            done = await commands.run(commands.fix(one))         # or commands.join(one), or any other change
        assert done.status == 0, done.output
        assert await audit.after_change(one) == []               # audit, restart of every node, audit

``site.running`` also takes ``server=``, ``encrypted=True``, and ``single=`` for data that has its replicas already.
``data.STREAMS`` lists the streams, and ``data.UNFIT`` those that cannot get three replicas. The audit uses the lab and
the servers' API, and none of the doctor's judgement.

Clients never publish a message twice. If a request gets no confirmation, the audit accepts both outcomes. It also
accepts these differences:

- Retention or a limit removes a message.
- The audit's own restart loses a stream or a consumer whose only copy is in memory.
- A replica of a queue keeps up to three acknowledged messages, because a server drops deletions while it shuts down.
- After ``restart``, or growth to five nodes on 2.10, a replica of the interest stream keeps acknowledged messages.
  On 2.10, so does a replica of any queue whose node was down for a repair.
- ``join --yes-destructive`` loses the positions of consumers in memory, and streams in memory before NATS 2.15. Its
  undo loses the positions of consumers of streams in memory, and up to five sourced messages.
"""
