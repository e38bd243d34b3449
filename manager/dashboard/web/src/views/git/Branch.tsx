// What has become of a branch's newest commit, for an app and for a review app.
import { useEffect, useState } from "preact/hooks";
import { hasRole } from "@/api/session";
import type { BranchStatus, SourceStatus } from "@/api/wire/api.apps.git_sources";
import { sentence } from "@/format";
import { link, takeQuery } from "@/router";
import { ActionButton, Ago, Badge, Notice, type Tone, withCode } from "@/ui";
import { Risks } from "@/views/spec/Risks";
import { CommitLine } from "@/views/spec/Versions";
import { DeployLog } from "./DeployLog";
import { isUnderWay, sync } from "./source";

const TONES: Record<string, Tone> = {
  queued: "busy",
  deploying: "busy",
  retrying: "warn",
  deployed: "good",
  unchanged: "good",
  failed: "bad",
  unconfirmed: "warn",
  "rolled back": "warn",
};

export const BranchState = ({ State }: BranchStatus) => <Badge tone={TONES[State]}>{State}</Badge>;

interface SyncProps {
  source: SourceStatus;
  /** The branch to deploy again, if that is due. */
  status: BranchStatus | null | undefined;
  reload: () => void;
}

/** Asks first if a sync would undo a pause, a rollback or another deploy. */
export function SyncButton({ source: { App: app, Paused }, status, reload }: SyncProps) {
  const isOverruled = status && ["rolled back", "skipped"].includes(status.State);
  const effect = Paused
    ? "This deploys the newest commits, which may be newer than the restored data. If the old cluster still runs, both deploy them."
    : isOverruled &&
      `This deploys the newest commit of ${status.Branch} again, in place of anything that runs now.`;
  return (
    <ActionButton
      label={Paused ? "Resume" : "Sync now"}
      needs="admin"
      kind={Paused ? "primary" : undefined}
      confirm={effect && <p>{effect}</p>}
      run={() => sync(app, { Branch: status?.Branch }).finally(reload)}
      done="Checked the repository"
    />
  );
}

interface Props {
  /** The app that has the source. */
  app: string;
  status: BranchStatus;
  reload: () => void;
}

export function Branch({ app, status, reload }: Props) {
  const { State, Commit, Message, Started, Ended } = status;
  const tone = TONES[State];
  const [showsLog, setShowsLog] = useState(false);
  const isLogNews = isUnderWay(status) || ["failed", "retrying"].includes(State);
  useEffect(() => void ((takeQuery("log") || isLogNews) && setShowsLog(true)), [isLogNews, status.Attempt]);
  const retry = () => sync(app, { Branch: status.Branch, Commit: Commit.ID }).finally(reload);
  const environment = link("stacks", app, "environment") + (status.App === app ? "" : "?for=Review+apps");
  return (
    <>
      <div class="commit">
        <div>
          <CommitLine {...Commit} />
        </div>
        <div class="row">
          <small class="muted">
            <Ago time={Ended ?? Started} />
          </small>
          <BranchState {...status} />
        </div>
      </div>
      {State === "unconfirmed" ? (
        <Risks risks={status.Risks} />
      ) : tone === "bad" || tone === "warn" ? (
        <Notice tone={tone}>{sentence(Message)}</Notice>
      ) : (
        Message && <p class="muted">{withCode(sentence(Message))}</p>
      )}
      <div class="row remedies">
        <ActionButton
          label="Deploy anyway"
          title="Accept the risky changes"
          needs="admin"
          kind="danger"
          hidden={State !== "unconfirmed"}
          confirm={<Acceptance {...status} />}
          run={(fields) => sync(app, JSON.parse(String(fields.get("Request")))).finally(reload)}
        />
        {State === "unconfirmed" && (
          <span class="muted">Nothing changes until an admin accepts this, or another commit is pushed.</span>
        )}
        {State === "failed" && <ActionButton label="Try again" needs="admin" run={retry} />}
        {State === "failed" && hasRole("deployer") && (
          <a class="button" href={environment}>
            Set variables and secrets
          </a>
        )}
      </div>
      {hasRole("deployer") && status.Attempt && (
        <details key="log" open={showsLog} onToggle={(event) => setShowsLog(event.currentTarget.open)}>
          <summary>Deploy log</summary>
          <div class="column">{showsLog && <DeployLog key={status.Attempt} app={app} status={status} />}</div>
        </details>
      )}
    </>
  );
}

/** Keeps the commit and the risks with which the dialog opened, so that a newer push is not accepted unseen. */
function Acceptance(status: BranchStatus) {
  const [{ Branch, Commit, Risks: risks }] = useState(status);
  const request = { Branch, Commit: Commit.ID, Confirmed: risks.map(({ ID, Message }) => ID || Message) };
  return (
    <>
      <div>
        <CommitLine {...Commit} />
      </div>
      <Risks risks={risks} />
      <input type="hidden" name="Request" value={JSON.stringify(request)} />
    </>
  );
}
