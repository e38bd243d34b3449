"""The plugins of `docker plugin`. Imported only on hosts that use them."""
