"""The timeline of a cluster: the logs of its nodes become episodes and outages."""
