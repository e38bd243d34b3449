"""How prominent each command is in the help. One that is not named here is an everyday one."""

NEXT = (
    "git",
    "cp",
    "forward",
    "open",
    "ingress",
    "dns",
    "access",
    "login",
    "token",
    "audit",
    "import",
)
"""`shoal help` names these in one line."""

RARE = frozenset(
    (
        *("restore", "upgrade", "restart", "install", "uninstall", "host", "export"),
        *("promote", "abort"),  # a canary's deploy prints them
        *("sandbox", "completion", "dial-stdio", "registry"),
        *("access ca", "access oidc"),
        "alerts set",
        *("app ls", "app rm", "app test-restore", "app accept-data"),
        *("backup create", "backup verify"),
        *("cluster take-over", "cluster join-port", "cluster log-driver"),
        *("dns disconnect", "dns pause", "dns resume"),
        "env apply",
        *("git grant", "git grants", "git login", "git revoke"),
        *("ingress upgrade", "ingress ca"),
        "node prune",
        "node repair",
        "upgrade check",
        *("volume backup", "volume restore", "volume use", "volume promote"),
        "volume forget-share",
    )
)
"""Only `shoal help --all` shows these commands. A group shows these subcommands last."""
