"""nodedb-bench: a load test for any server that speaks the Redis protocol, and the report of it.

Other programs call `run` in run.py, which takes a Plan and returns a Result.
"""
