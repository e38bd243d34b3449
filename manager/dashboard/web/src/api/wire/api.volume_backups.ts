// Generated from shoal.model.api.volume_backups by `make dashboard`.

export interface AppBackup {
  ID: string;
  TakenAt: string;
  Reason: string;
  Volumes: SavedVolume[];
}

export interface SavedVolume {
  Volume: string;
  Node: string;
  Snapshot: string;
  Method: string;
  Size: number;
  Doubt: string;
}

export interface RestorePlan {
  App: string;
  FromApp: string;
  Volumes: PlannedVolume[];
  Services: string[];
  Effects: string[];
  Refusal: string;
  Risks: RiskyChange[];
  Confirmations: string[];
}

export interface PlannedVolume {
  Source: string;
  Volume: string;
  Node: string;
  LostNode: string;
  Snapshot: string;
  TakenAt: string;
  Method: string;
  Size: number;
}

export interface RiskyChange {
  Kind: string;
  Service: string;
  Message: string;
  ID: string;
  OnlyTells: boolean;
}

export interface RestoreRequest {
  FromApp: string;
  At: string | null;
  Backup: string;
  Volumes: string[];
  Lost: boolean;
  Node: string;
  SkipBackup: boolean;
  SkipDataCheck: boolean;
  DeleteFirst: boolean;
  Snapshots: string[];
  Source: BackupSource | null;
}

export interface BackupSource {
  Destination: Destination;
  Credentials: Credentials;
}

export interface Destination {
  Location?: string;
  Endpoint?: string;
  Region?: string;
  CA?: string;
}

export interface Credentials {
  Passphrase?: string;
  AccessKey?: string;
  SecretKey?: string;
  SessionToken?: string;
}

export interface RestoreStatus {
  ID: string;
  App: string;
  State: "running" | "waiting" | "done" | "failed";
  StartedAt: string;
  Steps: string[];
  Error: string;
  Undo: string;
  HasReplacedData: boolean;
  Failures: ServiceFailure[];
  IsCancelled: boolean;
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

export interface VolumeBackupStatus {
  Now: string;
  Cron: string;
  Selection: VolumeSelection | null;
  Volumes: VolumeBackup[];
  Uncovered: UncoveredData[];
  Gaps: string[];
  Definitions: DefinitionStatus[];
  Verification: VerificationRound | null;
  HasStorage: boolean;
  Unused: VolumeBackup[];
}

export interface VolumeSelection {
  Apps: string[];
  Retention: Retention;
}

export interface Retention {
  Hourly: number;
  Daily: number;
  Weekly: number;
  Monthly: number;
}

export interface VolumeBackup {
  App: string;
  Volume: string;
  NameOnNode: string;
  Node: string;
  Services: string[];
  State: "ok" | "waiting" | "failed" | "overdue" | "damaged" | "paused" | "unscheduled" | "excluded";
  Message: string;
  IsBusy: boolean;
  LastAt: string | null;
  NextAt: string | null;
  VerifiedAt: string | null;
  Method: string;
  Size: number;
  Added: number;
  RestoreTest: RestoreTest | null;
  AwaitsTakeOver: boolean;
}

export interface RestoreTest {
  Result: "passed" | "failed" | "untested" | "off";
  Message: string;
  IsRequested: boolean;
  At: string | null;
  PassedAt: string | null;
  Seconds: number;
}

export interface UncoveredData {
  App: string;
  Service: string;
  Mount: string;
  Reason: string;
}

export interface DefinitionStatus {
  App: string;
  SavedAt: string | null;
  IsBusy: boolean;
  Error: string;
}

export interface VerificationRound {
  Days: number;
  Limit: number;
  DailyBytes: number;
}
