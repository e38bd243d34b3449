// The zones whose records Shoal manages, with each name's wanted and published IP addresses.
import { post } from "@/api/client";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { DnsStatus, NameStatus, PauseRequest, ZoneStatus } from "@/api/wire/api.dns";
import { sentence } from "@/format";
import { ActionButton, Ago, Badge, Card, Loaded, Notice, type Tone, withCode } from "@/ui";

const DNS = "/shoal/v1/dns";
const TONES: Record<string, Tone> = {
  published: "good",
  pending: "busy",
  removing: "busy",
  waiting: "warn",
  paused: "warn",
  failing: "bad",
};

export function DnsRecords() {
  const { revisions, nodes } = useLive();
  const addresses = nodes.flatMap(({ PublicAddresses }) => PublicAddresses);
  const status = useGet<DnsStatus>(DNS, [revisions?.Objects, ...addresses].join());
  return (
    <Card title="DNS records">
      <Loaded from={status}>
        {({ Zones, IsCurrent }) =>
          Zones.length ? (
            <>
              {!IsCurrent && <Notice tone="warn">Without a quorum, this is the last known state.</Notice>}
              <ul class="entries" aria-label="Zones">
                {Zones.map((zone) => (
                  <Zone key={zone.Name} zone={zone} reload={status.reload} />
                ))}
              </ul>
            </>
          ) : (
            <p class="muted">
              No zone is connected. For records that follow the nodes:{" "}
              <code>shoal dns connect ZONE --provider PROVIDER</code>
            </p>
          )
        }
      </Loaded>
    </Card>
  );
}

function Zone({ zone, reload }: { zone: ZoneStatus; reload: () => void }) {
  const { Name, Provider, Server, Ttl, Paused, FailingSince, Names } = zone;
  const request: PauseRequest = { Zones: [Name] };
  const resume = async () => {
    const { Zones } = await post<DnsStatus>(`${DNS}/resume`, request);
    reload();
    const still = Zones.find((found) => found.Name === Name)?.Paused;
    if (still) throw new Error(`${Name} is still ${still}.`);
  };
  return (
    <li class="column" aria-label={Name}>
      <div class="row spread">
        <div class="row">
          <strong>{Name}</strong>
          <span class="muted">{[Provider, Server, Ttl && `TTL ${Ttl} s`].filter(Boolean).join(" · ")}</span>
        </div>
        <ActionButton
          label="Pause"
          title={`Pause ${Name}`}
          needs="admin"
          hidden={Boolean(Paused)}
          confirm={<p>The records stay as they are, also when a node fails, until you resume.</p>}
          run={() => post(`${DNS}/pause`, request).then(reload)}
          done={`Paused ${Name}`}
        />
        <ActionButton
          label="Resume"
          title={`Resume ${Name}`}
          needs="admin"
          hidden={!Paused}
          confirm={
            <p>
              Shoal points the names to this cluster. After a restore, that takes the visitors from the old
              cluster, if it still runs.
            </p>
          }
          run={resume}
          done={`Resumed ${Name}`}
        />
      </div>
      {Paused && <Notice tone="warn">{`The records do not follow the nodes: ${Paused}.`}</Notice>}
      {zone.Error && (
        <Notice tone="bad">
          {withCode(sentence(zone.Error))}{" "}
          {FailingSince && (
            <>
              It first failed <Ago time={FailingSince} />.
            </>
          )}
        </Notice>
      )}
      {Names.map((name) => (
        <ManagedName key={name.Name} name={name} zone={zone} />
      ))}
      {!Names.length && (
        <p class="muted">
          No names yet: <code>shoal dns add {Name}</code>
        </p>
      )}
    </li>
  );
}

function ManagedName({ name, zone }: { name: NameStatus; zone: ZoneStatus }) {
  const { Name, State, Wanted, Published, AddressFrom, Message } = name;
  const listed = (addresses: string[]) => (addresses.length ? <code>{addresses.join(", ")}</code> : "none");
  return (
    <div role="group" aria-label={Name}>
      <div class="row">
        {Name} <Badge tone={TONES[State]}>{State}</Badge>
      </div>
      <dl class="checks">
        <dt>Wanted</dt>
        <dd>
          {listed(Wanted)}
          {AddressFrom && `, from ${AddressFrom}`}
        </dd>
        <dt>Published</dt>
        <dd>{listed(Published)}</dd>
      </dl>
      {!["", zone.Paused, zone.Error].includes(Message) && (
        <Notice tone={State === "failing" ? "bad" : "warn"}>{sentence(Message)}</Notice>
      )}
    </div>
  );
}
