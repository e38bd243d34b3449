"""What a query sends to a node."""

from msgspec.json import encode

from manager.agents.node_queries import NodeQueries


async def test_read_sends_the_registry_login_to_the_node():
    async def echo(_node, _target, headers):
        return 200, encode(headers)

    login = {"X-Registry-Auth": "login"}
    assert await NodeQueries(echo, 1).read("n1", "/", dict, login) == login
