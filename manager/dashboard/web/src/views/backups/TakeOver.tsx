// Ends the pause of a cluster that was created from a backup.
import { accepting, callAsking } from "@/api/forcing";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { TakeOverStatus } from "@/api/wire/backups.take_over";
import { sentence } from "@/format";
import { ActionButton, Card, Loaded, Notice } from "@/ui";

const ROUTE = "/shoal/v1/take-over";

export function TakeOver({ reload }: { reload: () => void }) {
  const pending = useLive().problems.find(({ ID }) => ID === "take-over");
  // The response reads the storage, so only a change of the problem repeats the request.
  const status = useGet<TakeOverStatus>(pending ? ROUTE : null, pending?.Reason);
  if (!pending) return null;
  const warnings = status.data?.Warnings.map((text) => <Notice tone="bad">{sentence(text)}</Notice>);
  const button = status.data && (
    <ActionButton
      label="Take over"
      needs="admin"
      kind="danger"
      done="This cluster has taken over"
      confirm={
        <>
          {warnings}
          <p>Take over only if the old cluster is gone for good, or both will do this work.</p>
        </>
      }
      run={() => callAsking("POST", accepting(ROUTE, [], status.data?.Confirmations)).then(reload)}
    />
  );
  return (
    <Card title={pending.Title} actions={button}>
      <Notice tone="warn">{pending.Reason}</Notice>
      <Loaded from={status}>{() => <>{warnings}</>}</Loaded>
    </Card>
  );
}
