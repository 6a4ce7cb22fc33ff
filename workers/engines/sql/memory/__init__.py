"""The copies of tables that a process holds for queries."""
