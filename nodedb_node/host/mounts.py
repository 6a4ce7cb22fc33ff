"""The file system that a path lies on, a pure function of /proc/self/mountinfo.

Invariant: an unknown file system counts as local, so a kernel that hides the type never prevents a start.
"""

NETWORK = frozenset({"afs", "beegfs", "ceph", "cifs", "gfs2", "glusterfs", "lustre", "nfs", "nfs4", "smb2", "smb3"})
NETWORK |= {f"fuse.{name}" for name in ("ceph", "glusterfs", "s3fs", "sshfs")}


def is_network(kind: str) -> bool:
    """Whether this is a network file system, which is unsafe for LMDB's memory map and locks."""
    return kind in NETWORK


def file_system_type(mountinfo: str, path: str) -> str:
    """The type of the file system that holds `path`, from /proc/self/mountinfo; empty when it cannot be told."""
    best, kind = -1, ""
    for line in mountinfo.splitlines():
        fields, _, rest = line.partition(" - ")
        point = fields.split()[4] if len(fields.split()) > 4 else ""
        inside = point == "/" or path == point or path.startswith(point + "/")
        if point and inside and len(point) >= best:
            best, kind = len(point), rest.split()[0] if rest else ""
    return kind
