"""Runs the statements that change definitions."""
