"""`shoal env` and `shoal secret`: an app's settings that survive a deploy."""
