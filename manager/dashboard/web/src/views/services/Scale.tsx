import { useState } from "preact/hooks";
import { get, path } from "@/api/client";
import type { ServiceRow } from "@/api/wire/api.live_state";
import { acceptingShown, callAsking } from "@/api/forcing";
import type { RiskyChange } from "@/api/wire/api.apps.services";
import { useGet } from "@/api/useGet";
import { ActionButton, Field, Notice } from "@/ui";
import { ConsentFields, Risks } from "@/views/spec/Risks";

const risksPath = (id: string, replicas: number) =>
  path`/shoal/v1/services/${id}/risks?replicas=${`${replicas}`}`;

export function Scale({ service, shortcut }: { service: ServiceRow; shortcut?: string }) {
  const { ID, Name, CandidateOf } = service;
  if (CandidateOf) return null; // its canary chooses the replicas
  const scale = async (fields: FormData) => {
    const Replicas = Number(fields.get("replicas"));
    // The user can press Enter before the warning has loaded.
    const risks = await get<RiskyChange[]>(risksPath(ID, Replicas));
    if (risks.length && !fields.has("confirmed"))
      throw new Error("Nothing was changed. Read the warning, then press Scale again.");
    await callAsking("POST", acceptingShown(path`/shoal/v1/services/${ID}/change`, fields), { Replicas });
  };
  return (
    <ActionButton
      label="Scale"
      title={`Scale ${Name}`}
      needs="deployer"
      shortcut={shortcut}
      done={`Scaling ${Name}`}
      confirm={<Fields service={service} />}
      run={scale}
    />
  );
}

function Fields({ service: { ID, Desired, Scaling } }: { service: ServiceRow }) {
  const [replicas, setReplicas] = useState(Desired);
  const risks = useGet<RiskyChange[]>(replicas !== Desired ? risksPath(ID, replicas) : null).data ?? [];
  return (
    <>
      <Field label="Replicas" hint="Set to 0 to stop the service without removing it.">
        <input
          name="replicas"
          type="number"
          min={0}
          defaultValue={`${Desired}`}
          required
          onFocus={(event) => event.currentTarget.select()}
          onInput={(event) => setReplicas(Number(event.currentTarget.value))}
        />
      </Field>
      {Scaling && !Scaling.Manual && (
        <Notice tone="warn">This pauses autoscaling until you resume it.</Notice>
      )}
      <Risks risks={risks} />
      <ConsentFields values={risks.map((risk) => risk.ID)} />
    </>
  );
}
