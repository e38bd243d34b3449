"""The manager: stores the cluster's desired state in etcd and drives agents toward it."""
