// Generated from shoal.model.mesh_health.report by `make dashboard`.

export interface MeshHealth {
  Subnet: string;
  Hosts: MeshHostRow[];
  Paths: PathRow[];
  Findings: MeshFinding[];
}

export interface MeshHostRow {
  NodeID: string;
  Name: string;
  Address: string;
  Direct: number;
  Relayed: number;
  WithoutPath: number;
  Relays: string[];
  RoundTripSeconds: number | null;
  Mtu: number;
}

export interface PathRow {
  Names: string[];
  Addresses: string[];
  Kind: "direct" | "none" | "relayed";
  Relay: string;
  RoundTripSeconds: number | null;
  Mtu: number;
  HasMtuHole: boolean;
}

export interface MeshFinding {
  Kind: "device" | "unreachable" | "closed-port" | "no-path" | "mtu-hole" | "quorum-relay" | "single-relay" | "silent-agent" | "behind-nat" | "userspace";
  Level: "error" | "warning" | "note";
  Address: string;
  Hosts: string[];
  Title: string;
  Effect: string;
  Remedy: string;
}
