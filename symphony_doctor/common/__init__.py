"""Small tools that know nothing of clusters: errors, polling, cleanup and memory."""
