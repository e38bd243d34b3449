// Generated from shoal.model.volumes.copy_progress by `make dashboard`.

export interface RunningCopy {
  ID: string;
  Kind: string;
  App: string;
  Volume: string;
  Node: string;
  Step: string;
  StartedAt: string;
  ReplacesData: boolean;
  Progress: CopyProgress;
}

export interface CopyProgress {
  Done: number;
  Total: number | null;
  Rate: number;
  IdleSeconds: number;
}
