// The certificates of all domains, the dashboard's own domain, and how visitors reach the ingress.
import { call, get, path, post, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import { useGet } from "@/api/useGet";
import type { CertificateStatus } from "@/api/wire/api.apps.domains";
import type { IngressSpec, IngressStatus } from "@/api/wire/ingress.api";
import { sentence } from "@/format";
import { link } from "@/router";
import {
  ActionButton,
  Badge,
  Card,
  changedTexts,
  type Column,
  Editing,
  Empty,
  Facts,
  Field,
  Loaded,
  Notice,
  openedWith,
  Page,
  Table,
  withCode,
} from "@/ui";
import { DnsRecords } from "./DnsRecords";
import {
  CertificateState,
  certificateDetail,
  DomainField,
  DomainRow,
  EmailField,
  INGRESS,
  RetryCertificate,
  useDomains,
} from "./DomainRows";
import { FloatingIP } from "./FloatingIP";

const CERTIFICATES = "/shoal/v1/ingress/certificates";
const OWN_DOMAIN = "/shoal/v1/dashboard/domain";

export default function Domains() {
  return (
    <Page title="Domains" subtitle="To give an app a domain, open the app's Domains tab.">
      <Certificates />
      {hasRole("admin") && <DashboardDomain />}
      <Ingress />
      <FloatingIP />
      <DnsRecords />
    </Page>
  );
}

function Certificates() {
  const { revisions, services } = useLive();
  const list = useGet<CertificateStatus[]>(CERTIFICATES, revisions?.Objects);
  const servedBy = ({ Name }: CertificateStatus) => {
    const service = services.find(({ Urls }) => Urls.some((url) => url.split(/[/:]+/)[1] === Name));
    if (!service) return null;
    const url = service.App ? link("stacks", service.App, "domains") : link("services", service.Name);
    return <a href={url}>{service.App || service.Name}</a>;
  };
  const buttons = (certificate: CertificateStatus) => (
    <div class="row">
      <RetryCertificate certificate={certificate} />
      {certificate.Source === "own" && (
        <ActionButton
          label="Remove"
          title={`Remove your certificate for ${certificate.Name}`}
          needs="admin"
          kind="danger"
          confirm={<p>Its private key is deleted, and Shoal issues or orders a certificate instead.</p>}
          run={() => remove(CERTIFICATES + path`/${certificate.Name}`).then(list.reload)}
        />
      )}
    </div>
  );
  const columns: Column<CertificateStatus>[] = [
    { title: "Domain", sort: ({ Name }) => Name, cell: ({ Name }) => Name },
    { title: "App", cell: servedBy },
    {
      title: "Certificate",
      sort: ({ State }) => State,
      cell: (row) => <CertificateState certificate={row} />,
    },
    { title: "Details", minor: true, cell: (row) => <span class="muted">{certificateDetail(row)}</span> },
    { title: "", right: true, cell: buttons },
  ];
  const upload = (
    <ActionButton
      label="Add your own"
      title="Add your own certificate"
      submit="Add"
      needs="admin"
      done="Added the certificate"
      confirm={
        <Field
          label="Certificate and key"
          hint="The certificate, its intermediates and its private key, in PEM format."
        >
          <textarea name="Pem" class="mono" rows={8} spellcheck={false} autocomplete="off" required />
        </Field>
      }
      run={(fields) => post(CERTIFICATES, Object.fromEntries(fields)).then(list.reload)}
    />
  );
  return (
    <Card title="Certificates" actions={upload}>
      <Loaded from={list}>
        {(rows) => (
          <Table
            label="Certificates"
            rows={rows}
            columns={columns}
            rowKey={({ Name }) => Name}
            empty="No domains yet."
          />
        )}
      </Loaded>
    </Card>
  );
}

function DashboardDomain() {
  const list = useDomains(OWN_DOMAIN);
  const [domain] = list.data?.Domains ?? [];
  const set = (
    <ActionButton
      label={domain ? "Change domain" : "Set domain"}
      title="Serve the dashboard on a domain"
      submit="Save"
      needs="admin"
      confirm={
        <>
          <DomainField list={list.data} required />
          {list.data && !list.data.HasAcme && <EmailField />}
        </>
      }
      run={(fields) => call("PUT", OWN_DOMAIN, Object.fromEntries(fields)).then(list.reload)}
    />
  );
  const removal = (
    <ActionButton
      label="Remove"
      title="Remove the dashboard's domain"
      needs="admin"
      kind="danger"
      confirm={
        <p>
          {domain?.URL} stops working. To sign in at a manager's own port, run <code>shoal dashboard</code>.
        </p>
      }
      run={() => remove(OWN_DOMAIN).then(list.reload)}
    />
  );
  return (
    <Card
      title="Dashboard domain"
      about="Serves this dashboard on port 443 with a trusted certificate. No app can use this domain."
      actions={set}
    >
      <Loaded from={list}>
        {() =>
          domain ? (
            <ul class="entries">
              <DomainRow domain={domain} action={removal} />
            </ul>
          ) : (
            <Empty>The dashboard has no domain.</Empty>
          )
        }
      </Loaded>
    </Card>
  );
}

const listed = (texts: string[] = []) => texts.length > 0 && <code>{texts.join(", ")}</code>;

function Ingress() {
  const { revisions, services } = useLive();
  const proxy = services.find(({ Name }) => Name === "shoal-ingress");
  const status = useGet<IngressStatus>(INGRESS, [revisions?.Objects, proxy?.Running, proxy?.State].join());
  return (
    <Loaded from={status}>
      {({ On, Spec, Hosts, Problems, Proxies, Advice }) => {
        const save = async (fields: FormData) => {
          const changed = changedTexts(fields, openedWith<IngressSpec>(fields), [
            "Email",
            "AcmeDirectory",
            "NodeLabel",
          ]);
          const latest = await get<IngressStatus>(INGRESS); // the route takes all settings
          await post(INGRESS, { ...latest.Spec, ...changed });
          status.reload();
        };
        const edit = (
          <ActionButton
            label={On ? "Edit settings" : "Turn on"}
            title="Ingress settings"
            submit={On ? "Save" : "Turn on"}
            needs="admin"
            openedBy="ingress"
            confirm={<Editing value={Spec}>{(opened) => <IngressFields {...opened} />}</Editing>}
            run={save}
          />
        );
        const addresses = [...new Set(Hosts.flatMap(({ PublicAddresses }) => PublicAddresses))];
        return (
          <Card title="Ingress" about="Routes ports 80 and 443 to services by domain." actions={edit}>
            <Facts
              facts={{
                State: <Badge tone={On ? "good" : "plain"}>{On ? "on" : "off"}</Badge>,
                "Certificates from":
                  Spec.AcmeDirectory || (Spec.Email ? "Let's Encrypt" : "The cluster's own CA"),
                Email: Spec.Email,
                "IP addresses of the nodes": listed(addresses),
                "Trusted proxies": listed(Proxies.TrustedProxies),
                "PROXY protocol from": listed(Proxies.ProxyProtocol),
              }}
            />
            {Advice && <p>{withCode(Advice)}</p>}
            {!Proxies.TrustedProxies.length && !Proxies.ProxyProtocol.length && (
              <p class="muted">
                No proxy is trusted. Behind an HTTP proxy or a CDN:{" "}
                <code>shoal ingress on --trusted-proxy CIDR</code>
              </p>
            )}
            {Proxies.Warnings.map((text) => (
              <Notice tone="warn">{sentence(text)}</Notice>
            ))}
            {Hosts.filter(({ State }) => ["failed", "starting"].includes(State)).map(
              ({ Name, State, Message }) => (
                <Notice tone={State === "failed" ? "bad" : "busy"}>
                  {Name}: {sentence(Message || State)}
                </Notice>
              ),
            )}
            {Problems.map(({ Service, Message }) => (
              <Notice tone="warn">
                {Service}: {sentence(Message)}
              </Notice>
            ))}
          </Card>
        );
      }}
    </Loaded>
  );
}

function IngressFields({ Email, AcmeDirectory, NodeLabel }: IngressSpec) {
  return (
    <>
      <Field
        label="Email for Let's Encrypt"
        hint="Turns on trusted certificates, and accepts the terms of Let's Encrypt."
      >
        <input name="Email" type="email" defaultValue={Email} placeholder="you@example.com" />
      </Field>
      <Field label="ACME directory" hint="Leave empty for Let's Encrypt.">
        <input name="AcmeDirectory" type="url" defaultValue={AcmeDirectory} />
      </Field>
      <Field label="Node label" hint="Only nodes with this label run the ingress. Leave empty for all nodes.">
        <input name="NodeLabel" defaultValue={NodeLabel} placeholder="KEY=VALUE" autocapitalize="off" />
      </Field>
    </>
  );
}
