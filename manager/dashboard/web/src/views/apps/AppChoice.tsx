// Form fields that choose some apps, or all.
import { useState } from "preact/hooks";
import { Checkbox, checkedOf, Field, textOf } from "@/ui";
import { useApps } from "./summary";

/** `all` is the label of the choice of all apps; without it, the user must name some. */
export function AppChoice({ all, present = [] }: { all?: string; present?: string[] }) {
  const [isAll, setAll] = useState(Boolean(all) && !present.length);
  const names = [...new Set([...present, ...useApps().map(({ name }) => name)])];
  return (
    <>
      <fieldset>
        <legend>Apps</legend>
        {all && <Checkbox name="AllApps" label={all} defaultChecked={isAll} onChange={setAll} />}
        {!isAll &&
          names.map((name) => (
            <Checkbox
              key={name}
              name="Apps"
              value={name}
              label={name}
              defaultChecked={present.includes(name)}
            />
          ))}
      </fieldset>
      {!isAll && (
        <Field label="Apps that are not deployed yet">
          <input
            name="OtherApps"
            placeholder="Names, separated by commas"
            autocapitalize="off"
            autocomplete="off"
          />
        </Field>
      )}
    </>
  );
}

/** The API takes an empty list for all apps, so choosing none is an error. */
export function chosenApps(fields: FormData): string[] {
  if (fields.has("AllApps")) return [];
  const apps = [...checkedOf(fields, "Apps"), ...textOf(fields, "OtherApps").split(/[\s,]+/)].filter(Boolean);
  if (!apps.length) throw new Error("Choose at least one app.");
  return apps;
}

/** Like `chosenApps`, but undefined if the choice is still `present`. */
export function changedApps(fields: FormData, present: string[]): string[] | undefined {
  const apps = chosenApps(fields);
  return [...apps].sort().join() === [...present].sort().join() ? undefined : apps;
}
