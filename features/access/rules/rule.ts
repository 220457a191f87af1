/**
 * Parses and formats `weave allow` rules. Rules are stored and replicated in their canonical text
 * form.
 */

import { LRUCache } from 'lru-cache';
import type { Protocol } from '../../../host/filter/filter-rule.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { isUnicastNetwork } from '../../../lib/core/cidr-validation.ts';
import { parseHostName, ROOT_DOMAIN, stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import {
  type Cidr,
  formatCidr,
  formatPortRange,
  type Ip,
  networkOf,
  parseCidr,
  parseIpOrNull,
  toHostCidr,
} from '../../../lib/core/ip.ts';
import { toVisibleText } from '../../../lib/core/pasted-text.ts';
import { sh } from '../../../lib/core/shell.ts';
import {
  escapeUnprintable,
  parseOrNull,
  truncateForErrorMessage,
} from '../../../lib/core/untrusted-text.ts';
import type { PolicyEntry } from '../../../mesh/members/trust-record.ts';

export const ANY_SOURCE_KEYWORD = 'any';
export const DENY_ALL_SOURCE_KEYWORD = 'nobody';
/** The target of `nobody any`, which closes everything and suspends all other rules. */
export const EVERY_TARGET = 'any';
/**
 * The rule that opens all admins to workers. It has the form of a rule between two names, so a host
 * that does not close admins accepts it, and is not affected by it.
 */
export const FLAT_RULE: AllowRule = { from: 'any-worker', to: 'any-admin', ports: null };
export const isFlatRule = ({ from, to, ports }: AllowRule): boolean =>
  from === FLAT_RULE.from && to === FLAT_RULE.to && ports === null;
export const MAX_RULES = 1000;
/**
 * Maximum length of a name in a rule. DNS allows longer names, but they are not used in practice.
 */
const MAX_NAME_CHARS = 100;
const RULE_FILE_HEADER = '# Access rules for Weave Net. Each line has the form: FROM TO[:PORT]';
const MAX_REPORTED_ERRORS = 10;

export interface AllowRule {
  /**
   * The source that the rule allows. It is a DNS name without the domain, a CIDR, or one of the
   * keywords `any` and `nobody`.
   */
  readonly from: string;
  /** The destination that the rule protects. It is a DNS name without the domain, or a CIDR. */
  readonly to: string;
  /** The allowed protocol and port range, or null for all ports and protocols. */
  readonly ports: {
    readonly protocol: Protocol;
    readonly first: number;
    readonly last: number;
  } | null;
}

const invalid = (text: string): RequestError => new RequestError('rule-invalid', text);

export const isNamedEndpoint = (endpoint: string): boolean =>
  !endpoint.includes('/') &&
  endpoint !== ANY_SOURCE_KEYWORD &&
  endpoint !== DENY_ALL_SOURCE_KEYWORD;

/** Parses a rule's source or target as a CIDR. Returns null if it is a name. */
export const parseEndpointCidr = (endpoint: string): Cidr | null =>
  endpoint.includes('/') ? parseCidr(endpoint) : null;

/**
 * Parses a rule from its command-line arguments.
 * @param target For example `db`, `db:53/udp`, `db:8000-8010`, `192.0.2.0/24:80` or
 *   `[2001:db8::/64]:80`.
 * @param domain The network's DNS domain, which is stripped from names.
 * @throws {RequestError} `rule-invalid`
 */
export function parseRule(source: string, target: string, domain = ROOT_DOMAIN): AllowRule {
  const [, host = target, port] =
    /^\[(.*)\](?::(.*))?$/.exec(target) ?? /^([^:]*):([^:]*)$/.exec(target) ?? [];
  const from = parseRuleEndpoint(source, domain);
  const to = parseRuleEndpoint(host, domain);
  if (to === ANY_SOURCE_KEYWORD || to === DENY_ALL_SOURCE_KEYWORD) {
    throw invalid(`"${to}" can't be a target: name the workload, host or network to protect`);
  }
  if (from === DENY_ALL_SOURCE_KEYWORD && port !== undefined) {
    throw invalid(
      `rules cannot block individual ports; allow the ports that ${to} needs, and all others are blocked`,
    );
  }
  return { from, to, ports: port === undefined ? null : parsePorts(port, target) };
}

function parseRuleEndpoint(text: string, domain: string): string {
  const ip = parseIpOrNull(text);
  const cidr = ip === null ? parseOrNull(parseEndpointCidr, text) : toHostCidr(ip);
  if (cidr !== null) {
    const network = networkOf(cidr);
    if (!isUnicastNetwork(network))
      throw invalid(`${text} is not a valid unicast address or network`);
    if (network.prefixLength > 0) return formatCidr(network);
    throw invalid(
      `${text} matches every address; use "${ANY_SOURCE_KEYWORD}" as the source, or specify a smaller network`,
    );
  }
  const name = stripDnsDomain(text, domain);
  if (name.length > MAX_NAME_CHARS) {
    throw invalid(
      `a name in a rule is limited to ${MAX_NAME_CHARS} characters without the domain; give "${truncateForErrorMessage(text)}" a shorter alias`,
    );
  }
  if (!/^(?![\d.]+$)\w[\w.-]*$/.test(name) || parseOrNull(parseHostName, text) === null) {
    throw invalid(
      `expected a name, an address or a network, got "${truncateForErrorMessage(text)}"`,
    );
  }
  if (!isNamedEndpoint(name) && name !== stripDnsDomain(text, ROOT_DOMAIN))
    throw invalid(`"${name}" is a keyword, so rules cannot refer to ${text}; use another name`);
  return name;
}

function parsePorts(text: string, target: string): AllowRule['ports'] {
  const [, low, high = low, protocol = 'tcp'] =
    /^(\d{1,5})(?:-(\d{1,5}))?(?:\/(tcp|udp|sctp))?$/i.exec(text) ?? [];
  const first = Number(low);
  const last = Number(high);
  if (first > 0 && first <= last && last < 65_536) {
    return { protocol: protocol.toUpperCase() as Protocol, first, last };
  }
  throw invalid(
    `expected a port like 5432, 53/udp or 8000-8010 in "${truncateForErrorMessage(target)}"`,
  );
}

/** Returns a rule's canonical text, such as `web [db]:5432/TCP`. Equal rules have the same text. */
export const formatCanonicalRule = memoise(
  ({ from, to, ports }: AllowRule): string =>
    `${from} [${to}]${ports === null ? '' : `:${formatPortRange(ports)}/${ports.protocol}`}`,
);

/**
 * Parses a rule in the format that `formatCanonicalRule` produces. Returns null unless the text is
 * exactly in that format.
 */
export function parseCanonicalRule(text: string): AllowRule | null {
  return parsedRules.memo(text).rule;
}

/** Every change of one rule reads all rules again. */
const parsedRules = new LRUCache<string, { readonly rule: AllowRule | null }>({
  max: 2048,
  memoMethod: (text) => {
    const [source = '', target = ''] = text.split(' ');
    const rule = parseOrNull((from) => parseRule(from, target), source);
    return { rule: rule !== null && formatCanonicalRule(rule) === text ? rule : null };
  },
});

/**
 * Returns the rule that this version enforces for a signed entry. An entry that it does not
 * understand allows nothing, but still protects its target. If even the target is unreadable, the
 * entry could restrict anything. Source: spec/protocol.md 5.2.
 */
export function toEnforcedRule({
  text,
  hasUnknownFields,
}: Pick<PolicyEntry, 'text' | 'hasUnknownFields'>): AllowRule {
  const rule = hasUnknownFields ? null : parseCanonicalRule(text);
  if (rule !== null) return rule;
  const [, target = ''] = /^[^ [\]]+ (\[[^ [\]]+\])(?:[: ][^[\]]*)?$/.exec(text) ?? [];
  const from = DENY_ALL_SOURCE_KEYWORD;
  return parseCanonicalRule(`${from} ${target}`) ?? { from, to: EVERY_TARGET, ports: null };
}

/** Parses rule texts, and sorts the rules by target. */
export const parseAndSortRules = (texts: Iterable<string>): AllowRule[] =>
  [...texts]
    .map((text) => toEnforcedRule({ text }))
    .sort((a, b) => (sortKeyOf(a) < sortKeyOf(b) ? -1 : 1));

const sortKeyOf = memoise((rule: AllowRule) => `${rule.to} ${formatCanonicalRule(rule)}`);

/** Formats a rule for display, such as `web -> db tcp/5432`. */
export const formatAllowRule = ({ from, to, ports }: AllowRule): string =>
  `${from} -> ${to}${ports === null ? '' : ` ${ports.protocol.toLowerCase()}/${formatPortRange(ports)}`}`;

/**
 * Returns the distinct rules in the file of `weave allow --file`. Each line holds the arguments of
 * one `weave allow` command, and `#` starts a comment:
 *
 *   web     db:5432     # Only the web servers may use the database.
 *   nobody  vault
 *
 * @param parse Parses the two fields of a line, and throws a `RequestError` if they are invalid.
 * @throws {RequestError} With code `rule-invalid`. The message lists the invalid lines by number.
 */
export function parseRuleFile(
  text: string,
  parse: (from: string, to: string) => AllowRule,
): AllowRule[] {
  const rules = new Map<string, AllowRule>();
  const errors: string[] = [];
  for (const [index, line] of text.split(/\r\n|\r|\n/).entries()) {
    const content = line.replace(/#.*/s, '').trim();
    if (content === '') continue;
    try {
      const rule = parse(...splitFields(content));
      rules.set(formatCanonicalRule(rule), rule);
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      errors.push(`  line ${index + 1}: ${escapeUnprintable(error.message)}`);
    }
  }
  if (errors.length > 0) {
    const omitted = errors.length - MAX_REPORTED_ERRORS;
    const lines = [
      'the rule file is invalid, so nothing was changed:',
      ...errors.slice(0, MAX_REPORTED_ERRORS),
      ...(omitted > 0 ? [`  and ${omitted} more`] : []),
    ];
    throw invalid(lines.join('\n'));
  }
  if (rules.size > MAX_RULES) {
    throw invalid(`the file has ${rules.size} rules, but the limit is ${MAX_RULES}`);
  }
  return [...rules.values()];
}

/** Matches a rule as `weave allow` lists it. */
const DISPLAYED_RULE = /^(\S+)\s+->\s+(\S+)(?:\s+([a-z]+)\/(\S+))?(?: \(added by [^()]+\))?$/i;

/**
 * Splits a line of the rule file into source and target. The line may be pasted from a list of
 * rules, or from a shell command with quoted arguments.
 */
function splitFields(content: string): [from: string, to: string] {
  const [, from, to, protocol, ports] =
    DISPLAYED_RULE.exec(content) ?? /^(\S+)\s+(\S+)$/.exec(content) ?? [];
  if (from === undefined || to === undefined)
    throw invalid(`expected FROM TO[:PORT], got "${truncateForErrorMessage(content)}"`);
  const target = ports === undefined ? toVisibleText(to) : `[${to}]:${ports}/${protocol}`;
  return [toVisibleText(from), target];
}

/**
 * Formats a rule as a line of the rule file, or as unquoted arguments of `weave allow`. The
 * overlay's DNS domain is appended to names that contain a dot, so that they are not rejected as
 * external hostnames while nothing has them.
 * @param domain The network's DNS domain, which ends with a dot.
 */
export function formatRuleFileLine({ from, to, ports }: AllowRule, domain: string): string {
  const qualify = (name: string): string =>
    isDottedName(name) ? `${name}.${domain}`.replace(/\.+$/, '') : name;
  if (ports === null) return `${qualify(from)} ${qualify(to)}`;
  const host = to.includes(':') ? `[${to}]` : qualify(to);
  const protocol = ports.protocol === 'TCP' ? '' : `/${ports.protocol.toLowerCase()}`;
  return `${qualify(from)} ${host}:${formatPortRange(ports)}${protocol}`;
}

export const formatAllowCommand = (rule: AllowRule, domain: string, ...options: string[]): string =>
  sh`weave allow ${[...options, ...formatRuleFileLine(rule, domain).split(' ')]}`;

export const formatRuleFile = (rules: readonly AllowRule[], domain: string): string =>
  [RULE_FILE_HEADER, ...rules.map((rule) => formatRuleFileLine(rule, domain)), ''].join('\n');

/**
 * Returns whether a rule's source or target is a DNS name that contains a dot, such as `db.prod`.
 */
export const isDottedName = (endpoint: string): boolean =>
  endpoint.includes('.') && !endpoint.includes('/');

/** Returns the distinct DNS names on the given sides of the rules. */
export const listRuleNames = (
  rules: readonly AllowRule[],
  sides: readonly ('from' | 'to')[] = ['from', 'to'],
): string[] =>
  [...new Set(rules.flatMap((rule) => sides.map((side) => rule[side])))].filter(isNamedEndpoint);

/** Returns the rule that leaves a target closed. */
export const toClosingRule = (to: string): AllowRule => ({
  from: DENY_ALL_SOURCE_KEYWORD,
  to,
  ports: null,
});

/** The identity of a workload, VM or host, for matching against rules. */
export interface AllowRuleIdentity {
  /**
   * The IP addresses that the router assigned to the workload, VM or host. Any other address that
   * it has configured for itself is not included.
   */
  readonly addresses: readonly Ip[];
  /**
   * Additional names to match against rule targets: the hostname that a VM or host has chosen for
   * itself, and any previous names whose rules still apply.
   */
  readonly labels: readonly string[];
  /** Whether a VM chose the labels, which then apply only if no subnet or given name matches. */
  readonly isVm?: boolean;
}
