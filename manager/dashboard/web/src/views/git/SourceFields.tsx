// The form fields of a git source, for adding and for changing one.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { SourceRequest, SourceStatus } from "@/api/wire/api.apps.git_sources";
import { Field, textOf } from "@/ui";
import { VERBATIM } from "@/views/settings/fields";

interface Props {
  /** The source to change. */
  present?: SourceStatus;
  onUrl?: (url: string) => void;
  /** Shown below the URL. */
  children?: ComponentChildren;
}

export function SourceFields({ present, onUrl, children }: Props) {
  const [url, setUrl] = useState(present?.URL ?? "");
  const isHttp = /^https?:/i.test(url);
  const kept = present ? " Leave empty to keep the stored one." : "";
  const text = (name: Name, label: string, placeholder: string, hint?: string) => (
    <Field key={name} label={label} hint={hint}>
      <input name={name} defaultValue={shown(present, name)} placeholder={placeholder} {...VERBATIM} />
    </Field>
  );
  const enter = (typed: string) => {
    setUrl(typed);
    onUrl?.(typed);
  };
  return (
    <>
      <Field label="Repository URL" hint="SSH or HTTPS. For SSH, you get a deploy key in the next step.">
        <input
          name="URL"
          value={url}
          placeholder="git@git.example.com:acme/shop.git"
          inputMode="url"
          required
          {...VERBATIM}
          onInput={(event) => enter(event.currentTarget.value.trim())}
        />
      </Field>
      {isHttp && (
        <Field
          key="token"
          label="Access token"
          hint={`For a private repository. It needs only read access.${kept}`}
        >
          <input name="Token" type="password" autocomplete="new-password" />
        </Field>
      )}
      {children}
      <div key="place" class="fields">
        {text("Branch", "Branch", "the default branch")}
        {text("Path", "Folder of the Compose file", "the top folder")}
      </div>
      {present &&
        text(
          "Domains",
          "Domains",
          "app.example.com",
          "Besides those of the Compose file. Separated by commas.",
        )}
      <details key="review" open={Boolean(present?.Review.length)}>
        <summary>Review apps</summary>
        <div class="column">
          <div class="fields">
            {text(
              "Review",
              "Review branches",
              "feature/*",
              "Each matching branch gets its own copy of the app. Separate patterns with spaces.",
            )}
            {text(
              "ReviewDomain",
              "Review domain",
              "review.example.com",
              "Each copy gets a name below it. Point a wildcard DNS record to your nodes.",
            )}
          </div>
        </div>
      </details>
      <details key="more">
        <summary>More settings</summary>
        <div class="column">
          <div class="fields">
            {text("Files", "Compose files", "compose.yaml", "Separated by commas.")}
            {text("Profiles", "Profiles", "", "Separated by commas.")}
          </div>
          <div class="fields">
            {text("Refresh", "Refresh images", "@weekly", "A schedule for following moved image tags.")}
            <Field label="Limit of review apps">
              <input
                name="ReviewLimit"
                type="number"
                min={1}
                defaultValue={shown(present, "ReviewLimit")}
                placeholder="5"
              />
            </Field>
          </div>
          {isHttp ? (
            <>
              {text("Username", "Username", "", `If the server wants one with the token.${kept}`)}
              <Field label="CA certificate" hint={`In PEM format, for a server with a private CA.${kept}`}>
                <textarea name="CA" class="mono" rows={3} {...VERBATIM} />
              </Field>
            </>
          ) : (
            text(
              "HostKey",
              "Host key",
              "SHA256:…",
              "The fingerprint that the server must have. Otherwise its first key is pinned.",
            )
          )}
        </div>
      </details>
    </>
  );
}

type Name = keyof SourceRequest;

function shown(source: SourceStatus | undefined, name: Name): string {
  const value = source?.[name as Name & keyof SourceStatus] ?? "";
  return Array.isArray(value) ? value.join(name === "Review" ? " " : ", ") : String(value);
}

/** Has only the fields that the user has changed; the manager keeps the other settings. */
export function requestOf(fields: FormData, present?: SourceStatus): Partial<SourceRequest> {
  const text = (name: Name) =>
    textOf(fields, name) === shown(present, name) ? undefined : textOf(fields, name);
  const list = (name: Name, separator = /\s*,\s*/) => text(name)?.split(separator).filter(Boolean);
  return {
    URL: textOf(fields, "URL"),
    Branch: text("Branch"),
    Path: text("Path"),
    Files: list("Files"),
    Domains: list("Domains"),
    Profiles: list("Profiles"),
    Review: list("Review", /[\s,]+/),
    ReviewDomain: text("ReviewDomain"),
    ReviewLimit: Number(text("ReviewLimit")) || undefined,
    Refresh: text("Refresh"),
    Username: text("Username"),
    Token: text("Token"),
    HostKey: text("HostKey"),
    CA: text("CA"),
  };
}
