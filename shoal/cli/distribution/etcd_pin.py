"""The Debian package that the packaged etcd comes from. `scripts/pins etcd` rewrites it."""

VERSION = "3.5.30-2"

SHA256 = {
    "amd64": "11a4f7e350c5020b83edff5160a6063d4e56ac9cd014d21ce8916378bf96de79",
    "arm64": "c9f0208925c51d44ba026367930c67a1fd2bef12d162e8b99d249f42242f7100",
}

SNAPSHOT_NAMES = {
    "amd64": "41c3090b75e8d0083098beccecad2e2b18764770",
    "arm64": "e9f96b4edf05de2c2dc16ae6a701038f89b97623",
}
"""The files' SHA-1, by which snapshot.debian.org finds them."""
