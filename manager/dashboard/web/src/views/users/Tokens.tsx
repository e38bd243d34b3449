// Tokens: credentials for CI that are limited to apps.
import { useState } from "preact/hooks";
import { path, post, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { CreatedToken, TokenRequest, TokenStatus } from "@/api/wire/api.tokens";
import { sentence } from "@/format";
import {
  ActionButton,
  Ago,
  Badge,
  Card,
  type Column,
  Copy,
  Dialog,
  Field,
  Loaded,
  Notice,
  Table,
  textOf,
} from "@/ui";
import { AppChoice, chosenApps } from "@/views/apps/AppChoice";

const TOKENS = "/shoal/v1/access/tokens";

export function Tokens() {
  const tokens = useGet<TokenStatus[]>(TOKENS, useLive().revisions?.Objects);
  const [created, setCreated] = useState<CreatedToken>();
  const create = async (fields: FormData) => {
    const request: TokenRequest = {
      Apps: chosenApps(fields),
      Name: textOf(fields, "Name"),
      Role: fields.get("Role") === "viewer" ? "viewer" : "deployer",
      Days: Number(fields.get("Days")) || null,
      Addresses: textOf(fields, "Addresses")
        .split(/[\s,]+/)
        .filter(Boolean),
    };
    setCreated(await post<CreatedToken>(TOKENS, request));
    tokens.reload();
  };
  const columns: Column<TokenStatus>[] = [
    { title: "Name", sort: ({ Name }) => Name, cell: ({ Name }) => Name },
    { title: "Role", minor: true, cell: ({ Role }) => <Badge>{Role}</Badge> },
    { title: "Apps", cell: ({ Apps }) => Apps.join(", ") },
    {
      title: "Created",
      minor: true,
      cell: ({ Created, CreatedBy }) => (
        <>
          <Ago time={Created} />
          {CreatedBy && ` by ${CreatedBy}`}
        </>
      ),
    },
    { title: "Expires", minor: true, cell: expiry },
    {
      title: "",
      right: true,
      cell: ({ Name }) => (
        <ActionButton
          label="Revoke"
          title={`Revoke ${Name}`}
          needs="admin"
          kind="danger"
          confirm={<p>The token stops working at once, also for a deploy that is running.</p>}
          run={() => remove(TOKENS + path`/${Name}`).then(tokens.reload)}
        />
      ),
    },
  ];
  return (
    <Card
      title="Tokens"
      about="A token lets CI deploy some apps, and shows it nothing of the others."
      actions={<ActionButton label="Create token" needs="admin" confirm={<Fields />} run={create} />}
    >
      {created && <Created token={created} onClose={() => setCreated(undefined)} />}
      <Loaded from={tokens}>
        {(rows) => (
          <Table
            label="Tokens"
            rows={rows}
            columns={columns}
            rowKey={({ Name }) => Name}
            empty="No tokens yet."
          />
        )}
      </Loaded>
    </Card>
  );
}

function expiry({ Expires }: TokenStatus) {
  if (!Expires) return "never";
  return Date.parse(Expires) < Date.now() ? <Badge tone="bad">expired</Badge> : <Ago time={Expires} />;
}

function Fields() {
  return (
    <>
      <AppChoice />
      <div class="fields">
        <Field label="Name">
          <input name="Name" placeholder="APP-ci" autocapitalize="off" autocomplete="off" />
        </Field>
        <Field label="Role">
          <select name="Role">
            <option>deployer</option>
            <option>viewer</option>
          </select>
        </Field>
        <Field label="Valid for (days)">
          <input name="Days" type="number" min={1} placeholder="Until revoked" />
        </Field>
        <Field label="Managers' DNS names or IPs">
          <input name="Addresses" placeholder="All managers" autocapitalize="off" autocomplete="off" />
        </Field>
      </div>
    </>
  );
}

function Created({ token, onClose }: { token: CreatedToken; onClose: () => void }) {
  const { Name, Token, Addresses, Port, Warning } = token;
  return (
    <Dialog title={`Token ${Name}`} onClose={onClose}>
      <p>
        Store this in your CI as the secret variable <code>SHOAL_TOKEN</code>.{" "}
        <strong>It is shown only once.</strong>
      </p>
      <div class="token">
        <Copy text={Token} />
      </div>
      <p class="muted">
        <code>shoal deploy</code> then needs no other setup. It connects to port {Port} of{" "}
        {Addresses.join(", ")}.
      </p>
      {Warning && <Notice tone="warn">{sentence(Warning)}</Notice>}
      <footer>
        <button onClick={onClose}>Done</button>
      </footer>
    </Dialog>
  );
}
