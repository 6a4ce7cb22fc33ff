"""What all engines share to run a sidecar: a helper process next to each worker. This package imports no engine."""
