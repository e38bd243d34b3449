"""The dashboard's pages, each timed from a reload until it shows all its data.

The browser has the scripts in its cache, and its connections stay open. The limit is the time
for a page that has only the dashboard's HTML, which is one request.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page

from scripts.benchmarks.everyday.sites import ROUND_TRIP_SECONDS, SSH, Site
from scripts.benchmarks.tools.delay_relay import delay_relay
from tests.e2e.dashboard.browser import Dashboard, sign_in_link

_OF_AN_APP = ("logs", "charts", "environment", "domains", "backups", "spec", "versions")
PAGES = {
    "/": 20,
    **dict.fromkeys(("/stacks", "/stacks/shop", "/logs", "/usage", "/charts"), 10),
    **dict.fromkeys((f"/stacks/shop/{tab}" for tab in _OF_AN_APP), 5),
    **dict.fromkeys(("/timeline", "/alerts", "/hosts", "/domains", "/backups"), 3),
    **dict.fromkeys(("/updates", "/services", "/containers", "/volumes", "/images"), 1),
    **dict.fromkeys(("/networks", "/secrets", "/configs", "/users", "/tasks", "/new"), 1),
}
"""How often an owner is assumed to open each page in a week."""

_NOTE_SHOWN = """{
  let pending = 0;
  const count = (owner, name) => {
    const call = owner[name];
    owner[name] = function (...words) {
      pending++;
      return call.apply(this, words).finally(() => pending--);
    };
  };
  count(window, "fetch");
  count(Response.prototype, "json");
  count(Response.prototype, "text");
  const isShown = () =>
    !pending && document.querySelector(".frame h1") && !document.querySelector(".loading");
  window.shown = new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`${location} has not loaded in a minute`)), 60000);
    let since = 0;
    const look = () => {
      since = isShown() ? since || performance.now() : 0;
      if (since && performance.now() - since > 200) resolve(since);
      else requestAnimationFrame(look);
    };
    look();
  });
}"""
_HTML_ARRIVED = "performance.getEntriesByType('navigation')[0].responseEnd"


class Visitor:
    """A signed-in browser tab."""

    def __init__(self, dashboard: Dashboard) -> None:
        self._dashboard = dashboard
        self._page: Page = dashboard.page
        self._page.add_init_script(_NOTE_SHOWN)

    def load(self, path: str) -> tuple[float, float]:
        """Return the seconds until the page shows its data, and until its HTML has arrived."""
        self._page.goto("about:blank")
        self._dashboard.go(path)
        shown, html = self._page.evaluate("shown"), self._page.evaluate(_HTML_ARRIVED)
        self._page.goto("about:blank")  # an open page would cost the next measurement time
        return shown / 1000, html / 1000


@contextmanager
def visitor(browser: Browser, site: Site, connection: str) -> Iterator[Visitor]:
    """Sign in; for SSH, with the round trip that a tunnel would have."""
    with ExitStack() as stack:
        link = urlsplit(sign_in_link(site.cluster, "m1"))
        if connection == SSH:
            server = str(link.hostname), link.port or 443
            port = stack.enter_context(delay_relay(server, ROUND_TRIP_SECONDS))
            link = link._replace(netloc=f"127.0.0.1:{port}")
        dashboard = Dashboard(browser, link.geturl())
        stack.callback(dashboard.page.context.close)
        dashboard.await_state()
        yield Visitor(dashboard)
