"""What the files below /sys say of a disk's sectors: whole disks, partitions, and devices that say nothing."""

from nodedb_node.storage.sectors import SectorSizes, device_sector_sizes

DISK = {
    "/sys/dev/block/8:0/queue/physical_block_size": "4096\n",
    "/sys/dev/block/8:0/queue/logical_block_size": "512\n",
    "/sys/dev/block/8:1/../queue/physical_block_size": "512\n",
    "/sys/dev/block/8:1/../queue/logical_block_size": "512\n",
    "/sys/dev/block/9:0/queue/physical_block_size": "16384\n",
    "/sys/dev/block/9:0/queue/logical_block_size": "nonsense\n",
}


def test_a_disk_a_partition_and_a_device_that_does_not_tell() -> None:
    assert device_sector_sizes(DISK.get, 8, 0) == SectorSizes(4096, 512)
    assert device_sector_sizes(DISK.get, 8, 1) == SectorSizes(512, 512)
    assert device_sector_sizes(DISK.get, 0, 44) == SectorSizes(0, 0)


def test_appends_fill_what_the_disk_rewrites_and_4096_bytes_when_it_does_not_tell() -> None:
    assert [device_sector_sizes(DISK.get, *device).append_bytes for device in ((8, 0), (8, 1), (0, 44), (9, 0))] == [
        4096,
        512,
        4096,
        4096,
    ]
