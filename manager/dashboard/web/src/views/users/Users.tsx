import { useState } from "preact/hooks";
import { path, post, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { auth, beginSession, hasRole, type Role, type Session, session } from "@/api/session";
import { useGet } from "@/api/useGet";
import type { AccessStatus, OidcSettings, UserStatus } from "@/api/wire/access.api";
import { dateAndTime } from "@/format";
import {
  ActionButton,
  Badge,
  Card,
  type Column,
  Copy,
  Editing,
  Facts,
  Field,
  Loaded,
  openedWith,
  Page,
  Table,
} from "@/ui";
import { AppChoice, changedApps, chosenApps } from "@/views/apps/AppChoice";
import { Tokens } from "./Tokens";

const ROLES: Record<Role, string> = {
  viewer: "Can view status and logs, but not secrets",
  deployer: "Can deploy and manage services, but has no access to the hosts",
  admin: "Has full access, equivalent to root on every host",
};

function userOf(fields: FormData) {
  const { name, role, password } = Object.fromEntries(fields);
  return { name, role, password, Apps: role === "admin" ? [] : chosenApps(fields) };
}

/** A new password must not bring back a role or apps that another admin has just taken away. */
function changesOf(fields: FormData) {
  const opened = openedWith<UserStatus>(fields);
  const { role, password, Apps } = userOf(fields);
  if (role !== opened.role) return { role, password, Apps };
  return { password, Apps: role === "admin" ? undefined : changedApps(fields, opened.Apps) };
}

export default function Users() {
  const access = useGet<AccessStatus>(
    hasRole("admin") ? "/shoal/v1/access" : null,
    useLive().revisions?.Objects,
  );
  const add = (fields: FormData) => post("/shoal/v1/access/users", userOf(fields)).then(access.reload);
  return (
    <Page
      title={hasRole("admin") ? "Users and tokens" : "Account"}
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
      {hasRole("admin") && (
        <Loaded from={access}>
          {({ users, oidc }) => (
            <>
              <Card title="Accounts">
                <Table
                  label="Users"
                  rows={users}
                  rowKey={(user) => user.name}
                  columns={columns(access.reload)}
                  empty="No users yet. Add one to sign in with a password."
                />
              </Card>
              <Tokens />
              <Card title="Command line access">
                <p class="muted">
                  Run this command to create a string for <code>shoal login</code>. It also prints how to
                  create a Docker context:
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

function Account({ name, role, apps, expires, hasPassword }: Session) {
  const fields = (
    <>
      <Field label="Current password">
        <input name="password" type="password" autocomplete="current-password" required />
      </Field>
      <Field label="New password" hint="At least 8 characters. Your other sessions will be signed out.">
        <input name="newPassword" type="password" autocomplete="new-password" required />
      </Field>
    </>
  );
  const change = (given: FormData) => auth<Session>("password", Object.fromEntries(given)).then(beginSession);
  return (
    <Card
      title="Your account"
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
          Apps: apps?.join(", "),
          Permissions: ROLES[role],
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
          label="Edit"
          title={`Edit ${user.name}`}
          needs="admin"
          confirm={<Editing value={user}>{(opened) => <UserFields user={opened} />}</Editing>}
          run={(fields) => post(route, changesOf(fields)).then(reload)}
        />{" "}
        <ActionButton
          label="Remove"
          title={`Remove ${user.name}`}
          kind="danger"
          needs="admin"
          confirm={
            <p>This immediately revokes the user's certificate and closes their sessions and shells.</p>
          }
          run={() => remove(route).then(reload)}
        />
      </>
    );
  };
  return [
    { title: "Name", cell: (user) => user.name, sort: (user) => user.name },
    { title: "Role", cell: (user) => <Badge>{user.role}</Badge>, sort: (user) => user.role },
    { title: "Apps", cell: (user) => user.Apps.join(", ") || <span class="muted">all</span>, minor: true },
    { title: "Password", cell: (user) => (user.hasPassword ? "set" : "none"), minor: true },
    { title: "Certificate", cell: certificate, minor: true },
    { title: "Actions", cell: actions, right: true },
  ];
}

function certificate({ certificateExpires }: UserStatus) {
  if (!certificateExpires) return "none";
  const end = new Date(certificateExpires);
  return end < new Date() ? (
    <Badge tone="bad">expired</Badge>
  ) : (
    `valid until ${dateAndTime(certificateExpires)}`
  );
}

function UserFields({ user }: { user?: UserStatus }) {
  const [role, setRole] = useState<Role>(user?.role ?? "viewer");
  return (
    <>
      {!user && (
        <Field label="Username">
          <input name="name" autocomplete="off" autocapitalize="none" required />
        </Field>
      )}
      <Field label="Role" hint={ROLES[role]}>
        <select name="role" value={role} onChange={(event) => setRole(event.currentTarget.value as Role)}>
          {Object.keys(ROLES).map((name) => (
            <option>{name}</option>
          ))}
        </select>
      </Field>
      <Field
        label="Password"
        hint={
          user
            ? "Leave empty to keep the current password. Changing it signs the user out."
            : "At least 8 characters."
        }
      >
        <input name="password" type="password" autocomplete="new-password" required={!user} />
      </Field>
      {role !== "admin" && (
        <AppChoice all="All apps, and the cluster's nodes and resources" present={user?.Apps} />
      )}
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
