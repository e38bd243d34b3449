"""Commands and flags that people know from other tools, and what Shoal has for them."""

SYNONYMS = {
    "apps": "ps",
    "build": "deploy",
    "canary": "deploy --canary PERCENT",
    "cancel": "abort",
    "certs": "ingress certificates",
    "config": "env",
    "copy": "cp",
    "destroy": "app rm",
    "down": "app stop",
    "du": "df",
    "init": "cluster create",
    "logout": "cluster forget",
    "nodes": "node ls",
    "port-forward": "forward",
    "preview": "deploy --preview",
    "proxy": "forward",
    "recover": "cluster recover",
    "releases": "history",
    "shell": "exec",
    "ssh": "exec",
    "start": "app start",
    "stats": "top",
    "stop": "app stop",
    "tunnel": "forward",
    "up": "deploy",
    "user": "access",
    "users": "access ls",
    "app abort": "abort",
    "app down": "app stop",
    "app logs": "logs",
    "app promote": "promote",
    "app recover": "app restore",
    "app status": "status",
    "cluster disconnect": "cluster forget",
    "git remote": "git ls",
    "node undrain": "node activate",
    "restart word": "app restart",
    "sandbox remove": "sandbox down",
    "sandbox rm": "sandbox down",
}
"""`word` stands for any argument that the command does not take."""

_DEPLOY_FIRST = "it runs the deployed image, so run 'shoal deploy' first"
_IN_FILE = "the task has the service's settings, so set that in the Compose file"
_NO_PORTS = "a one-off task has no ports; 'shoal forward' reaches those of a service"
COMPOSE_FLAGS = {
    "deploy --scale": "set deploy.replicas, or run 'shoal scale SERVICE=N' afterwards",
    "deploy --wait-timeout": "use --timeout",
    "deploy --build-arg": "set build.args in the Compose file",
    "ps --format": "use --json",
    "ps --services": "use 'shoal ps APP --json'",
    "run --build": _DEPLOY_FIRST,
    "run --pull": _DEPLOY_FIRST,
    "run --name": "Shoal names the task, and --detach prints that name",
    "run --env-from-file": "pass each variable with -e",
    **{f"run {flag}": _IN_FILE for flag in ("-v", "--volume", "-l", "--label")},
    **{f"run {flag}": _IN_FILE for flag in ("--cap-add", "--cap-drop")},
    **{f"run {flag}": _NO_PORTS for flag in ("-p", "--publish", "-P", "--service-ports")},
}
"""Flags of `docker compose` that Shoal's command lacks, and what to do instead."""
