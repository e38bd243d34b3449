"""The dashboard page: `web` has its sources, `static` its bundle. The gateway serves it."""
