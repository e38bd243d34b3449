// The first screen: what is wrong, then the cluster at a glance.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { type Live, useLive } from "@/api/live";
import type { NodeRow, ServiceRow } from "@/api/wire/live_state";
import { bytes, plural, sum } from "@/format";
import { link } from "@/router";
import { Card, Copy, Icon, Meter } from "@/ui";
import { CpuUsed } from "@/views/hosts/CpuUsed";
import { HostState } from "@/views/hosts/HostState";
import { ServiceTable } from "@/views/services/ServiceTable";
import { serviceTone, worstFirst } from "@/views/services/states";
import { ProblemList } from "./ProblemList";

const FIRST_SERVICES = 12;
const FIRST_HOSTS = 20;
const isReady = (node: NodeRow) => node.State === "ready";

export default function Overview() {
  const live = useLive();
  const { problems, nodes, services, cluster } = live;
  const hosts = nodes.toSorted((a, b) => Number(isReady(a)) - Number(isReady(b))).slice(0, FIRST_HOSTS);
  const firstSteps = (
    <div class="column first-steps">
      No services yet. Run this beside a Compose file:
      <Copy text="shoal deploy" />
    </div>
  );
  return (
    <>
      <Verdict {...live} />
      <ProblemList problems={problems} />
      <Totals {...live} />
      <section class="host-tiles" aria-label="Hosts">
        {hosts.map((node) => (
          <HostTile key={node.ID} node={node} leads={node.ID === cluster?.Leader} />
        ))}
      </section>
      {nodes.length > FIRST_HOSTS && <a href={link("hosts")}>All {nodes.length} hosts</a>}
      <Card
        title="Services"
        actions={
          services.length > FIRST_SERVICES && <a href={link("services")}>All {services.length} services</a>
        }
      >
        <ServiceTable services={worstFirst(services).slice(0, FIRST_SERVICES)} empty={firstSteps} />
      </Card>
    </>
  );
}

function verdictOf({ problems, services, broken }: Live): ["good" | "warn" | "bad", string, string] {
  const risks = problems.filter(({ Severity }) => Severity === "warning").length;
  const faults = problems.length - risks;
  if (faults)
    return [
      "bad",
      plural(problems.length, "problem"),
      `${faults} broken now${risks ? `, ${risks} at risk` : ""}.${problems.length > 1 ? " The worst comes first." : ""}`,
    ];
  if (risks) return ["warn", plural(risks, "warning"), "Nothing is broken, but this needs a look."];
  if (broken) return ["warn", "State unknown", "Nothing was wrong when the manager last answered."];
  const changing = services.filter((service) => serviceTone(service) === "busy").length;
  return [
    "good",
    "All is well",
    `Nothing is broken or at risk.${changing ? ` ${plural(changing, "service")} starting or updating.` : ""}`,
  ];
}

function Verdict(live: Live) {
  const [tone, title, sentence] = verdictOf(live);
  useEffect(() => void (document.title = `${title} · Shoal`), [title]);
  return (
    <div class={`verdict ${tone}`} role="status">
      <Icon name={tone} />
      <div>
        <h1>{title}</h1>
        <p class="muted">{sentence}</p>
      </div>
    </div>
  );
}

function Totals({ nodes, services }: Live) {
  const isWhole = (each: ServiceRow) =>
    serviceTone(each) === "plain" || (each.Running >= each.Desired && serviceTone(each) !== "bad");
  const ready = nodes.filter(isReady);
  const lasting = services.filter(({ Mode }) => !Mode.includes("job"));
  const total = (label: string, view: string, part: ComponentChildren, whole: ComponentChildren) => (
    <a href={link(view)}>
      <small>{label}</small>
      <span>
        <strong>{part}</strong> <span>of {whole}</span>
      </span>
    </a>
  );
  return (
    <section class="totals" aria-label="At a glance">
      {total("Hosts ready", "hosts", ready.length, nodes.length)}
      {total("Services healthy", "services", services.filter(isWhole).length, services.length)}
      {total(
        "Tasks running",
        "tasks",
        sum(lasting, (each) => each.Running),
        sum(lasting, (each) => each.Desired),
      )}
      {total(
        "Memory used",
        "hosts",
        bytes(sum(ready, (node) => node.UsedMemoryBytes)),
        bytes(sum(ready, (node) => node.MemoryBytes)),
      )}
    </section>
  );
}

function HostTile({ node, leads }: { node: NodeRow; leads: boolean }) {
  const unknown = (used: number) => (isReady(node) && used ? undefined : "unknown");
  return (
    <div class="card">
      <div>
        <div class="row spread">
          <a href={link("hosts", node.ID)}>{node.Name}</a>
          <HostState node={node} />
        </div>
        <small class="muted">
          {leads ? "leader" : node.Role} · {plural(node.Tasks, "task")}
        </small>
      </div>
      <CpuUsed node={node} />
      <Meter
        label="RAM used"
        value={node.UsedMemoryBytes}
        max={node.MemoryBytes}
        text={unknown(node.UsedMemoryBytes)}
      />
      <Meter
        label="Disk used"
        value={node.UsedDiskBytes}
        max={node.DiskBytes}
        text={unknown(node.UsedDiskBytes)}
      />
      <Meter label="CPU reserved" value={node.ReservedNanoCPUs} max={node.NanoCPUs} />
      <Meter label="RAM reserved" value={node.ReservedMemoryBytes} max={node.MemoryBytes} />
    </div>
  );
}
