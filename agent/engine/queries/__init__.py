"""Answers `docker ps`, `inspect`, `stats` and `top`."""
