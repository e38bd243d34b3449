// Generated from shoal.model.api.tokens by `make dashboard`.

export interface CreatedToken {
  Name: string;
  Role: "viewer" | "deployer" | "admin";
  Apps: string[];
  Created: string;
  CreatedBy: string;
  Expires: string | null;
  Token: string;
  Addresses: string[];
  Port: number;
  Warning: string;
}

export interface TokenRequest {
  Apps: string[];
  Name: string;
  Role: "viewer" | "deployer" | "admin";
  Days: number | null;
  Addresses: string[];
}

export interface TokenStatus {
  Name: string;
  Role: "viewer" | "deployer" | "admin";
  Apps: string[];
  Created: string;
  CreatedBy: string;
  Expires: string | null;
}
