import { useState } from "preact/hooks";
import { path, post, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { auth, beginSession, may, type Role, type Session, session } from "@/api/session";
import { useGet } from "@/api/useGet";
import type { AccessStatus, OidcSettings, UserStatus } from "@/api/wire/access.api";
import { dateAndTime } from "@/format";
import { ActionButton, Badge, Card, type Column, Copy, Facts, Field, Loaded, Page, Table } from "@/ui";

const ROLES: Record<Role, string> = {
  viewer: "Sees states and logs, without secrets",
  deployer: "Runs services, without power over hosts",
  admin: "May do everything, as root on every host",
};

export default function Users() {
  const access = useGet<AccessStatus>(may("admin") ? "/shoal/v1/access" : null, useLive().revisions?.Objects);
  const add = (fields: FormData) =>
    post("/shoal/v1/access/users", Object.fromEntries(fields)).then(access.reload);
  return (
    <Page
      title="Users"
      actions={
        <ActionButton
          label="Add user"
          kind="primary"
          needs="admin"
          shortcut="n"
          confirm={<UserFields />}
          run={add}
        />
      }
    >
      {session.value && <Account {...session.value} />}
      {may("admin") && (
        <Loaded from={access}>
          {({ users, oidc }) => (
            <>
              <Card title="Accounts">
                <Table
                  label="Users"
                  rows={users}
                  rowKey={(user) => user.name}
                  columns={columns(access.reload)}
                  empty="No users yet: only one-time addresses lead here."
                />
              </Card>
              <Card title="Docker from outside">
                <p class="muted">
                  This makes a client certificate, and prints the command for a Docker context:
                </p>
                <Copy text="shoal access add NAME --role deployer" />
              </Card>
              <SingleSignOn oidc={oidc} />
            </>
          )}
        </Loaded>
      )}
    </Page>
  );
}

function Account({ name, role, expires, hasPassword }: Session) {
  const fields = (
    <>
      <Field label="Current password">
        <input name="password" type="password" autocomplete="current-password" required />
      </Field>
      <Field label="New password" hint="At least 8 characters. Your other sessions end.">
        <input name="newPassword" type="password" autocomplete="new-password" required />
      </Field>
    </>
  );
  const change = (given: FormData) => auth<Session>("password", Object.fromEntries(given)).then(beginSession);
  return (
    <Card
      title="You"
      actions={
        hasPassword && (
          <ActionButton
            label="Change password"
            needs="viewer"
            confirm={fields}
            run={change}
            done="Password changed"
          />
        )
      }
    >
      <Facts
        facts={{
          Name: name,
          Role: role,
          Rights: ROLES[role],
          "Signed in until": dateAndTime(expires),
        }}
      />
    </Card>
  );
}

function columns(reload: () => void): Column<UserStatus>[] {
  const actions = (user: UserStatus) => {
    const route = path`/shoal/v1/access/users/${user.name}`;
    return (
      <>
        <ActionButton
          label="Change"
          title={`Change ${user.name}`}
          needs="admin"
          confirm={<UserFields user={user} />}
          run={(fields) => post(route, Object.fromEntries(fields)).then(reload)}
        />{" "}
        <ActionButton
          label="Remove"
          title={`Remove ${user.name}`}
          kind="danger"
          needs="admin"
          confirm={<p>Their certificate, sessions and open shells end at once.</p>}
          run={() => remove(route).then(reload)}
        />
      </>
    );
  };
  return [
    { title: "Name", cell: (user) => user.name, sort: (user) => user.name },
    { title: "Role", cell: (user) => <Badge>{user.role}</Badge>, sort: (user) => user.role },
    { title: "Password", cell: (user) => (user.hasPassword ? "set" : "none"), minor: true },
    { title: "Certificate", cell: certificate, minor: true },
    { title: "Actions", cell: actions, right: true },
  ];
}

function certificate({ certificateExpires }: UserStatus) {
  if (!certificateExpires) return "none";
  const end = new Date(certificateExpires);
  return end < new Date() ? <Badge tone="bad">expired</Badge> : `until ${dateAndTime(certificateExpires)}`;
}

function UserFields({ user }: { user?: UserStatus }) {
  const [role, setRole] = useState<Role>(user?.role ?? "viewer");
  return (
    <>
      {!user && (
        <Field label="Name">
          <input name="name" autocomplete="off" autocapitalize="none" required />
        </Field>
      )}
      <Field label="Role" hint={ROLES[role]}>
        <select name="role" value={role} onChange={(event) => setRole(event.currentTarget.value as Role)}>
          {Object.keys(ROLES).map((each) => (
            <option>{each}</option>
          ))}
        </select>
      </Field>
      <Field
        label="Password"
        hint={user ? "Empty keeps it. A new one ends their sessions." : "At least 8 characters."}
      >
        <input name="password" type="password" autocomplete="new-password" required={!user} />
      </Field>
    </>
  );
}

function SingleSignOn({ oidc }: { oidc?: OidcSettings | null }) {
  return (
    <Card title="Single sign-on">
      <Facts
        facts={{
          Provider: oidc?.issuer ?? "none",
          Admins: oidc?.admins?.join(", "),
          Deployers: oidc?.deployers?.join(", "),
          Viewers: oidc?.viewers?.join(", "),
          "Unverified email addresses": oidc?.trustEmail ? "trusted" : undefined,
          "Redirect URI": `${location.origin}/auth/oidc/callback`,
        }}
      />
      {!oidc && <Copy text="shoal access oidc --issuer URL --client-id ID --client-secret --admin GROUP" />}
    </Card>
  );
}
