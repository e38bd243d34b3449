// The canary options of a change, as `--no-canary`, `--canary` and `--preview` for a deploy.
import { useState } from "preact/hooks";
import { useLive } from "@/api/live";
import type { CanaryOptions } from "@/api/wire/api.apps.canaries";
import type { Preview } from "@/api/wire/api.apps.services";
import { Field, Switch } from "@/ui";
import type { App } from "@/views/apps/summary";

const EFFECTS = {
  Automatic: "Where a canary can run, Shoal compares the versions before it replaces any task.",
  "No canary": "The tasks are replaced at once.",
  Hold: "The new version keeps a share of the visitors until you promote or abort it.",
  Preview: "The new version gets a private URL and no visitors until you promote or abort it.",
};
type Choice = keyof typeof EFFECTS;

/** Form fields for an app's edit that replaces the tasks of a routed service. */
export function CanaryChoice({ preview: { Requests, Changes } }: { preview: Preview }) {
  const app = Requests[0]?.Path.match(/^\/shoal\/v1\/apps\/([^/]+)\/edit$/)?.[1];
  const restarted = Changes.filter(({ Restarts }) => Restarts).map(({ Name }) => `${app}_${Name}`);
  const isRouted = useLive().services.some(({ Name, Urls }) => Urls.length && restarted.includes(Name));
  return app && isRouted ? <Fields options={Object.keys(EFFECTS) as Choice[]} /> : null;
}

/** Form fields for a change of variables, secrets or domains, which cannot be held. */
export function SettingsCanaryChoice({ app }: { app: App }) {
  const isRouted = app.services.some(({ Urls }) => Urls.length);
  return isRouted ? <Fields options={["Automatic", "No canary"]} /> : null;
}

function Fields({ options }: { options: Choice[] }) {
  const [choice, setChoice] = useState<Choice>("Automatic");
  return (
    <>
      <Switch label="Canary" options={options} chosen={choice} onChoose={setChoice} />
      <p class="muted">{EFFECTS[choice]}</p>
      <input type="hidden" name="canary" value={choice} />
      {choice === "Hold" && (
        <Field label="Visitors on the new version (%)">
          <input name="share" type="number" min={1} max={99} defaultValue="10" required />
        </Field>
      )}
    </>
  );
}

/** The part of a request's body for these fields. */
export function canaryOf(fields: FormData): { Canary?: CanaryOptions } {
  const options: Partial<Record<Choice, CanaryOptions>> = {
    "No canary": { Skip: true },
    Hold: { Share: Number(fields.get("share")) },
    Preview: { Preview: true },
  };
  return { Canary: options[fields.get("canary") as Choice] };
}
