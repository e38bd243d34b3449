// Generated from shoal.model.api.replicated_volumes by `make dashboard`.

export interface MoveRequest {
  Volumes: string[];
  To: string;
}

export interface PromoteRequest {
  Volumes: string[];
  Node: string;
}

export interface ReplicatedVolumeStatus {
  Name: string;
  App: string;
  Services: string[];
  State: "ok" | "one copy only" | "unavailable" | "unconfirmed" | "unknown" | "creating" | "converting" | "converting back" | "moving" | "removing" | "not replicated";
  Message: string;
  IsBusy: boolean;
  Failure: string;
  Copies: CopyStatus[];
  CurrentCopies: number;
  Size: number;
  Used: number | null;
}

export interface CopyStatus {
  Node: string;
  Hostname: string;
  State: "primary" | "current" | "syncing" | "stale";
  IsDown: boolean;
  StaleSince: string | null;
  Percent: number | null;
  Error: string;
}

export interface ReplicateRequest {
  Volumes: string[];
  Off: boolean;
  Node: string;
  Size: string;
}

export interface VolumeChange {
  Volumes: string[];
  Node: string;
  Effects: string[];
  Confirmations: string[];
}
