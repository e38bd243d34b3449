// The last check for outdated images. Only "Check now" asks registries.
import { call, post } from "@/api/client";
import { usePolled } from "@/api/useGet";
import type { ImageStatus, OutdatedReport } from "@/api/wire/api.apps.outdated";
import { link } from "@/router";
import {
  ActionButton,
  Ago,
  Badge,
  Card,
  type Column,
  Loaded,
  Notice,
  Page,
  Search,
  Table,
  useSearch,
  withCode,
} from "@/ui";

const ROUTE = "/shoal/v1/outdated";
const POLL_MS = 10_000;
/** In the order of the rows. */
const TONES = { outdated: "warn", unknown: "bad", "up to date": "good", skipped: "plain" } as const;

const nameOf = ({ App, Service }: ImageStatus) => `${App}/${Service}`;
const rankOf = ({ State }: ImageStatus) => Object.keys(TONES).indexOf(State);

function Available({ TagMoved, State, Note, Error, ...tags }: ImageStatus) {
  const variant = tags.OtherVariant && `${tags.OtherVariant} (another variant)`;
  const newer = [tags.NewestInMajor, tags.NewestInNextMajor, tags.Newest, variant];
  const updates = new Set([TagMoved && "new digest", ...newer].filter(Boolean));
  const remark = Error || ((TagMoved || State === "skipped") && Note);
  return (
    <>
      {[...updates].join(", ")}
      {remark && updates.size > 0 && "; "}
      {remark && <span class="muted">{withCode(remark)}</span>}
    </>
  );
}

const COLUMNS: Column<ImageStatus>[] = [
  {
    title: "Service",
    sort: nameOf,
    cell: (image) => <a href={link("stacks", image.App)}>{nameOf(image)}</a>,
  },
  { title: "Image", minor: true, sort: ({ Image }) => Image, cell: ({ Image }) => Image },
  {
    title: "State",
    sort: rankOf,
    cell: ({ State, CheckedAt }) => <Badge tone={CheckedAt ? TONES[State] : "plain"}>{State}</Badge>,
  },
  { title: "Available", cell: (image) => <Available {...image} /> },
  { title: "Checked", minor: true, right: true, cell: ({ CheckedAt }) => <Ago time={CheckedAt} /> },
];

async function check(): Promise<void> {
  const { Warning } = await post<OutdatedReport>(ROUTE, { NoCache: true });
  if (Warning) throw new Error(Warning);
}

export default function Updates() {
  const report = usePolled<OutdatedReport>(ROUTE, "", POLL_MS, () => true);
  const images = useSearch(
    report.data?.Images ?? [],
    (image) => `${nameOf(image)} ${image.Image} ${image.State}`,
  );
  const actions = (
    <>
      <Search label="Search images" />
      <ActionButton
        label="Check now"
        kind="primary"
        needs="deployer"
        run={() => check().then(report.reload)}
      />
    </>
  );
  return (
    <Page title="Updates" actions={actions}>
      <Loaded from={report}>
        {(data) => (
          <>
            {data.Images.some(({ State }) => State === "outdated") && (
              <Notice>
                {withCode(
                  "To deploy a new digest, run `shoal update APP`. To use a newer version, change the tag in the app's Compose file.",
                )}
              </Notice>
            )}
            {data.Images.some(({ Rejected }) => Rejected) && (
              <Notice tone="warn">
                {withCode(
                  "`shoal update APP` also takes the digests that failed or were rolled back. To leave them out, name the other services: `shoal update APP/SERVICE`.",
                )}
              </Notice>
            )}
            <Table
              label="Images of apps"
              rows={[...images].sort((a, b) => rankOf(a) - rankOf(b))}
              columns={COLUMNS}
              rowKey={nameOf}
              empty={data.Images.length ? "No matching images." : "No apps yet."}
            />
            <DailyCheck {...data} reload={report.reload} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function DailyCheck({ Daily, HasChannel, reload }: OutdatedReport & { reload: () => void }) {
  const toggle = () => call(Daily ? "DELETE" : "PUT", `${ROUTE}/daily`).then(reload);
  return (
    <Card
      title="Daily check"
      about={
        Daily
          ? "On. The alert channels get a summary when it finds something new."
          : "Off. This list changes only when someone runs a check."
      }
      actions={<ActionButton label={Daily ? "Turn off" : "Turn on"} needs="admin" run={toggle} />}
    >
      {Daily && !HasChannel && (
        <Notice tone="warn">
          No <a href={link("alerts")}>alert channel</a> receives warnings, so nobody gets the summary.
        </Notice>
      )}
    </Card>
  );
}
