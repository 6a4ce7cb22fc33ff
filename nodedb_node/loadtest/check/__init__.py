"""nodedb-bench check: clients that notice lost, doubled and reordered commands.

The workloads (pipelines.py, transfers.py, jobs.py) do no I/O. clients.py connects them to servers.
"""
