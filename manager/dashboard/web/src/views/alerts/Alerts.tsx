import { useEffect } from "preact/hooks";
import { path, post, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { AlertStatus, AlertsStatus, SilenceStatus } from "@/api/wire/alert_api";
import { plural } from "@/format";
import { link, useQuery } from "@/router";
import { ActionButton, Ago, Badge, Card, Facts, Field, Loaded, Notice, Page, Table } from "@/ui";
import { Channels } from "./Channels";

const SILENCES = "/shoal/v1/alerts/silences";
const LONGEST_TIMER_MS = 2 ** 31 - 1;
const WORST_FIRST = ["critical", "error", "warning"];
const DURATIONS = { "1h": "1 hour", "8h": "8 hours", "1d": "1 day", "7d": "1 week" };

export default function Alerts() {
  const { cluster, revisions, problems } = useLive();
  const status = useGet<AlertsStatus>("/shoal/v1/alerts", revisions?.Alerts);
  const [linked] = useQuery("id");
  const { reload } = status;
  useEffect(() => {
    // A silence ends without a change in the store.
    const ends = (status.data?.Silences ?? []).map(({ Until }) =>
      Math.max(Date.parse(Until) - Date.now(), 1000),
    );
    const timer = setTimeout(reload, Math.min(...ends, LONGEST_TIMER_MS));
    return () => clearTimeout(timer);
  }, [status.data]);
  const alerts = status.data?.Alerts ?? [];
  const shown = [
    ...alerts.filter(({ ID }) => ID === linked),
    ...alerts
      .filter(({ ID, ResolvedAt }) => ID !== linked && !ResolvedAt)
      .sort((a, b) => WORST_FIRST.indexOf(a.Severity) - WORST_FIRST.indexOf(b.Severity)),
  ];
  const resolved = alerts.filter(({ ResolvedAt }) => ResolvedAt);
  const unreported = problems.filter(
    ({ ID }) => !alerts.some(({ Cause, ResolvedAt }) => Cause === ID && !ResolvedAt),
  );
  return (
    <Page title="Alerts" actions={<SilenceButton label="New silence" reload={reload} />}>
      <Loaded from={status}>
        {(data) => (
          <>
            {!data.Channels.some(({ Kind }) => Kind !== "heartbeat") ? (
              <Notice tone="warn">
                Nobody is told when something breaks, until an admin adds a channel.
              </Notice>
            ) : (
              cluster?.Quorum &&
              resolved.length === alerts.length &&
              !unreported.length && <Notice tone="good">No active alerts.</Notice>
            )}
            {unreported.length > 0 && (
              <Notice tone="warn">
                No alert was sent for <a href="#/">{plural(unreported.length, "problem")}</a>:{" "}
                {unreported[0]?.Title}
              </Notice>
            )}
            {shown.map((alert) => (
              <AlertCard key={alert.ID} alert={alert} reload={reload} />
            ))}
            {data.Silences.length > 0 && <Silences silences={data.Silences} reload={reload} />}
            <Channels status={data} reload={reload} />
            {resolved.length > 0 && <Resolved alerts={resolved} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function AlertCard({ alert, reload }: { alert: AlertStatus; reload: () => void }) {
  const fires = alert.State === "firing";
  const tone = alert.ResolvedAt ? "good" : !fires ? "plain" : alert.Severity === "warning" ? "warn" : "bad";
  return (
    <Card title={alert.Title} actions={<Badge tone={tone}>{fires ? alert.Severity : alert.State}</Badge>}>
      <div class="column">
        <p>{alert.Reason}</p>
        <Facts
          facts={{
            Began: <Ago time={alert.Since} />,
            Ended: alert.ResolvedAt && <Ago time={alert.ResolvedAt} />,
            Hosts: alert.Hosts.join(", "),
            "Sent to": alert.SentTo.join(", ") || "nobody",
            ID: <span class="mono">{alert.ID}</span>,
          }}
        />
        <div class="row">
          {fires && <SilenceButton label="Silence" alert={alert} reload={reload} />}
          {!alert.ResolvedAt && (
            <a class="button" href={link()}>
              What helps
            </a>
          )}
          {alert.Services.slice(0, 3).map((name) => (
            <a class="button" href={link("services", name, "logs")}>
              Logs of {name}
            </a>
          ))}
        </div>
      </div>
    </Card>
  );
}

function SilenceButton({ label, alert, reload }: { label: string; alert?: AlertStatus; reload: () => void }) {
  return (
    <ActionButton
      label={label}
      needs="deployer"
      done="Silenced"
      run={(fields) => post(SILENCES, { Match: alert?.ID, ...Object.fromEntries(fields) }).then(reload)}
      confirm={
        <>
          {alert ? (
            <p class="muted">{alert.Title}</p>
          ) : (
            <Field label="What" hint="A service, a host, a kind such as disk-filling, or all">
              <input name="Match" required />
            </Field>
          )}
          <Field label="For">
            <select name="Duration">
              {Object.entries(DURATIONS).map(([value, words]) => (
                <option value={value}>{words}</option>
              ))}
            </select>
          </Field>
          <Field label="Comment">
            <input name="Comment" maxLength={200} />
          </Field>
        </>
      }
    />
  );
}

function Silences({ silences, reload }: { silences: SilenceStatus[]; reload: () => void }) {
  const end = (match: string) => remove(SILENCES + path`?match=${match}`).then(reload);
  return (
    <Card title="Silences">
      <Table
        label="Silences"
        rows={silences}
        rowKey={(each) => each.Match}
        columns={[
          { title: "What", cell: (each) => each.Match },
          { title: "Ends", cell: (each) => <Ago time={each.Until} /> },
          { title: "By", cell: (each) => each.By, minor: true },
          { title: "Comment", cell: (each) => each.Comment, minor: true },
          {
            title: "",
            right: true,
            cell: (each) => <ActionButton label="End" needs="deployer" run={() => end(each.Match)} />,
          },
        ]}
      />
    </Card>
  );
}

function Resolved({ alerts }: { alerts: AlertStatus[] }) {
  return (
    <Card title="Resolved">
      <Table
        label="Resolved alerts"
        rows={alerts}
        rowKey={(each) => each.ID}
        columns={[
          {
            title: "Alert",
            cell: (each) => (
              <a href={link("alerts") + path`?id=${each.ID}`} onClick={() => scrollTo(0, 0)}>
                {each.Title}
              </a>
            ),
          },
          { title: "Severity", cell: (each) => each.Severity, minor: true },
          { title: "Began", cell: (each) => <Ago time={each.Since} />, minor: true },
          { title: "Ended", cell: (each) => <Ago time={each.ResolvedAt} /> },
        ]}
      />
    </Card>
  );
}
