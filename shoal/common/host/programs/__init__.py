"""Finds and checks the other programs that a host runs: etcd, QEMU and keepalived."""
