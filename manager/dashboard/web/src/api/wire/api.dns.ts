// Generated from shoal.model.api.dns by `make dashboard`.

export interface DnsStatus {
  Zones: ZoneStatus[];
  IsCurrent: boolean;
}

export interface ZoneStatus {
  Name: string;
  Provider: string;
  Server: string;
  Ttl: number;
  Paused: string;
  Error: string;
  FailingSince: string | null;
  Names: NameStatus[];
}

export interface NameStatus {
  Name: string;
  State: string;
  Wanted: string[];
  Published: string[];
  AddressFrom: string;
  Message: string;
}

export interface PauseRequest {
  Zones: string[];
}
