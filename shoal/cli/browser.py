"""Opens a URL in the user's browser."""

import os
import sys
import threading
import webbrowser


def open_in_browser(url: str) -> None:
    """Open the URL if there is a desktop. Without one, Python would start a text browser."""
    has_desktop = any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    if has_desktop or sys.platform != "linux":
        # may block until the browser exits
        threading.Thread(target=webbrowser.open, args=(url,)).start()
