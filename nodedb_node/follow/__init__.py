"""`import --follow` and `export --follow`: moving from a running Redis to a node, and back, under writes."""
