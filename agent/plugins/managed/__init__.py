"""The plugins of `docker plugin`. Imported only on hosts that have or want one."""
