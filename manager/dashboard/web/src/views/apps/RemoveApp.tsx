// Removes an app, after showing what the manager would delete and keep.
import { useState } from "preact/hooks";
import { call, path } from "@/api/client";
import { acceptingShown, callAsking } from "@/api/forcing";
import { Result } from "@/api/result";
import { useGet } from "@/api/useGet";
import type { AppRemoval } from "@/api/wire/api.apps.deploys";
import { plural } from "@/format";
import { link, navigate } from "@/router";
import { ActionButton, Checkbox, Field, Loaded, Notice, textOf, withCode } from "@/ui";
import { ConsentFields } from "@/views/spec/Risks";

const removalWarnings = ({ IsIncomplete, IsStopping, Unconfirmed }: AppRemoval) => [
  ...(IsIncomplete ? ["Not every volume could be deleted"] : []),
  ...(IsStopping ? [Unconfirmed || "Some tasks have not stopped yet"] : []),
];

export function RemoveApp({ name }: { name: string }) {
  const run = async (fields: FormData) => {
    const withVolumes = fields.has("Volumes");
    if (withVolumes && textOf(fields, "Name") !== name) throw new Error(`Type ${name} to delete its data.`);
    // With `plan`, the manager refuses any loss that the form has not shown, also before it has loaded.
    const route = path`/shoal/v1/apps/${name}?volumes=${Number(withVolumes)}&confirmed=plan`;
    const removal = (await callAsking("DELETE", acceptingShown(route, fields))) as AppRemoval;
    const kept = keptVolumes(removal);
    navigate(link("stacks"));
    return new Result(
      `Removed ${name}${kept.length ? `. Volumes kept: ${kept.join(", ")}` : ""}`,
      removalWarnings(removal),
    );
  };
  return (
    <ActionButton
      label="Remove"
      title={`Remove ${name}`}
      needs="deployer"
      kind="danger"
      confirm={<Effects name={name} />}
      run={run}
    />
  );
}

/** A review app is always removed with its data. `of` is the app that it copies. */
export function RemoveReview({ name, of }: { name: string; of: string }) {
  const run = async () => {
    const removal = await call<AppRemoval>("DELETE", path`/shoal/v1/apps/${name}?volumes=1`);
    navigate(link("stacks", of));
    return new Result(
      removal.IsStopping ? `${name} is being removed` : `Removed ${name}`,
      removalWarnings(removal),
    );
  };
  return (
    <ActionButton
      label="Remove"
      title={`Remove ${name}`}
      needs="deployer"
      kind="danger"
      confirm={<p>This deletes the review app with the data in its volumes.</p>}
      run={run}
    />
  );
}

const lostVolumes = ({ Volumes = [], OutsideFiles = {} }: AppRemoval) =>
  Volumes.filter((volume) => !OutsideFiles[volume]);

const keptVolumes = ({ KeptVolumes = [], VolumeNotes = {} }: AppRemoval) =>
  KeptVolumes.map((volume) => (VolumeNotes[volume] ? `${volume} (${VolumeNotes[volume]})` : volume));

function Effects({ name }: { name: string }) {
  const [withVolumes, setWithVolumes] = useState(false);
  const removal = useGet<AppRemoval>(path`/shoal/v1/apps/${name}/removal`);
  const full = useGet<AppRemoval>(withVolumes ? path`/shoal/v1/apps/${name}/removal?volumes=1` : null);
  return (
    <Loaded from={removal}>
      {({
        Services = [],
        Objects = [],
        Versions = 0,
        KeptObjects = [],
        KeptOthers = [],
        KeptSettings = [],
        KeptVolumes = [],
        VolumeNotes = {},
        SourceNote,
        Warnings = [],
        Confirmations = [],
      }) => (
        <>
          <ConsentFields values={Confirmations} />
          {Warnings.map((warning) => (
            <Notice key={warning} tone="bad">
              <span>{withCode(warning)}.</span>
            </Notice>
          ))}
          <p>This deletes the app with its domains, and cannot be undone:</p>
          <ul>
            {Services.length > 0 && (
              <li>
                {plural(Services.length, "service")}: {Services.join(", ")}
              </li>
            )}
            {Objects.length > 0 && <li>{Objects.join(", ")}</li>}
            {withVolumes && KeptSettings.length > 0 && <li>{KeptSettings.join(", ")}</li>}
            <li>{plural(Versions, "version")}</li>
          </ul>
          {SourceNote && <p class="muted">Kept: {withCode(SourceNote)}.</p>}
          {KeptOthers.map((item) => (
            <p key={item} class="muted">
              Kept: {withCode(item)}.
            </p>
          ))}
          {KeptObjects.length > 0 && (
            <p class="muted">Kept, because others use them: {KeptObjects.join(", ")}.</p>
          )}
          {!withVolumes && KeptSettings.length > 0 && (
            <p class="muted">Kept, because its data may need them: {KeptSettings.join(", ")}.</p>
          )}
          {KeptVolumes.length > 0 && (
            <>
              {!withVolumes && (
                <p>Its volumes are kept: {keptVolumes({ KeptVolumes, VolumeNotes }).join(", ")}.</p>
              )}
              <Checkbox
                key="volumes"
                name="Volumes"
                label="Also delete its volumes"
                onChange={setWithVolumes}
              />
            </>
          )}
          {withVolumes && (
            <Loaded from={full}>
              {(data) => (
                <>
                  <ConsentFields values={data.Confirmations ?? []} />
                  {lostVolumes(data).length > 0 && (
                    <Notice tone="bad">The data in {lostVolumes(data).join(", ")} will be lost.</Notice>
                  )}
                  {Object.entries(data.OutsideFiles ?? {}).map(([volume, fate]) => (
                    <p key={volume}>
                      Removes {volume}; {fate}.
                    </p>
                  ))}
                  {keptVolumes(data).length > 0 && <p class="muted">Kept: {keptVolumes(data).join(", ")}.</p>}
                  <Field label={`Type ${name} to confirm`}>
                    <input name="Name" autocapitalize="off" autocomplete="off" required />
                  </Field>
                </>
              )}
            </Loaded>
          )}
        </>
      )}
    </Loaded>
  );
}
