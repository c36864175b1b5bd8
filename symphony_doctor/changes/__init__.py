"""Everything that changes a cluster: the session of a change, repairs, joins and backups, and their tools."""
