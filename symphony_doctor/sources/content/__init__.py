"""The content of stores: message blocks, verified against their checksums and against the other replicas.

- ``verification``: which copies are read, and the second reading that confirms a fault;
- ``block_files``: the blocks of a node, on this machine or another host;
- ``effort``: the rate, the progress, and which checksums are computed;
- ``replica``: one copy, block by block, and what its own files prove;
- ``comparison``: all copies of a stream, side by side;
- ``names``: the keys and objects of messages.
"""
