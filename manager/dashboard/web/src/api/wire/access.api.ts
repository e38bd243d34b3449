// Generated from shoal.model.access.api by `make dashboard`.

export interface AccessStatus {
  dashboard: boolean;
  listening: boolean;
  error: string;
  port: number;
  addresses: string[];
  ca: string;
  users: UserStatus[];
  oidc: OidcSettings | null;
}

export interface UserStatus {
  name: string;
  role: "viewer" | "deployer" | "admin";
  hasPassword: boolean;
  certificateExpires: string | null;
  created: string;
  Apps: string[];
}

export interface OidcSettings {
  issuer: string;
  clientId: string;
  clientSecret: string;
  ca: string;
  scopes: string[];
  groupsClaim: string;
  admins: string[];
  deployers: string[];
  viewers: string[];
  trustEmail: boolean;
}
