"""The commands that Python answers, one module per command family."""
