// The cards of an app that has a git source or review apps, or is a review app.
import type { ComponentChildren } from "preact";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import { type Fetched, useGet, usePolled } from "@/api/useGet";
import type { SourceStatus } from "@/api/wire/api.apps.git_sources";
import type { ReviewStatus } from "@/api/wire/api.apps.review_apps";
import { Notice } from "@/ui";
import { parentOf, reviewCount } from "@/views/apps/summary";
import { entriesOf, ReviewApps, ReviewCard } from "./ReviewApps";
import { sourceRoute } from "./source";
import { SourceCard } from "./SourceCard";
import "./git.css";

/** A poll that finds nothing new changes nothing in the store, so the live state does not announce it. */
const POLL_MS = 5000;

const dataOf = <T,>({ data, isMissing }: Fetched<T>) => (isMissing ? undefined : data);

/** `children` come between the source and the list of review apps, which may be long. */
export default function GitCards({ name, children }: { name: string; children: ComponentChildren }) {
  const { git, revisions } = useLive();
  const parent = parentOf(git, name);
  const app = parent ?? name;
  const status = usePolled<SourceStatus>(
    git.Sources.includes(app) ? sourceRoute(app) : null,
    revisions?.Objects,
    POLL_MS,
    () => true,
  );
  const list = useGet<ReviewStatus[]>(
    reviewCount(git, app) ? path`/shoal/v1/apps/${app}/reviews` : null,
    revisions?.Objects,
  );
  const source = dataOf(status);
  const entries = entriesOf(dataOf(list), source?.Reviews);
  const own = entries.find((entry) => entry.app === name);
  const failed = [status, list].find(({ error, isMissing }) => error && !isMissing);
  return (
    <>
      {failed && (
        <Notice tone="bad">
          {failed.error} <button onClick={failed.reload}>Try again</button>
        </Notice>
      )}
      {parent && own && <ReviewCard of={parent} source={source} entry={own} reload={status.reload} />}
      {!parent && source && <SourceCard source={source} reload={status.reload} />}
      {children}
      {!parent && entries.length > 0 && (
        <ReviewApps entries={entries} source={source} reload={status.reload} />
      )}
    </>
  );
}
