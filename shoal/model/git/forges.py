"""What particular git servers need for a login. Pure."""

from shoal.model.git.addresses import Server, parse_address

_RSA_ONLY = ("ssh.dev.azure.com", "vs-ssh.visualstudio.com")
_USER_NAMES = {
    "github.com": "",
    "bitbucket.org": "Bitbucket also needs `--username x-token-auth` for a repository's access"
    " token, or `--username x-bitbucket-api-token-auth` for an API token.",
}
_ANY_USER_NAME = (
    "If the token has a user name of its own, as GitLab's deploy tokens do, add"
    " `--username NAME`."
)


def needs_rsa_key(server: Server) -> bool:
    return server.host in _RSA_ONLY


def login_advice(url: str) -> str:
    """Return a sentence on what else may help when a server has denied access, or ""."""
    server = parse_address(url).server
    if server.scheme == "https":
        return _USER_NAMES.get(server.host, _ANY_USER_NAME)
    other_way = "run `shoal git add` with the repository's https:// URL and --token-stdin"
    if server.scheme == "ssh":
        return f"If the server does not let you add the key, {other_way}."
    return f"If it is private, {other_way}."
