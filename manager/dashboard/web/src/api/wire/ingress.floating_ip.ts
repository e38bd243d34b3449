// Generated from shoal.model.ingress.floating_ip by `make dashboard`.

export interface FloatingIPStatus {
  Address: string;
  IsActive: boolean;
  IsPaused: boolean;
  IsRestored: boolean;
  Holders: string[];
  Nodes: FloatingNode[];
}

export interface FloatingNode {
  Name: string;
  Role: string;
  Note: string;
  IsStarting: boolean;
  IsApart: boolean;
  HearsHolder: boolean;
  Seconds: number;
  IgnoresPriority: boolean;
  Rival: string;
}
