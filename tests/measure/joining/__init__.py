"""Real instances that become clusters, and what their clients find afterwards."""
