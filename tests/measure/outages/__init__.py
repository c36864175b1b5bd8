"""Random stops, kills, partitions and reloads on real servers, against what `timeline` reports of them.

Each seed starts three real servers in network namespaces, of 2.15.1, 2.12.8 and 2.10.26 in turn. They have five streams
with three replicas. A client on each node writes to each stream twice a second. Two incidents follow. Each has one or
two faults on different nodes: a stop, a kill, or a partition that drops all packets. Half of them also have a reload.
The faults last for 6 s to about a minute.

An outage is a time of more than 5 s in which a stream acknowledged no write through any node. Outages less than 5 s
apart count as one. The doctor gets copies of the three log files and nothing else: no journal, and no running server.

- missed: no reported outage overlaps the real one
- inexact: its begin or its end is wrong by more than 5 s
- invented: a reported outage overlaps no pause of more than 2 s
- wrong first cause: the episode does not begin with the kind and the node of the incident's first fault

The rules were developed on seeds 0 to 49 and 100 to 111. Three of these are in `fixtures/outages`, and the unit tests
score them.
"""
