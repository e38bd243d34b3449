// Apps without services. They keep their history until they are removed.
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import { useGet } from "@/api/useGet";
import type { AppStatus } from "@/api/wire/api.apps.deploys";
import type { Source } from "@/api/wire/api.apps.services";
import { link } from "@/router";
import { Card, Empty, Loaded, Notice, Page } from "@/ui";
import { AppVersions } from "@/views/spec/Versions";
import { RemoveApp } from "./RemoveApp";
import { useApps } from "./summary";

export function useAllApps() {
  return useGet<AppStatus[]>("/shoal/v1/apps?all=1", useLive().revisions?.Objects);
}

export function RemovedApps() {
  const listed = new Set(useApps().map(({ name }) => name));
  const removed = (useAllApps().data ?? []).filter(
    ({ Name, Services }) => !Services?.length && !listed.has(Name),
  );
  if (!removed.length) return null;
  return (
    <p class="row muted">
      Apps without services:
      {removed.map(({ Name }) => (
        <a key={Name} href={link("stacks", Name)}>
          {Name}
        </a>
      ))}
    </p>
  );
}

export function RemovedApp({ name }: { name: string }) {
  const apps = useAllApps();
  const isKnown = apps.data?.some(({ Name }) => Name === name);
  return (
    <Page title={name} parents={[["Apps", link("stacks")]]} actions={isKnown && <RemoveApp name={name} />}>
      <Loaded from={apps}>
        {() =>
          isKnown ? (
            <>
              <Notice>This app has no services. Roll back to a version to restore them.</Notice>
              <AppVersions app={name} />
              {hasRole("deployer") && <Files name={name} />}
            </>
          ) : (
            <Empty>App not found. It may have been removed.</Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

function Files({ name }: { name: string }) {
  return (
    <Loaded from={useGet<Source>(path`/shoal/v1/apps/${name}/source`)}>
      {({ Name, Text, Others }) => (
        <>
          {Object.entries({ [Name || "Compose file"]: Text, ...Others }).map(([file, text]) => (
            <Card key={file} title={file}>
              <figure class="difference mono" tabIndex={0}>
                {text.split("\n").map((line) => (
                  <div>{line || " "}</div>
                ))}
              </figure>
            </Card>
          ))}
        </>
      )}
    </Loaded>
  );
}
