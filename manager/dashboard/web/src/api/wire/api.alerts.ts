// Generated from shoal.model.api.alerts by `make dashboard`.

export interface AlertsStatus {
  Alerts: AlertStatus[];
  Channels: ChannelStatus[];
  Silences: SilenceStatus[];
  Settings: SettingsSpec;
  Current: boolean;
}

export interface AlertStatus {
  ID: string;
  State: string;
  Cause: string;
  Kind: string;
  Severity: string;
  Title: string;
  Reason: string;
  Services: string[];
  Hosts: string[];
  Since: string;
  ResolvedAt: string | null;
  SentTo: string[];
}

export interface ChannelStatus {
  Name: string;
  Kind: string;
  Severity: string;
  Destination: string;
  Error: string;
}

export interface SilenceStatus {
  Match: string;
  Until: string;
  By: string;
  Comment: string;
}

export interface SettingsSpec {
  Delay: string | null;
  Repeat: string | null;
  Heartbeat: string | null;
  Link: string | null;
}
