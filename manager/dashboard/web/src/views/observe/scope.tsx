// The scope of logs and charts: the page's service, app, task or node, plus the user's filters.
import { useLive } from "@/api/live";
import { useQuery } from "@/router";

export interface Scope {
  service?: string;
  app?: string;
  task?: string;
  node?: string;
}

/** Builds a query string, omitting empty values. */
export function queryOf(values: object): string {
  return new URLSearchParams(Object.entries(values).filter(([, value]) => value)).toString();
}

export function useScope(page: Scope): Scope {
  const [service] = useQuery("service");
  const [node] = useQuery("node");
  return {
    service: page.service || service,
    app: service ? "" : page.app,
    task: page.task,
    node: page.node || node,
  };
}

export function ScopeChoice({ page }: { page: Scope }) {
  const { services, nodes } = useLive();
  if (page.task) return null;
  const offered = services.filter(({ App }) => !page.app || App === page.app);
  return (
    <>
      {!page.service && (
        <Choice
          name="service"
          label="Service"
          options={[["", "All services"], ...offered.map(({ Name }): Option => [Name, Name])]}
        />
      )}
      {!page.node && (
        <Choice
          name="node"
          label="Node"
          options={[["", "All nodes"], ...nodes.map(({ ID, Name }): Option => [ID, Name])]}
        />
      )}
    </>
  );
}

export type Option = [value: string, text: string];

/** A dropdown for one URL parameter. It also shows an unlisted value, such as a removed service. */
export function Choice({ name, label, options }: { name: string; label: string; options: Option[] }) {
  const [chosen, choose] = useQuery(name);
  return (
    <select aria-label={label} value={chosen} onChange={(event) => choose(event.currentTarget.value)}>
      {options.map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
      {options.every(([value]) => value !== chosen) && <option value={chosen}>{chosen}</option>}
    </select>
  );
}
