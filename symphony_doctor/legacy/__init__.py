"""All that serves only earlier releases: their API, their bundles, and the work that they have left unfinished."""
