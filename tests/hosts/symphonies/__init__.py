"""Clusters on hosts whose Symphony embeds its server in a chosen way.

    with lab_of(Symphony().with_option("max_payload", file=2**20, program=2**23), tmp_path) as lab:
        done = lab["node1"].doctor("run --ssh --json")

`description.py` has all that can differ, and some ready descriptions. `tests/measure/symphonies` draws them.
"""
