// Generated from shoal.model.api.apps.domains by `make dashboard`.

export interface DomainChange {
  Add: string[];
  Remove: string[];
  Service: string;
  Email: string;
  Timeout: number;
  Confirmed: string[] | null;
  Canary: CanaryOptions;
  RequestID: string;
  Credentials: Record<string, RegistryAuth>;
}

export interface CanaryOptions {
  Skip?: boolean;
  Share?: number | null;
  Preview?: boolean;
}

export interface RegistryAuth {
  username?: string;
  password?: string;
  identitytoken?: string;
  registrytoken?: string;
}

export interface DomainList {
  Domains: DomainStatus[];
  Addresses: string[];
  IsIngressOn: boolean;
  HasAcme: boolean;
}

export interface DomainStatus {
  Name: string;
  URL: string;
  Service: string;
  Port: number;
  Source: "domain add" | "deploy --domain" | "Compose file" | "dashboard";
  DNS: DnsCheck;
  Certificate: CertificateStatus | null;
  Problem: string;
  RedirectsTo: string;
}

export interface DnsCheck {
  State: "ok" | "partly" | "elsewhere" | "missing" | "unknown";
  Addresses: string[];
  Message: string;
}

export interface CertificateStatus {
  Name: string;
  State: "ready" | "pending" | "failing" | "expired" | "unused";
  Source: "cluster" | "acme" | "own" | null;
  Issuer: string;
  NotAfter: string | null;
  Message: string;
  RetryAt: string | null;
}
