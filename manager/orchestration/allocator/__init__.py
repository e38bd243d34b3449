"""The allocator: addresses, subnets, VXLAN identifiers and published ports. All pure."""
