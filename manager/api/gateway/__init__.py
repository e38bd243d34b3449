"""The user API port: sign-in, roles and the proxy to the API. See docs/design/api.md."""
