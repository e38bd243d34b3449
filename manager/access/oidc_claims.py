"""Maps the claims of an OpenID Connect provider to a name and a role. Pure."""

from typing import Any

from shoal.model.access.api import OidcSettings, Role
from shoal.model.errors import PermissionDenied

Claims = dict[str, Any]

_VERIFICATION_CLAIMS = ("email_verified", "xms_edov")
"""Claims that mark an email as verified; Microsoft Entra ID sends only `xms_edov`."""


def with_user_info(claims: Claims, info: Claims) -> Claims:
    """Merge in UserInfo claims; a verification applies only to the email from its source."""
    if info.get("sub") != claims["sub"]:
        return claims
    merged = info | claims
    for name in _VERIFICATION_CLAIMS:
        source = claims if name in claims else info
        if _email(source) != _email(merged):
            merged.pop(name, None)
    return merged


def name_of(settings: OidcSettings, claims: Claims) -> str:
    """Return the audit log name. Its colon distinguishes it from local user names."""
    return f"oidc:{_trusted_email(settings, claims) or claims['sub']}"


def groups_of(settings: OidcSettings, claims: Claims) -> set[str]:
    """Read the groups claim, by name or dotted path (Keycloak's `realm_access.roles`)."""
    name = settings.groups_claim
    value: Any = claims
    for step in [name] if name in claims else name.split("."):
        value = value.get(step) if isinstance(value, dict) else None
    listed = value if isinstance(value, list | dict) else [value]
    return {group for group in listed if isinstance(group, str)}


def role_of(settings: OidcSettings, claims: Claims) -> Role:
    """Return the highest matching role, or raise PermissionDenied with the reason."""
    groups, email = groups_of(settings, claims), _trusted_email(settings, claims)
    granted = {
        Role.ADMIN: settings.admins,
        Role.DEPLOYER: settings.deployers,
        Role.VIEWER: settings.viewers,
    }
    for role, entries in granted.items():
        if any(e.lower() == email if "@" in e else e == "*" or e in groups for e in entries):
            return role
    advice = ["an admin can assign one with `shoal access oidc`"]
    if not email and any("@" in entry for entries in granted.values() for entry in entries):
        advice.append(_why_no_email(claims))
    if _has_too_many_groups(settings, claims):
        advice.append(
            "The provider left out the groups because there are too many: have it send only"
            " those assigned to this application, or use app roles with `--groups-claim roles`"
        )
    raise PermissionDenied(
        f"{name_of(settings, claims)} has no role here"
        f" (groups: {', '.join(sorted(groups)) or 'none'}): {'. '.join(advice)}"
    )


def _email(claims: Claims) -> str:
    email = claims.get("email")
    return email.lower() if isinstance(email, str) else ""


def _verification_claim(claims: Claims) -> str:
    return next((name for name in _VERIFICATION_CLAIMS if claims.get(name) is not None), "")


def _trusted_email(settings: OidcSettings, claims: Claims) -> str:
    """Return the email if trusted. Some providers send booleans as strings or numbers."""
    is_verified = str(claims.get(_verification_claim(claims) or "email_verified")).lower()
    return _email(claims) if settings.trust_email or is_verified in ("true", "1") else ""


def _why_no_email(claims: Claims) -> str:
    if not _email(claims):
        return "Roles by email address cannot match, because the provider sent no `email` claim"
    cause = "neither `email_verified` nor, as Microsoft Entra ID can, `xms_edov`"
    if claim := _verification_claim(claims):
        cause = f"`{claim}: false`"
    return (
        f"The address {_email(claims)} does not count as verified: the provider sent {cause}."
        " Change that at the provider; or, if users cannot choose their own address there, add"
        " `--trust-email`"
    )


def _has_too_many_groups(settings: OidcSettings, claims: Claims) -> bool:
    """Whether Microsoft Entra ID omitted the groups, as it does above 200."""
    references = claims.get("_claim_names")
    return isinstance(references, dict) and settings.groups_claim in references
