"""Measure the dashboard in Chromium: its first screen, scrolling, and what open pages cost.

One host runs `replicas` containers. For the first screen and for scrolling, pending tasks are
added, so that there are `tasks` in all and a problem to show. Every load has an empty cache and
new connections.
"""

import statistics
import time
from typing import Any

from playwright.sync_api import Browser, Page

from scripts.benchmarks.idle import SETTLE
from scripts.benchmarks.tools.host import Host, one_host, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds
from scripts.dashboard_bundle import ensure_bundle
from tests.e2e.dashboard.browser import TRANSFERRED_BYTES, Dashboard, chromium

_LOADS = 7
_NOTE_ANSWER = """
window.answered = new Promise((resolve) => new MutationObserver((_, observer) => {
  if (!document.querySelector(".problem")) return;
  observer.disconnect();
  requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
}).observe(document, { childList: true, subtree: true }));
"""
_FIRST_PAINT = """new Promise((resolve) => new PerformanceObserver((list) => {
  for (const each of list.getEntriesByName("first-contentful-paint")) resolve(each.startTime);
}).observe({ type: "paint", buffered: true }))"""
_SCROLL = """async () => {
  const times = [];
  while (times.length < 300) {
    scrollBy(0, 120);
    times.push(await new Promise(requestAnimationFrame));
  }
  return times.slice(1).map((time, index) => time - times[index]);
}"""


def dashboard(replicas: int, tasks: int, pages: int, seconds: int) -> dict[str, Any]:
    """Return times in milliseconds, and the daemons' usage in percent of one core."""
    ensure_bundle()
    with one_host() as host, chromium() as browser:
        host.create("bench", replicas, "demo/sleep:1")
        wait_until(lambda: host.running("bench") == replicas, "all running")
        usage = {"off": _usage(host, seconds)}
        opened = [_signed_in(browser, host) for _ in range(pages)]
        usage[f"{pages}_pages"] = _usage(host, seconds)
        for dashboard in opened:
            dashboard.page.context.close()
        usage["no_page"] = _usage(host, seconds)
        _add_waiting_tasks(host, max(tasks - replicas, 1))
        first = _signed_in(browser, host)
        loads = [_load(browser, first) for _ in range(_LOADS)]
        first.go("/tasks")
        return {
            "tasks": tasks,
            **{key: round(statistics.median(load[key] for load in loads)) for key in loads[0]},
            "frame_ms": _frames(first.page),
            "percent": usage,
        }


def _signed_in(browser: Browser, host: Host) -> Dashboard:
    told = host.ask("POST", "/shoal/v1/dashboard", {})
    address = f"https://{host.address}:{told['port']}/#/login?code={told['code']}"
    opened = Dashboard(browser, address)
    opened.await_state()
    return opened


def _add_waiting_tasks(host: Host, count: int) -> None:
    template = {
        "ContainerSpec": {"Image": "demo/sleep:1"},
        "Placement": {"Constraints": ["node.hostname==none"]},
    }
    host.create("waiting", count, "", TaskTemplate=template)
    time.sleep(SETTLE)


def _usage(host: Host, seconds: int) -> dict[str, float]:
    time.sleep(SETTLE)
    pids = {name: host.pids()[name] for name in ("manager", "agent", "etcd")}
    before = {name: processor_seconds(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    return {
        name: round(100 * (processor_seconds(pid) - before[name]) / seconds, 2)
        for name, pid in pids.items()
    }


def _load(browser: Browser, user: Dashboard) -> dict[str, float]:
    with browser.new_context(storage_state=user.page.context.storage_state()) as context:
        page = context.new_page()
        page.add_init_script(_NOTE_ANSWER)
        time.sleep(1)  # exclude the new window's startup from the page's time
        page.goto(user.origin)
        return {
            "first_paint_ms": page.evaluate(_FIRST_PAINT),
            "answer_ms": page.evaluate("answered"),
            "first_screen_bytes": page.evaluate(TRANSFERRED_BYTES),
        }


def _frames(page: Page) -> dict[str, float]:
    page.get_by_role("table", name="Tasks").wait_for()
    cuts = statistics.quantiles(page.evaluate(_SCROLL), n=100)
    return {"median": round(cuts[49], 1), "p95": round(cuts[94], 1)}
