"""Generates the reference pages, the alert rules and the dashboard in docs/ from the code."""
