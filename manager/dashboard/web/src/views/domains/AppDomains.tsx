// The domains of one app.
import { path } from "@/api/client";
import { hasRole } from "@/api/session";
import type { DomainChange, DomainList, DomainStatus } from "@/api/wire/api.apps.domains";
import { link } from "@/router";
import { Card, Empty, Field, Loaded, Notice, textOf } from "@/ui";
import { type App, serviceNames } from "@/views/apps/summary";
import { SettingsButton } from "@/views/settings/SettingsButton";
import { DomainField, DomainRow, EmailField, useDomains } from "./DomainRows";

export default function AppDomains(app: App) {
  const route = path`/shoal/v1/apps/${app.name}/domains`;
  const list = useDomains(route);
  const added = (fields: FormData): Partial<DomainChange> => {
    const port = textOf(fields, "Port");
    return {
      Add: [textOf(fields, "Domain").replace(/\/$/, "") + (port && `:${port}`)],
      Service: textOf(fields, "Service"),
      Email: textOf(fields, "Email"),
    };
  };
  const removal = ({ Name, URL, Source }: DomainStatus) =>
    Source === "Compose file" ? (
      <a class="muted" href={hasRole("deployer") ? link("stacks", app.name, "spec") : undefined}>
        Set in the Compose file
      </a>
    ) : (
      <SettingsButton
        app={app}
        label="Remove"
        title={`Remove ${Name}`}
        kind="danger"
        route={route}
        body={() => ({ Remove: [Name] })}
        confirm={<p>Visitors will no longer be able to reach {URL}.</p>}
        onEnd={list.reload}
      />
    );
  const actions = (
    <>
      {Boolean(list.data?.Domains.length) && <button onClick={list.reload}>Check again</button>}
      <SettingsButton
        app={app}
        label="Add domain"
        kind="primary"
        shortcut="n"
        route={route}
        body={added}
        confirm={<Fields app={app} list={list.data} />}
        onEnd={list.reload}
      />
    </>
  );
  return (
    <Card
      title="Domains"
      about="Each domain gets HTTPS, and stays with the app across deploys and rollbacks."
      actions={actions}
    >
      <Loaded from={list}>
        {(data) =>
          data.Domains.length ? (
            <>
              <IngressNotice {...data} />
              <ul class="entries" aria-label="Domains">
                {data.Domains.map((domain) => (
                  <DomainRow key={domain.Name} domain={domain} action={removal(domain)} />
                ))}
              </ul>
            </>
          ) : (
            <Empty>No domains yet.</Empty>
          )
        }
      </Loaded>
    </Card>
  );
}

function IngressNotice({ IsIngressOn, HasAcme, Domains }: DomainList) {
  const isUntrusted = !HasAcme && Domains.some(({ Certificate }) => Certificate?.Source === "cluster");
  if (IsIngressOn && !isUntrusted) return null;
  return (
    <Notice tone="warn">
      {IsIngressOn ? "Let's Encrypt is off. " : "The ingress is off, so no domain is served. "}
      {hasRole("admin") ? (
        <a href={`${link("domains")}?ingress=1`}>Turn it on</a>
      ) : (
        "An admin can turn it on."
      )}
    </Notice>
  );
}

function Fields({ app, list }: { app: App; list?: DomainList }) {
  return (
    <>
      <DomainField list={list} required />
      <div class="fields">
        <Field label="Service">
          <select name="Service">
            <option value="">The app's web service</option>
            {serviceNames(app).map((name) => (
              <option>{name}</option>
            ))}
          </select>
        </Field>
        <Field label="Container port">
          <input name="Port" type="number" min={1} max={65535} placeholder="The exposed port" />
        </Field>
      </div>
      {list && !list.HasAcme && <EmailField />}
    </>
  );
}
