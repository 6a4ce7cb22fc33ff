"""The worker process, one per core, which serves clients and owns the log and store for a share of the keys."""
