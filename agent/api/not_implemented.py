"""Routes of the Engine API that this agent does not support; each explains that."""

from aiohttp import web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Handler, Router
from shoal.model.errors import Unimplemented

_ROUTES = (
    ("GET POST DELETE", "/containers/{id}/checkpoints", "checkpoints are not supported"),
    ("PUT", "/volumes/{name}", "cluster volumes (CSI) are not supported"),
    ("POST", "/plugins/{rest*}", "a plugin has enable, disable, upgrade, set and push"),
)


def add_routes(router: Router) -> None:
    """Add routes that answer 501."""
    for methods, pattern, sentence in _ROUTES:
        for method in methods.split():
            router.add(method, pattern, _refusal(sentence))


def _refusal(sentence: str) -> Handler:
    async def refuse(call: Call) -> web.StreamResponse:
        raise Unimplemented(f"{call.request.method} {call.path}: {sentence}")

    return refuse
