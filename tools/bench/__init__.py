"""Benchmarks of real nodes, most of them against another server in the same run.

Each benchmark reports its results together with the machine's load. A "cell" is one command at one pipeline depth.
"""
