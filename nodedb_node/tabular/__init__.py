"""Files of rows (CSV, JSON Lines, Parquet) that `nodedb-node import` reads and `nodedb-node export` writes."""
