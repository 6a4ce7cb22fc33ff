"""Executes queries, in one process or in all."""
