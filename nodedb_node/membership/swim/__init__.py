"""SWIM with Lifeguard: which nodes are alive. Pure; nodedb_node/control/liveness.py runs it."""
