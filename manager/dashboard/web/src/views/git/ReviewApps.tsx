// The review apps of an app, and the card on a review app's own page.
import type { BranchStatus, SourceStatus } from "@/api/wire/api.apps.git_sources";
import type { ReviewStatus } from "@/api/wire/api.apps.review_apps";
import { hasRole } from "@/api/session";
import { sentence } from "@/format";
import { link } from "@/router";
import { Ago, Badge, Card, Facts, withCode } from "@/ui";
import { RemoveReview } from "@/views/apps/RemoveApp";
import { AppState, useApps } from "@/views/apps/summary";
import { Endpoints } from "@/views/services/ServiceTable";
import { Branch, BranchState, SyncButton } from "./Branch";

/** A branch that is refused a review app has only `branch`, and one from `--review` only `review`. */
export interface Entry {
  name: string;
  app: string;
  review?: ReviewStatus;
  branch?: BranchStatus;
}

export function entriesOf(reviews: ReviewStatus[] = [], branches: BranchStatus[] = []): Entry[] {
  const entries = new Map<string, Entry>();
  for (const review of reviews) entries.set(review.App, { name: review.Name, app: review.App, review });
  for (const branch of branches)
    entries.set(branch.App, { ...entries.get(branch.App), name: branch.Branch, app: branch.App, branch });
  return [...entries.values()];
}

interface Shared {
  source?: SourceStatus;
  reload: () => void;
}

export function ReviewApps({ entries, source, reload }: Shared & { entries: Entry[] }) {
  const apps = useApps();
  const state = ({ app, review, branch }: Entry) => {
    if (review?.IsEnding) return <Badge tone="busy">being removed</Badge>;
    if (branch && !["deployed", "unchanged"].includes(branch.State)) return <BranchState {...branch} />;
    return <AppState name={app} services={apps.find(({ name }) => name === app)?.services ?? []} />;
  };
  return (
    <Card title="Review apps">
      <ul class="entries review-apps">
        {entries.map((entry) => {
          const { name, app, review, branch } = entry;
          return (
            <li key={app} aria-label={name}>
              <div class="column tight">
                <div>
                  <a href={review && link("stacks", app)}>
                    <strong>{name}</strong>
                  </a>{" "}
                  {state(entry)}
                </div>
                {review ? (
                  <Endpoints endpoints={review.Urls} />
                ) : (
                  <span class="muted">{withCode(sentence(branch?.Message ?? ""))}</span>
                )}
                {review && (
                  <small class="muted">
                    {branch && (
                      <>
                        <code>{branch.Commit.ID.slice(0, 7)}</code> ·{" "}
                      </>
                    )}
                    Ends <End {...review} />
                  </small>
                )}
              </div>
              {source && !review && branch?.State === "skipped" && (
                <SyncButton source={source} status={branch} reload={reload} />
              )}
              {review && !review.IsEnding && (
                <div class="row">
                  {branch?.Attempt && hasRole("deployer") && (
                    <a class="button" href={`${link("stacks", app)}?log=1`}>
                      Log
                    </a>
                  )}
                  <RemoveReview name={app} of={review.Of} />
                </div>
              )}
            </li>
          );
        })}
      </ul>
    </Card>
  );
}

const End = ({ Expires }: ReviewStatus) => (Expires ? <Ago time={Expires} /> : <>with its branch</>);

export function ReviewCard({
  of,
  source,
  entry: { name, review, branch },
  reload,
}: Shared & { of: string; entry: Entry }) {
  return (
    <Card
      title="Review app"
      actions={source && branch && <SyncButton source={source} status={branch} reload={reload} />}
    >
      <Facts
        facts={{
          "Copy of": <a href={link("stacks", of)}>{of}</a>,
          [branch ? "Branch" : "Name"]: <code>{name}</code>,
          URL: review?.Urls.length ? <Endpoints endpoints={review.Urls} /> : null,
          Ends: review && (review.IsEnding ? "now" : <End {...review} />),
        }}
      />
      {branch && <Branch app={of} status={branch} reload={reload} />}
    </Card>
  );
}
