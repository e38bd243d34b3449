// Generated from shoal.model.api.apps.deploys by `make dashboard`.

export interface AppRemoval {
  Services?: string[];
  Objects?: string[];
  Versions?: number;
  KeptObjects?: string[];
  KeptSettings?: string[];
  KeptVolumes?: string[];
  IsStopping?: boolean;
  Volumes?: string[];
  SourceNote?: string;
  VolumeNotes?: Record<string, string>;
  IsIncomplete?: boolean;
  IsReview?: boolean;
  KeptReviews?: string[];
  KeptOthers?: string[];
  OutsideFiles?: Record<string, string>;
  Warnings?: string[];
  Confirmations?: string[];
  Unconfirmed?: string;
}

export interface DeployEvent {
  Progress?: Progress | null;
  Notice?: string;
  Warning?: ChangeWarning | null;
  Verdict?: Verdict | null;
  Unconfirmed?: RiskyChange[];
  IsStored?: boolean;
}

export interface Progress {
  Kind: string;
  Name: string;
  State: string;
  Detail?: string;
  Done?: boolean;
  Failed?: boolean;
}

export interface ChangeWarning {
  Message: string;
  Kind: string;
}

export interface Verdict {
  Succeeded: boolean;
  Changed: boolean;
  Summary: string;
  Status: AppStatus;
  Failures?: ServiceFailure[];
  KnownDomains?: string[];
  Canaries?: CanaryStatus[];
  IsHeld?: boolean;
  IsAborted?: boolean;
  EnabledIngress?: boolean;
  IsVerified?: boolean;
  LacksFiles?: boolean;
}

export interface AppStatus {
  Name: string;
  Version?: number;
  Services?: ServiceStatus[];
  Behind?: string[];
  Review?: ReviewStatus | null;
  HasOnlySettings?: boolean;
  NewestVersion?: number;
}

export interface ServiceStatus {
  Name: string;
  ID: string;
  Image: string;
  State: string;
  Message?: string;
  Running?: number;
  Desired?: number;
  Urls?: string[];
  Ports?: string[];
  Down?: boolean;
  HasEnded?: boolean;
  Canary?: CanaryStatus | null;
  Scaling?: ScalingStatus | null;
  NextRun?: string | null;
  RunStarted?: string | null;
  Mode?: string;
  Activity?: string;
}

export interface CanaryStatus {
  Service: string;
  ServiceID: string;
  Candidate: string;
  CandidateID: string;
  Version: number;
  Mode: string;
  Phase: string;
  IsHeld: boolean;
  Share: number;
  Image: string;
  Running: number;
  Desired: number;
  StartedAt: string | null;
  Message: string;
  IsJudged: boolean;
  IsCounted: boolean;
  Old: RequestCounts;
  New: RequestCounts;
  PreviewUrls: string[];
}

export interface RequestCounts {
  Requests: number;
  Failed: number;
  Slow: number;
}

export interface ScalingStatus {
  Min: number;
  Max: number;
  Cpu: number;
  Requests: number;
  IdleSeconds: number;
  Replicas: number;
  Manual: boolean;
  Asleep: boolean;
  Summary: string;
  Events: ScalingEvent[];
}

export interface ScalingEvent {
  Time: string;
  Before: number;
  After: number;
  Reason: string;
}

export interface ReviewStatus {
  Name: string;
  App: string;
  Of: string;
  Domain: string;
  Urls: string[];
  Expires: string | null;
  IsEnding: boolean;
}

export interface ServiceFailure {
  Service: string;
  Message: string;
  TaskID?: string;
  TaskName?: string;
  Node?: string;
  RolledBack?: boolean;
  Outcome?: string;
  LogLines?: string[];
}

export interface RiskyChange {
  Kind: string;
  Service: string;
  Message: string;
  ID: string;
  OnlyTells: boolean;
}

export interface HistoryEntry {
  Version: number;
  CreatedAt: string;
  Source: string;
  State?: string;
  Failed?: boolean;
  Aborted?: boolean;
  Current?: boolean;
  Changes?: string[];
  Images?: Record<string, string>;
  FlagHosts?: Record<string, string>;
  Person?: string;
  Commit?: Commit | null;
  Release?: number;
  Backups?: HistoryBackup[];
  Failure?: HistoryFailure | null;
  Behind?: string[];
  Killed?: KilledTask[];
  ImagesFrom?: ImageSource | null;
}

export interface Commit {
  ID: string;
  Message?: string;
  Author?: string;
  IsDirty?: boolean;
}

export interface HistoryBackup {
  ID: string;
  Before: number;
  TakenAt: string;
  KeptUntil: string;
}

export interface HistoryFailure {
  Summary: string;
  Services?: ServiceFailure[];
}

export interface KilledTask {
  Service: string;
  Task: string;
  GracePeriod: string;
}

export interface ImageSource {
  App: string;
  Version?: number;
}
