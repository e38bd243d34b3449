// Whose logs or charts are shown: what the page is about, narrowed by the user's choice.
import { useLive } from "@/api/live";
import { useQuery } from "@/router";

export interface Scope {
  service?: string;
  app?: string;
  task?: string;
  node?: string;
}

/** A query without its empty values. */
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
          label="Host"
          options={[["", "All hosts"], ...nodes.map(({ ID, Name }): Option => [ID, Name])]}
        />
      )}
    </>
  );
}

export type Option = [value: string, text: string];

/** Sets one value of the link. A link may have one that is not offered, such as a removed service. */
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
