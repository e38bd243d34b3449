// Generated from shoal.model.api.apps.git_sources by `make dashboard`.

export interface LogEvent {
  Lines: string[];
  Restarts: boolean;
  Status: BranchStatus | null;
}

export interface BranchStatus {
  Branch: string;
  App: string;
  State: string;
  Commit: Commit;
  Message: string;
  Risks: RiskyChange[];
  Urls: string[];
  Attempt: string;
  Started: string | null;
  Ended: string | null;
}

export interface Commit {
  ID: string;
  Message?: string;
  Author?: string;
  IsDirty?: boolean;
}

export interface RiskyChange {
  Kind: string;
  Service: string;
  Message: string;
  ID: string;
  OnlyTells: boolean;
}

export interface SourceRequest {
  URL: string;
  Branch: string | null;
  Path: string | null;
  Files: string[] | null;
  Profiles: string[] | null;
  Domains: string[] | null;
  Email: string;
  Review: string[] | null;
  ReviewDomain: string | null;
  ReviewLimit: number | null;
  Refresh: string | null;
  Username: string | null;
  Token: string | null;
  HostKey: string;
  CA: string | null;
  OnlyNew: boolean;
}

export interface SourceStatus {
  App: string;
  URL: string;
  Branch: string;
  Path: string;
  Files: string[];
  Profiles: string[];
  Domains: string[];
  Review: string[];
  ReviewDomain: string;
  ReviewLimit: number;
  Refresh: string;
  DeployKey: string;
  HostKeys: string[];
  WebhookURL: string;
  Paused: string;
  Polled: string | null;
  Error: string;
  IsDenied: boolean;
  Head: BranchStatus | null;
  Reviews: BranchStatus[];
  Notices: string[];
}

export interface SyncRequest {
  Branch: string;
  Commit: string;
  Confirmed: string[];
}
