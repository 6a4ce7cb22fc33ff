"""`nodedb-node import --follow`: copies a running Redis as its replica would, and applies its writes to a node."""
