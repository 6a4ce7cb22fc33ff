"""The PostgreSQL protocol: its clients ask SQL of the node's tables."""
