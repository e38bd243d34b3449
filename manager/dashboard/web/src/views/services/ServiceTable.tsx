import type { ComponentChildren } from "preact";
import type { ServiceRow } from "@/api/wire/live_state";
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
    title: "Address",
    minor: true,
    cell: ({ Urls, Ports }) => <Addresses addresses={[...Urls, ...Ports].slice(0, 1)} />,
  },
  {
    title: "Changed",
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

export function ServiceTable({ services, empty }: { services: ServiceRow[]; empty?: ComponentChildren }) {
  return <Table label="Services" rows={services} columns={COLUMNS} rowKey={({ ID }) => ID} empty={empty} />;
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

/** They come from users' labels, so only web addresses become links. */
export function Addresses({ addresses }: { addresses: string[] }) {
  return (
    <div class="row">
      {addresses.map((address) =>
        /^https?:\/\//.test(address) ? (
          <a href={address} target="_blank" rel="noreferrer">
            {address}
          </a>
        ) : (
          <code>{address}</code>
        ),
      )}
    </div>
  );
}
