"""Large messages by RDMA writes, beside a lane. The lane authenticates the peer and carries addresses and keys."""
