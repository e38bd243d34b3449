// What the views of a git source share.
import { call, path, post } from "@/api/client";
import type { BranchStatus, SourceRequest, SourceStatus, SyncRequest } from "@/api/wire/api.apps.git_sources";
import { sentence } from "@/format";
import { toast } from "@/ui";

export const sourceRoute = (app: string) => path`/shoal/v1/apps/${app}/git`;

/** Shows the manager's notices, which only this response has. */
async function change(method: string, app: string, request?: Partial<SourceRequest>): Promise<void> {
  const { Notices } = await call<SourceStatus>(method, sourceRoute(app), request);
  for (const notice of Notices) toast(sentence(notice), "warn");
}

export const setSource = (app: string, request: Partial<SourceRequest>) => change("PUT", app, request);
export const removeSource = (app: string) => change("DELETE", app);

/** Fails unless the repository was read. The manager answers with a status either way. */
export async function sync(app: string, request: Partial<SyncRequest> = {}): Promise<void> {
  const { Error: error, Paused } = await post<SourceStatus>(`${sourceRoute(app)}/sync`, request);
  if (Paused) throw new Error(sentence(`This source is ${Paused}`));
  if (error) throw new Error(error);
}

export const isUnderWay = ({ State }: BranchStatus) => ["queued", "deploying"].includes(State);
