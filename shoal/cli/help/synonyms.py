"""Commands that people know from other tools, and the ones that Shoal has for them."""

SYNONYMS = {
    "apps": "ps",
    "certs": "ingress certificates",
    "config": "env",
    "destroy": "app rm",
    "down": "app rm",
    "init": "cluster create",
    "login": "cluster connect",
    "list": "ps",
    "ls": "ps",
    "nodes": "node ls",
    "releases": "history",
    "shell": "exec",
    "ssh": "exec",
    "start": "app start",
    "stop": "app stop",
    "up": "deploy",
    "user": "access",
    "users": "access ls",
    "app list": "ps",
    "app logs": "logs",
    "app ls": "ps",
    "app status": "status",
    "restart word": "app restart",
}
"""`word` stands for any argument that the command does not take."""
