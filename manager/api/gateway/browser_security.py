"""Cross-origin protection, especially against services on the managers' other ports."""

from shoal.common.engine_http.call import Call
from shoal.model.errors import PermissionDenied

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'; sandbox",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Cache-Control": "no-store",
}
"""Sent with every response. No HSTS, on purpose: it would apply to all ports of the host."""

PAGE_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline';"
    " img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none';"
    " form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)
"""The dashboard's CSP. Inline styles are allowed because the terminal needs them."""


def own_origin(call: Call) -> str:
    return f"https://{call.request.headers.get('Host', '')}"


def check_same_origin(call: Call) -> None:
    """Reject cross-origin requests; same-site is not enough, as it ignores ports."""
    headers = call.request.headers
    if "Sec-Fetch-Site" in headers:
        is_own = headers["Sec-Fetch-Site"] in ("same-origin", "none")
    else:
        is_own = headers.get("Origin") in (None, own_origin(call))
    if not is_own:
        raise PermissionDenied("cross-origin requests are refused")


def check_no_browser(call: Call) -> None:
    """Reject browser requests: any web page could use their client certificate."""
    if "Sec-Fetch-Site" in call.request.headers or "Origin" in call.request.headers:
        raise PermissionDenied("this URL is for docker clients; the dashboard is at /")
