"""Builds the replies of INFO and CONFIG GET from a worker's metrics, with Redis's field names. Pure."""

import platform
from collections.abc import Mapping
from typing import NamedTuple

from nodedb_node.config import VALUE_BYTES_MAX
from nodedb_node.host.boot import BootParams
from nodedb_node.routing.view import Role

REDIS_VERSION = "7.4.0"  # client libraries require this version for client-side caching
# The Redis modules whose commands are built in, with the names and versions that clients check (20800 is 2.8.0).
MODULES = {"ReJSON": 20800, "search": 20810, "timeseries": 11200, "graph": 41800, "bf": 20800}
NOT_SUMMED = ("connections_max", "channels", "patterns", "shard_channels")


class WorkerStats(NamedTuple):
    """One worker's statistics for INFO. The fields from `clients` on can be summed across workers."""

    pid: int
    uptime_s: int
    version: str
    maxmemory_policy: str
    clients: int
    connections_max: int
    blocked: int
    memory_bytes: int
    resident_bytes: int
    changed_rows: int
    commands: int
    connections_accepted: int
    connections_refused: int
    bytes_in: int
    bytes_out: int
    expired: int
    errors: int
    hits: int
    misses: int
    copied_bytes: int
    page_requests: int
    cpu_system_us: int
    cpu_user_us: int
    tracking_clients: int
    tracked_keys: int
    tracked_items: int
    tracked_prefixes: int
    data_bytes: int
    maxmemory: int
    evicted: int
    subscribed: int
    watching: int
    expired_fields: int
    query_limit_closed: int
    output_limit_closed: int
    denied_logins: int
    denied_commands: int
    denied_keys: int
    denied_channels: int
    memory_peak_bytes: int = 0
    commands_per_second: int = 0
    bytes_in_per_second: int = 0
    bytes_out_per_second: int = 0
    waiting: int = 0
    channels: int = 0  # this and the next two are not summed, since every worker knows all subscriptions
    patterns: int = 0
    shard_channels: int = 0


class MachineInfo(NamedTuple):
    """Facts about the machine for INFO."""

    memory_bytes: int
    now_s: int  # also the time of the last save, since every write is durable


def sum_stats(figures: list[WorkerStats]) -> WorkerStats:
    """Sums several workers' statistics. The process and version fields come from the first."""
    first = figures[0]
    total = WorkerStats(*first[:4], *(sum(column) for column in list(zip(*figures, strict=True))[4:]))
    return total._replace(**{name: max(getattr(one, name) for one in figures) for name in NOT_SUMMED})


def human_size(size: int) -> str:
    """Formats a size as Redis does, such as 1.50M."""
    power = min(4, max(0, size.bit_length() - 1) // 10)
    return f"{size / 1024**power:.2f}{' KMGT'[power]}" if power else f"{size}B"


def config_get_values(boot: BootParams) -> dict[str, str]:
    """The settings that clients and tools ask for at connect; live_settings.py has those that CONFIG SET changes."""
    clients = boot.config.clients
    return {
        "appendonly": "yes",
        "appendfsync": "always",
        "save": "",
        "databases": "16",
        "maxclients": str(clients.connections_max),
        "proto-max-bulk-len": str(VALUE_BYTES_MAX),
        "tcp-keepalive": str(clients.keepalive_s),
        "port": str(boot.ports.clients),
        "bind": boot.ports.clients_host,
        "dir": boot.data_dir,
        "cluster-enabled": "yes",
        "io-threads": "1",
        "protected-mode": "yes" if clients.protected_mode else "no",
        "aclfile": "",
        "acllog-max-len": "128",
    }


def _replication_section(role: Role) -> dict[str, object]:
    if role[0] == "master":
        return {"role": "master", "connected_slaves": len(role[2]) if isinstance(role[2], list) else 0}
    _, host, port, link, _ = role
    status = "up" if link == "connected" else "down"
    return {"role": "slave", "master_host": host, "master_port": port, "master_link_status": status}


def _clients_section(f: WorkerStats) -> dict[str, object]:
    return {
        "connected_clients": f.clients,
        "maxclients": f.connections_max,
        "blocked_clients": f.blocked,
        "tracking_clients": f.tracking_clients,
        "pubsub_clients": f.subscribed,
        "watching_clients": f.watching,
        "nodedb_waiting_clients": f.waiting,
    }


def _memory_section(f: WorkerStats, workers: int, machine: MachineInfo) -> dict[str, object]:
    return {
        "used_memory": f.memory_bytes,
        "used_memory_human": human_size(f.memory_bytes),
        "used_memory_rss": f.resident_bytes,
        "used_memory_rss_human": human_size(f.resident_bytes),
        "used_memory_peak": f.memory_peak_bytes,
        "used_memory_peak_human": human_size(f.memory_peak_bytes),
        "mem_fragmentation_ratio": f"{f.resident_bytes / max(1, f.memory_bytes):.2f}",
        "used_memory_dataset": f.data_bytes,
        "total_system_memory": machine.memory_bytes,
        "total_system_memory_human": human_size(machine.memory_bytes),
        "maxmemory": f.maxmemory // workers,
        "maxmemory_human": human_size(f.maxmemory // workers),
        "maxmemory_policy": f.maxmemory_policy,
    }


def _stats_section(f: WorkerStats) -> dict[str, object]:
    return {
        "total_connections_received": f.connections_accepted,
        "total_commands_processed": f.commands,
        "total_net_input_bytes": f.bytes_in,
        "total_net_output_bytes": f.bytes_out,
        "instantaneous_ops_per_sec": f.commands_per_second,
        "instantaneous_input_kbps": f"{f.bytes_in_per_second / 1024:.2f}",
        "instantaneous_output_kbps": f"{f.bytes_out_per_second / 1024:.2f}",
        "rejected_connections": f.connections_refused,
        "expired_keys": f.expired,
        "evicted_keys": f.evicted,
        "keyspace_hits": f.hits,
        "keyspace_misses": f.misses,
        "pubsub_channels": f.channels,
        "pubsub_patterns": f.patterns,
        "pubsubshard_channels": f.shard_channels,
        "transactions_copied_bytes": f.copied_bytes,
        "transactions_page_requests": f.page_requests,
        "tracking_total_keys": f.tracked_keys,
        "tracking_total_items": f.tracked_items,
        "tracking_total_prefixes": f.tracked_prefixes,
        "total_error_replies": f.errors,
        "expired_subkeys": f.expired_fields,
        "client_query_buffer_limit_disconnections": f.query_limit_closed,
        "client_output_buffer_limit_disconnections": f.output_limit_closed,
        "acl_access_denied_auth": f.denied_logins,
        "acl_access_denied_cmd": f.denied_commands,
        "acl_access_denied_key": f.denied_keys,
        "acl_access_denied_channel": f.denied_channels,
    }


class CommandStats(NamedTuple):
    """One command's number of calls and their total duration."""

    calls: int
    us: int


def command_stats(workers: list[dict[str, CommandStats]]) -> dict[str, str]:
    """Returns INFO's commandstats section, summed over these workers."""
    sums: dict[str, CommandStats] = {}
    for found in workers:
        for name, more in found.items():
            before = sums.get(name, CommandStats(0, 0))
            sums[name] = CommandStats(before.calls + more.calls, before.us + more.us)
    return {
        f"cmdstat_{name}": f"calls={count},usec={us},usec_per_call={us / count:.2f}"
        for name, (count, us) in sorted(sums.items())
        if count
    }


def error_stats(workers: list[dict[str, int]]) -> dict[str, str]:
    """Returns INFO's errorstats section, summed over these workers."""
    codes = sorted({code for counts in workers for code in counts})
    return {f"errorstat_{code}": f"count={sum(counts.get(code, 0) for counts in workers)}" for code in codes}


def redis_mode(shared_port: bool) -> str:
    """How the server presents itself: on the shared port any client reaches every key, as on a single Redis."""
    return "standalone" if shared_port else "cluster"


def info(
    boot: BootParams,
    workers: list[WorkerStats],
    databases: list[tuple[int, int, int]],
    role: Role,
    shared_port: bool,
    machine: MachineInfo,
) -> Mapping[str, Mapping[str, object]]:
    """Returns INFO's sections, summed over these workers. databases: for each, the number of keys, the number with an
    expiry, and their average TTL in ms."""
    f = sum_stats(workers)
    return {
        "server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": redis_mode(shared_port),
            "os": f"{platform.system()} {platform.release()} {platform.machine()}",
            "arch_bits": 64,
            "nodedb_version": f.version,
            "process_id": f.pid,
            "run_id": boot.node_id,
            "tcp_port": boot.ports.clients,
            "uptime_in_seconds": f.uptime_s,
            "uptime_in_days": f.uptime_s // 86400,
            "nodedb_worker": int(boot.worker),
            "nodedb_workers": boot.workers,
            "nodedb_http_port": boot.ports.http,
        },
        "clients": _clients_section(f),
        "memory": _memory_section(f, len(workers), machine),
        "persistence": {
            "loading": 0,
            "rdb_changes_since_last_save": f.changed_rows,
            "rdb_bgsave_in_progress": 0,
            "rdb_last_save_time": machine.now_s,
            "rdb_last_bgsave_status": "ok",
            "aof_enabled": 1,
            "aof_last_write_status": "ok",
            "aof_last_bgrewrite_status": "ok",
        },
        "stats": _stats_section(f),
        "replication": _replication_section(role),
        "cpu": {
            "used_cpu_sys": f"{f.cpu_system_us / 1e6:.6f}",
            "used_cpu_user": f"{f.cpu_user_us / 1e6:.6f}",
        },
        "modules": {"module": "\r\nmodule:".join(f"name={name},ver={version}" for name, version in MODULES.items())},
        "cluster": {"cluster_enabled": 1},
        "keyspace": {
            f"db{number}": f"keys={rows},expires={expiring},avg_ttl={ttl_ms}"
            for number, (rows, expiring, ttl_ms) in enumerate(databases)
            if rows
        },
    }
