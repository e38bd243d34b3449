// Generated from shoal.model.api.reboots by `make dashboard`.

export interface RebootPlan {
  Nodes: PlannedReboot[];
  Managers: number;
  Warnings: string[];
  WaitsFor: string;
  Risks: RiskyChange[];
  Confirmations: string[];
}

export interface PlannedReboot {
  ID: string;
  Name: string;
  Role: string;
  Needed: string;
  Stops: string[];
  Restarts: string[];
  LosesQuorum: boolean;
}

export interface RiskyChange {
  Kind: string;
  Service: string;
  Message: string;
  ID: string;
  OnlyTells: boolean;
}

export interface RebootRequest {
  Nodes: string[];
  All: boolean;
  Needed: boolean;
  Cron: string;
}

export interface RebootStatus {
  Queue: RebootQueue | null;
  Schedule: ScheduledReboots | null;
}

export interface RebootQueue {
  ID: string;
  State: string;
  Selection: string;
  IsScheduled: boolean;
  Nodes: RebootRow[];
  Message: string;
  StartedAt: string;
  UpdatedAt: string;
  Deadline: string | null;
}

export interface RebootRow {
  ID: string;
  Name: string;
  Phase: string;
  Needed: string;
}

export interface ScheduledReboots {
  Cron: string;
  Selection: string;
  Nodes: string[];
  DueAt: string;
  Paused: string;
}
