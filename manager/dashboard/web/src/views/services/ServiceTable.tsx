import type { ComponentChildren } from "preact";
import type { ServiceRow } from "@/api/wire/api.live_state";
import { imageName } from "@/format";
import { link } from "@/router";
import { Ago, type Column, Table } from "@/ui";
import { ServiceState, serviceTone, urgency } from "./states";
import "./services.css";

const COLUMNS: Column<ServiceRow>[] = [
  {
    title: "Service",
    sort: ({ Name }) => Name,
    cell: ({ Name }) => <a href={link("services", Name)}>{Name}</a>,
  },
  { title: "State", sort: urgency, cell: (service) => <ServiceState service={service} /> },
  { title: "Replicas", sort: ({ Running }) => Running, cell: (service) => <Replicas service={service} /> },
  {
    title: "Image",
    minor: true,
    sort: ({ Image }) => Image,
    cell: ({ Image }) => <code title={Image}>{imageName(Image)}</code>,
  },
  {
    title: "Endpoint",
    minor: true,
    cell: ({ Urls, Ports }) => <Endpoints endpoints={[...Urls, ...Ports].slice(0, 1)} />,
  },
  {
    title: "Updated",
    minor: true,
    right: true,
    sort: ({ UpdatedAt }) => Date.parse(UpdatedAt),
    cell: ({ UpdatedAt }) => (
      <span class="muted">
        <Ago time={UpdatedAt} />
      </span>
    ),
  },
];

interface Props {
  services: ServiceRow[];
  empty?: ComponentChildren;
  action?: (service: ServiceRow) => ComponentChildren;
}

export function ServiceTable({ services, empty, action }: Props) {
  const columns = action ? [...COLUMNS, { title: "", right: true, cell: action }] : COLUMNS;
  return <Table label="Services" rows={services} columns={columns} rowKey={({ ID }) => ID} empty={empty} />;
}

function Replicas({ service }: { service: ServiceRow }) {
  const { Running, Desired } = service;
  return (
    <div class="replicas">
      <div class="minor">
        <div class="bar">
          <i class={serviceTone(service)} style={{ width: `${(100 * Running) / (Desired || 1)}%` }} />
        </div>
      </div>
      {Running}/{Desired}
    </div>
  );
}

/** URLs and published ports. They come from user labels, so only HTTP and HTTPS URLs become links. */
export function Endpoints({ endpoints }: { endpoints: string[] }) {
  return (
    <div class="row">
      {endpoints.map((endpoint) =>
        /^https?:\/\//.test(endpoint) ? (
          <a href={endpoint} target="_blank" rel="noreferrer">
            {endpoint}
          </a>
        ) : (
          <code>{endpoint}</code>
        ),
      )}
    </div>
  );
}
