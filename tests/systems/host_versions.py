"""A shell script that prints a system's versions, so that a test says what it ran with."""

SCRIPT = r"""
(
. /etc/os-release
cgroups=v1
[ ! -e /sys/fs/cgroup/cgroup.controllers ] || cgroups=v2
echo "system: $PRETTY_NAME, Linux $(uname -r), $(uname -m), cgroups $cgroups"
dpkg-query -W -f '${db:Status-Status} ${Package} ${Version}\n' \
    python3 systemd shoal runc crun conmon etcd-server keepalived restic nftables git \
    openssh-client wireguard-tools wireguard-go sudo sudo-rs coreutils rust-coreutils ufw \
    netplan.io cloud-init unattended-upgrades lxc 2>/dev/null |
    sed -n 's/^installed /package: /p'
)
"""
