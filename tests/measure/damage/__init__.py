"""Random damage in the message blocks of real stores, and how much of it `verify` finds.

This measures `verify` on a real cluster of three nodes. Seven streams get deletes, erasures, purges, rollups, limits,
compression and compaction. One node gets new copies halfway, so its blocks differ from those of the others.

1. `verify` runs 6 times while clients write, then on the idle cluster, and on the stopped stores. Any finding is a
   false alarm.
2. A random block of a stopped store gets one change: a flipped bit, or every fourth time a truncation. Half of the
   changes are at the start of a record. `verify` must name this node and no other. Then the block is put back.
3. A quarter as many changes are verified with only the changed node's store.

A change that is not found is harmless if the block still has the same live messages and tombstones. The server lists
the live sequences, and the doctor's own reader decodes the block.

The `thorough` tests make 8 such changes, and 40 on each older server.

On 2.10.26, unchanged stores can really diverge. In a stream with two messages for each subject, a rebuilt replica can
keep an older message in place of a newer one, with equal numbers of messages. `verify` reports this, and the servers'
indexes confirm it. The changes skip such a stream.
"""
