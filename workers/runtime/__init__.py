"""The parts of a running worker, which workers/worker.py puts together."""
