"""The data path on `qemu-storage-daemon`: ext4 on a loop device on a quorum of two images."""
