"""Keeps the versions of Python and aiohttp out of responses."""

from aiohttp import web_response


def hide_library_versions() -> None:
    """Set the default of the header `Server` for this process. Each server calls it.

    aiohttp has no option for it, and its own error responses pass through no handler.
    """
    web_response.SERVER_SOFTWARE = "Shoal"  # type: ignore[attr-defined]  # it is not exported
