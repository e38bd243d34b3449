"""Whether this host is in a user namespace, as an unprivileged LXC container is."""

from typing import Final


def _is_in_user_namespace() -> bool:
    try:
        with open("/proc/self/uid_map", "rb") as mapping:
            return mapping.read().split() != [b"0", b"0", b"4294967295"]
    except FileNotFoundError:  # a kernel without user namespaces
        return False


IN_USER_NAMESPACE: Final = _is_in_user_namespace()
