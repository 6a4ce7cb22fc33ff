"""Readers of what only old releases have stored. csrc/commands/old_entries.h has the rules of their log entries."""
