"""One untidy data set, clients that use it all the time, and an audit of every replica.

    async with site.running(tmp_path / "lab", nodes=3) as one:   # nodes=1: a standalone instance
        async with clients.busy(one):                            # writers and consumers
            done = await commands.run(commands.fix(one))         # or commands.join(one), or any other change
        assert done.status == 0, done.output
        assert await audit.after_change(one) == []               # audit, restart of every node, audit

``site.running`` also takes ``server=`` and ``encrypted=True``. ``data.STREAMS`` lists the streams, and ``data.UNFIT``
those that cannot get three replicas. The audit uses the lab and the servers' API, and none of the doctor's judgement.
"""
