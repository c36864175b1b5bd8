"""Tables of file systems."""

from __future__ import annotations

from symphony_doctor.formats.fstab import MountEntry, is_read_only, mount_entries


def test_names_with_spaces_are_those_of_the_directories() -> None:
    """Both /etc/fstab and Linux write them as octal numbers."""
    text = "# nfs1:/old /old nfs\n/swap none swap sw 0 0\nnfs1:/my\\040data /srv/my\\040data nfs rw,nofail 0 0\n"
    assert list(mount_entries(text)) == [MountEntry("nfs1:/my data", "/srv/my data", "nfs", ("rw", "nofail"))]


def test_only_the_file_system_itself_counts_as_read_only() -> None:
    mountinfo = (
        "30 1 8:1 / / ro,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n"
        "31 30 8:17 / /srv/my\\040data rw,relatime - ext4 /dev/sdb1 ro\n"
        "32 30 8:33 / /mnt ro - ext4 /dev/sdc1 ro\n"
        "33 32 0:40 / /mnt rw - tmpfs tmpfs rw\n"
    )
    read_only = [path for path in ("/", "/srv/my data", "/mnt", "/other") if is_read_only(mountinfo, path)]
    assert read_only == ["/srv/my data"]
