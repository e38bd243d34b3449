// Generated from shoal.model.api.apps.review_apps by `make dashboard`.

export interface ReviewStatus {
  Name: string;
  App: string;
  Of: string;
  Domain: string;
  Urls: string[];
  Expires: string | null;
  IsEnding: boolean;
}
