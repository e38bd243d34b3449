// The views of images, networks, secrets and configs.
import { path, post } from "@/api/client";
import { hasRole } from "@/api/session";
import { useGet } from "@/api/useGet";
import { base64 } from "@/format";
import { link, navigate, type ViewProps } from "@/router";
import { ActionButton, Badge, Dialog, Field, Loaded } from "@/ui";
import { DRIVER, NODES, InventoryPage, type Row, SIZE } from "./InventoryPage";

const CONTENT_LOSS =
  "Its content will be lost, and you will not be able to roll back to a version that used it.";
const MINOR_NODES = { ...NODES, minor: true };

export function Images() {
  return (
    <InventoryPage
      title="Images"
      columns={[MINOR_NODES, SIZE]}
      loss="If it is not in a registry, you will have to build it again."
    />
  );
}

export function Networks() {
  return (
    <InventoryPage
      title="Networks"
      columns={[MINOR_NODES, DRIVER]}
      loss="Its IP addresses will be released."
    />
  );
}

export function Secrets() {
  return (
    <InventoryPage
      title="Secrets"
      columns={[]}
      loss={CONTENT_LOSS}
      name={nameWithDetail}
      actions={(reload) => <Create kind="secret" reload={reload} />}
    />
  );
}

export function Configs({ parts: [open] }: ViewProps) {
  const name = (row: Row) =>
    hasRole("deployer") ? <a href={link("configs", row.ID)}>{nameWithDetail(row)}</a> : nameWithDetail(row);
  return (
    <>
      <InventoryPage
        title="Configs"
        columns={[SIZE]}
        loss={CONTENT_LOSS}
        name={name}
        actions={(reload) => <Create kind="config" reload={reload} />}
      />
      {open && hasRole("deployer") && <Content id={open} />}
    </>
  );
}

function nameWithDetail({ Name, Detail }: Row) {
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
    const Data = base64(String(fields.get("content")));
    return post(`/${kind}s/create`, { Name: String(fields.get("name")).trim(), Data }).then(reload);
  };
  const form = (
    <>
      <Field label="Name">
        <input name="name" autocapitalize="off" required />
      </Field>
      <Field
        label="Content"
        hint={kind === "secret" ? "You cannot view the content after you create the secret." : undefined}
      >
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
