"""Services of an app that are the members of one cluster, such as etcd's. Pure."""
