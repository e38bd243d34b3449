// Earlier versions, and the way back to each.
import { useState } from "preact/hooks";
import { get, path, post } from "@/api/client";
import { useGet } from "@/api/useGet";
import type { HistoryEntry } from "@/api/wire/app_api";
import type { ServiceRow } from "@/api/wire/live_state";
import type { Preview, Source } from "@/api/wire/service_api";
import { link, navigate } from "@/router";
import { ActionButton, Ago, Badge, Card, type Column, Loaded, Table } from "@/ui";
import { Review } from "./Review";

export function StackVersions({ stack, revision }: { stack: string; revision: number }) {
  const route = path`/shoal/v1/apps/${stack}`;
  const history = useGet<HistoryEntry[]>(`${route}/history`, revision);
  const [chosen, setChosen] = useState<{ version: number; preview: Preview }>();
  const compare = async (version: number) =>
    setChosen({ version, preview: await get(`${route}/versions/${version}/preview`) });
  const close = () => {
    setChosen(undefined);
    history.reload();
  };
  const columns: Column<HistoryEntry>[] = [
    {
      title: "Version",
      cell: ({ Version, State, Failed, Current }) => (
        <div class="row">
          <strong>v{Version}</strong>
          {Current && <Badge tone="good">current</Badge>}
          {State && State !== "deployed" && <Badge tone={Failed ? "bad" : "plain"}>{State}</Badge>}
        </div>
      ),
    },
    { title: "Changes", cell: ({ Changes }) => Changes?.join("; ") },
    { title: "Made by", minor: true, cell: ({ Source }) => <code>{Source}</code> },
    {
      title: "When",
      minor: true,
      cell: ({ CreatedAt }) => (
        <span class="muted">
          <Ago time={CreatedAt} />
        </span>
      ),
    },
    {
      title: "",
      right: true,
      cell: ({ Version, Current }) =>
        !Current && <ActionButton label="Go back…" needs="deployer" run={() => compare(Version)} />,
    },
  ];
  return (
    <Card title={`Versions of the stack ${stack}`}>
      {chosen && (
        <Review
          title={`Take ${stack} back to version ${chosen.version}`}
          submit="Roll back"
          preview={chosen.preview}
          onClose={close}
          onDone={() => navigate(link("stacks", stack))}
        />
      )}
      <Loaded from={history}>
        {(entries) => (
          <Table
            label="Versions"
            rows={entries.toReversed()}
            columns={columns}
            rowKey={({ Version }) => `${Version}`}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function ServiceVersions({ service }: { service: ServiceRow }) {
  const route = path`/shoal/v1/services/${service.ID}`;
  const [preview, setPreview] = useState<Preview>();
  const compare = async () =>
    setPreview(await post(`${route}/preview`, await get<Source>(`${route}/source?version=previous`)));
  return (
    <>
      <Card
        title="Previous spec"
        actions={service.CanRollBack && <ActionButton label="Go back…" needs="deployer" run={compare} />}
      >
        <p class="muted">
          {service.CanRollBack ? "What this service was before its last change." : "This service has none."}
        </p>
      </Card>
      {service.App && <StackVersions stack={service.App} revision={service.Version} />}
      {preview && (
        <Review
          title={`Take ${service.Name} back`}
          submit="Roll back"
          preview={preview}
          onClose={() => setPreview(undefined)}
          onDone={() => navigate(link("services", service.Name))}
        />
      )}
    </>
  );
}
