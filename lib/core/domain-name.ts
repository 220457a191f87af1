/**
 * Parses and compares domain names. Internally, names always end with a dot, and are compared
 * case-insensitively label by label.
 * Source: RFC 1035 2.3, RFC 4343 (only ASCII letters are case-insensitive).
 */
import { DecodeError } from './errors.ts';
import { truncateForErrorMessage } from './untrusted-text.ts';

/** Maximum name length without the final dot. This corresponds to 255 bytes in wire format. */
const MAX_NAME_CHARS = 253;
export const MAX_LABEL_CHARS = 63;
/** Maximum length of a label that leaves room for a hyphen and the result of `nameSuffixOf`. */
export const MAX_UNSUFFIXED_LABEL_CHARS = 58;

/**
 * Matches a label of letters, digits and hyphens. Underscores are also allowed because SRV names
 * use them.
 */
const LABEL = /^[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?$/;

export const ROOT_DOMAIN = '.';

export function toFullyQualifiedName(name: string): string {
  return name.endsWith('.') ? name : `${name}.`;
}

/** Returns the lower-case, fully qualified form of a name, for comparisons. */
export function canonicalizeDomainName(name: string): string {
  return toFullyQualifiedName(name).toLowerCase();
}

/**
 * Validates a host name and returns it with a final dot, preserving its case.
 * @throws {DecodeError} `name-invalid`, with a message that explains the problem.
 */
export function parseHostName(text: string): string {
  const name = text.endsWith('.') ? text.slice(0, -1) : text;
  const shown = JSON.stringify(truncateForErrorMessage(text));
  if (name.length > MAX_NAME_CHARS) {
    throw new DecodeError(
      'name-invalid',
      `${shown} is not a valid name: DNS names are limited to ${MAX_NAME_CHARS} characters`,
    );
  }
  for (const label of name.split('.')) {
    if (label === '')
      throw new DecodeError(
        'name-invalid',
        `${shown} is not a valid name: a DNS name must not contain an empty label`,
      );
    if (label.length > MAX_LABEL_CHARS) {
      throw new DecodeError(
        'name-invalid',
        `${shown} is not a valid name: DNS labels are limited to ${MAX_LABEL_CHARS} characters`,
      );
    }
    if (!LABEL.test(label)) {
      throw new DecodeError(
        'name-invalid',
        `${shown} is not a valid name: labels may contain only letters, digits, "-" and "_", and must not start or end with "-"`,
      );
    }
  }
  return `${name}.`;
}

/** Returns whether a string is a valid label (one dot-separated part) of a host name. */
export const isValidHostnameLabel = (text: string): boolean =>
  text.length <= MAX_LABEL_CHARS && LABEL.test(text);

/**
 * Returns whether `name` equals `domain` or is a subdomain of it. Both arguments must be in
 * canonical form.
 */
export function isWithinDomain(name: string, domain: string): boolean {
  return domain === ROOT_DOMAIN || name === domain || name.endsWith(`.${domain}`);
}

/**
 * Returns whether a name has exactly one label, such as `web.`, and therefore needs a domain
 * appended.
 */
export function isSingleLabel(name: string): boolean {
  return name !== ROOT_DOMAIN && name.indexOf('.') === name.length - 1;
}

/** Returns the name without its first label. The parent of a single-label name is the root. */
export function parentDomain(name: string): string {
  const dot = name.indexOf('.');
  return dot < 0 || dot === name.length - 1 ? ROOT_DOMAIN : name.slice(dot + 1);
}

/** Returns the suffix that makes a name unique, given a host's peer name or a VM's ID. */
export const nameSuffixOf = (id: string): string => id.replaceAll(':', '').slice(-4);

/**
 * Converts the first part of a hostname to a valid DNS label. Returns null if no valid characters
 * remain.
 */
export function toDnsLabel(nickname: string): string | null {
  // Some clusters name their nodes by IPv4 address, whose first part identifies nothing.
  const [first = ''] = /^[\d.]+$/.test(nickname) ? [nickname] : nickname.toLowerCase().split('.');
  // A percent-encoded byte counts as one invalid character.
  const label = first
    .replace(/(?:%[\da-f]{2}|[^a-z0-9])+/g, '-')
    .slice(0, MAX_UNSUFFIXED_LABEL_CHARS);
  return label.replace(/^-+|-+$/g, '') || null;
}

/** Returns whether a string can be a host's certified name: a label in the form of `toDnsLabel`. */
export const isCertifiableHostName = (text: string): boolean => toDnsLabel(text) === text;

/**
 * Converts a name to lower case and removes the DNS domain, so `DB.weave.local.` becomes `db`.
 * `domain` must be in lower case and end with a dot.
 */
export function stripDnsDomain(name: string, domain: string): string {
  const full = name.toLowerCase().replace(/\.?$/, ROOT_DOMAIN);
  return full.slice(0, full.endsWith(`.${domain}`) ? -domain.length - 1 : -1);
}
