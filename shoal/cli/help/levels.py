"""How prominent each command is in the help. One that is not named here is an everyday one."""

NEXT = (
    "top",
    "df",
    "git",
    "cp",
    "open",
    "promote",
    "abort",
    "ingress",
    "dns",
    "access",
    "audit",
    "import",
)
"""`shoal help` names these in one line."""

RARE = frozenset(
    (
        *("restore", "upgrade", "restart", "install", "uninstall", "host", "export"),
        *("sandbox", "completion", "dial-stdio"),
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
