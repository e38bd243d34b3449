// Domains with their DNS check and the state of their certificate.
import type { ComponentChildren } from "preact";
import { path, post } from "@/api/client";
import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import { type Fetched, useGet, usePolled } from "@/api/useGet";
import type { CertificateStatus, DnsCheck, DomainList, DomainStatus } from "@/api/wire/api.apps.domains";
import type { IngressStatus } from "@/api/wire/ingress.api";
import { sentence } from "@/format";
import { ActionButton, Ago, Badge, Field, Notice, type Tone, withCode } from "@/ui";
import { Endpoints } from "@/views/services/ServiceTable";

export const INGRESS = "/shoal/v1/ingress";
const RECHECK_MS = 10_000;
const DNS_STATES: Record<DnsCheck["State"], [Tone, string]> = {
  ok: ["good", "points here"],
  partly: ["warn", "partly elsewhere"],
  elsewhere: ["warn", "points elsewhere"],
  unknown: ["plain", "unknown"],
  missing: ["bad", "no record"],
};
const CERTIFICATE_TONES: Record<CertificateStatus["State"], Tone> = {
  ready: "good",
  pending: "busy",
  failing: "bad",
  expired: "bad",
  unused: "plain",
};

/** Fetches domains, and checks again while a DNS record or a certificate is still to come. */
export function useDomains(route: string): Fetched<DomainList> {
  const isWaiting = ({ DNS, Certificate, Problem }: DomainStatus) =>
    ["missing", "unknown"].includes(DNS.State) || Certificate?.State === "pending" || Problem !== "";
  return usePolled<DomainList>(route, useLive().revisions?.Objects, RECHECK_MS, ({ Domains }) =>
    Domains.some(isWaiting),
  );
}

export function CertificateState({ certificate: { State, Source } }: { certificate: CertificateStatus }) {
  if (State === "ready" && Source === "cluster") return <Badge tone="warn">not trusted</Badge>;
  return <Badge tone={CERTIFICATE_TONES[State]}>{State}</Badge>;
}

export function certificateDetail({
  Issuer,
  NotAfter,
  Message,
  Source,
}: CertificateStatus): ComponentChildren {
  if (Message) return sentence(Message);
  if (Source === "cluster") return "Signed by the cluster's own CA, so browsers warn.";
  return (
    NotAfter && (
      <>
        {Issuer && `${Issuer}, `}expires <Ago time={NotAfter} />
      </>
    )
  );
}

export function RetryCertificate({ certificate: { Name, State } }: { certificate: CertificateStatus }) {
  if (!["failing", "expired"].includes(State)) return null;
  const retry = () => post(path`/shoal/v1/ingress/certificates/${Name}/retry`);
  return (
    <ActionButton label="Retry" needs="deployer" done={`Ordering a certificate for ${Name}`} run={retry} />
  );
}

export function DomainRow({ domain, action }: { domain: DomainStatus; action: ComponentChildren }) {
  const { Name, URL, Service, Port, DNS, Certificate, Problem, RedirectsTo } = domain;
  const [tone, state] = DNS_STATES[DNS.State];
  return (
    <li class="column" aria-label={Name}>
      <div class="row spread">
        <div class="row">
          <strong>
            <Endpoints endpoints={[URL]} />
          </strong>
          {RedirectsTo && <span class="muted">redirects to {RedirectsTo}</span>}
          {Service && !RedirectsTo && (
            <span class="muted">
              → {Service}
              {Port > 0 && `:${Port}`}
            </span>
          )}
        </div>
        <div class="row">
          {Certificate && <RetryCertificate certificate={Certificate} />}
          {action}
        </div>
      </div>
      <dl class="checks">
        <dt>DNS</dt>
        <dd>
          <Badge tone={tone}>{state}</Badge> {withCode(sentence(DNS.Message) || DNS.Addresses.join(", "))}
        </dd>
        <dt>Certificate</dt>
        <dd>
          {Certificate ? (
            <>
              <CertificateState certificate={Certificate} /> {certificateDetail(Certificate)}
            </>
          ) : (
            <Badge>none</Badge>
          )}
        </dd>
      </dl>
      {Problem && <Notice tone="bad">{sentence(Problem)}</Notice>}
    </li>
  );
}

export function DomainField({
  list,
  hint,
  required,
}: {
  list?: DomainList;
  hint?: string;
  required?: boolean;
}) {
  const advice = useGet<IngressStatus>(INGRESS).data?.Advice;
  const records = list?.Addresses.length ? `Point its DNS records to ${list.Addresses.join(", ")}.` : hint;
  return (
    <Field label="Domain" hint={advice ? withCode(advice) : records}>
      <input
        name="Domain"
        placeholder="app.example.com"
        inputMode="url"
        autocapitalize="off"
        autocomplete="off"
        required={required}
      />
    </Field>
  );
}

/** Asks an admin for the email address that turns on Let's Encrypt. */
export function EmailField() {
  if (!hasRole("admin")) return null;
  return (
    <Field
      label="Email for Let's Encrypt"
      hint="Turns on trusted certificates for all domains, and accepts the terms of Let's Encrypt. Without it, browsers warn."
    >
      <input name="Email" type="email" placeholder="you@example.com" />
    </Field>
  );
}
