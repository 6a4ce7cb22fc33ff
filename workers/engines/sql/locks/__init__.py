"""Locks on rows, tables and advisory keys, which sessions on all nodes wait for."""
