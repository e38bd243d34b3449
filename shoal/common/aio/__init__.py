"""Tools for asyncio: background tasks, backoff, threads and child processes."""
