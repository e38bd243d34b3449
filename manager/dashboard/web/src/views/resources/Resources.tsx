// The views of images, volumes, networks, secrets and configs.
import { path, post } from "@/api/client";
import { may } from "@/api/session";
import { useGet } from "@/api/useGet";
import { link, navigate, type ViewProps } from "@/router";
import { ActionButton, Badge, Dialog, Field, Loaded } from "@/ui";
import { DRIVER, HOSTS, InventoryPage, type Row, SIZE } from "./InventoryPage";

const NO_WAY_BACK = "Its content is lost, and no version that has used it can be restored.";
const MINOR_HOSTS = { ...HOSTS, minor: true };

export function Images() {
  return (
    <InventoryPage
      title="Images"
      columns={[MINOR_HOSTS, SIZE]}
      loss="Unless a registry has it, it has to be built again."
    />
  );
}

export function Volumes() {
  return <InventoryPage title="Volumes" columns={[HOSTS, DRIVER]} loss="Its data is lost." />;
}

export function Networks() {
  return <InventoryPage title="Networks" columns={[MINOR_HOSTS, DRIVER]} loss="Its addresses become free." />;
}

export function Secrets() {
  return (
    <InventoryPage
      title="Secrets"
      columns={[]}
      loss={NO_WAY_BACK}
      name={payloadName}
      actions={(reload) => <Create kind="secret" reload={reload} />}
    />
  );
}

export function Configs({ parts: [open] }: ViewProps) {
  const name = (row: Row) =>
    may("deployer") ? <a href={link("configs", row.ID)}>{payloadName(row)}</a> : payloadName(row);
  return (
    <>
      <InventoryPage
        title="Configs"
        columns={[SIZE]}
        loss={NO_WAY_BACK}
        name={name}
        actions={(reload) => <Create kind="config" reload={reload} />}
      />
      {open && may("deployer") && <Content id={open} />}
    </>
  );
}

function payloadName({ Name, Detail }: Row) {
  return (
    <>
      {Name} {Detail && <Badge>{Detail}</Badge>}
    </>
  );
}

function Content({ id }: { id: string }) {
  const config = useGet<{ Spec: { Name: string; Data: string } }>(path`/configs/${id}`);
  const text = (data: string) =>
    new TextDecoder().decode(Uint8Array.from(atob(data), (byte) => byte.charCodeAt(0)));
  return (
    <Dialog title={config.data?.Spec.Name ?? "Config"} wide onClose={() => navigate(link("configs"))}>
      <Loaded from={config}>{({ Spec }) => <pre tabIndex={0}>{text(Spec.Data)}</pre>}</Loaded>
    </Dialog>
  );
}

function Create({ kind, reload }: { kind: "secret" | "config"; reload: () => void }) {
  const create = (fields: FormData) => {
    const content = new TextEncoder().encode(String(fields.get("content")));
    const Data = btoa(Array.from(content, (byte) => String.fromCharCode(byte)).join(""));
    return post(`/${kind}s/create`, { Name: String(fields.get("name")).trim(), Data }).then(reload);
  };
  const form = (
    <>
      <Field label="Name">
        <input name="name" autocapitalize="off" required />
      </Field>
      <Field label="Content" hint={kind === "secret" ? "It is never shown again." : undefined}>
        <textarea name="content" class="mono" rows={8} spellcheck={false} autocomplete="off" required />
      </Field>
    </>
  );
  return (
    <ActionButton
      label="Create"
      title={`Create a ${kind}`}
      needs={kind === "config" ? "deployer" : "admin"}
      kind="primary"
      confirm={form}
      run={create}
      done={`Created the ${kind}`}
    />
  );
}
