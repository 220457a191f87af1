/**
 * Parses the options of the name service and combines them into its configuration.
 * Source: docs/reference/cli.md 6, docs/reference/weavedns.md 1, docs/reference/docker.md 3.
 */

import { canonical, parseHostName } from '../../core/domain-name.js';
import { parseDuration } from '../../core/duration.js';
import { formatCidr, toIp } from '../../core/ip.js';
import { parseListenAddress } from '../../core/listen-address.js';
import {
  absolutePath,
  anything,
  checked,
  flag,
  integer,
  listOf,
  parseSourceNetwork,
  type ValuesOf,
  value,
} from '../../core/option-spec.js';
import { parseGoRegexp } from './go-regexp.js';

/** One day. Names of workloads change more often than that. */
const MAX_DNS_TTL_S = 86_400;

const MAX_TIMEOUT_MS = 60_000;

/** How the DNS name of a container is derived, unless its host name is a full name. */
export interface ContainerNaming {
  /** Label that contains the name; null: use the name of the container. */
  readonly label: string | null;
  /** For `replaceAllGo`, as the replacement is. */
  readonly match: RegExp;
  readonly replacement: string;
}

/** Where names are served. */
interface DnsAddress {
  readonly host: string | null;
  readonly port: number;
  /** Where clients ask. Unless it is `port`, the packet filter leads them there. */
  readonly clientPort: number;
}

/**
 * On the addresses that workloads and containers reach, and without taking port 53 from a name
 * server of this host.
 */
const ON_BRIDGES = { host: null, port: 6787, clientPort: 53 };

/** @param text empty: the default. @throws {Error} with what is expected. */
function parseDnsListenAddress(text: string): DnsAddress {
  if (text === '') return ON_BRIDGES;
  const address = parseListenAddress(text);
  const host = address?.kind === 'tcp' && address.host !== null ? toIp(address.host) : null;
  if (address?.kind !== 'tcp' || address.port === 0 || (host === null && address.host !== null)) {
    const shown = text.slice(0, 64);
    throw new Error(`invalid DNS listen address "${shown}": expected ADDRESS:PORT or [IPV6]:PORT`);
  }
  return { host, port: address.port, clientPort: address.port };
}

/** Resolvers answer for these themselves. Source: RFC 6761. */
const TAKEN_DOMAINS = /(^|\.)(localhost|(in-addr|ip6)\.arpa)\.$/;

/** @throws {Error} with the reason. */
function parseDnsDomain(text: string): string {
  const domain = canonical(parseHostName(text));
  if (TAKEN_DOMAINS.test(domain)) throw new Error('expected a domain for names, like weave.local');
  return domain;
}

/** `5s`, `500ms`, `1.5s`. @throws {Error} with what is expected. */
function parseDnsTimeout(text: string): number {
  const ms = parseDuration(text);
  if (ms >= 1 && ms <= MAX_TIMEOUT_MS) return ms;
  throw new Error(`expected a time up to 1m, like 5s or 500ms, got "${text.slice(0, 64)}"`);
}

export const dnsOptions = {
  'no-dns': flag('do not run the name server'),
  'dns-domain': value(checked(parseDnsDomain), 'domain of the names', 'weave.local.'),
  'dns-listen-address': value(
    checked(parseDnsListenAddress),
    'address of the name server, UDP and TCP (default: port 53 on the bridges of workloads)',
  ),
  'dns-ttl': value(integer(0, MAX_DNS_TTL_S), 'TTL of answers, in seconds', '1'),
  'dns-allow': value(
    listOf('networks like 10.1.0.0/16 or 2001:db8::/64', parseSourceNetwork),
    "networks that may query the name server besides this host's own",
  ),
  'resolv-conf': value(
    absolutePath,
    'lists the resolvers for other names; empty = none',
    '/etc/resolv.conf',
  ),
  'dns-fallback-timeout': value(
    checked(parseDnsTimeout),
    'timeout of queries forwarded to those resolvers',
    '5s',
  ),
  'hostname-from-label': value(anything, 'container label that holds the host name'),
  'hostname-match': value(
    checked(parseGoRegexp),
    'regular expression applied to container names',
    '(.*)',
  ),
  'hostname-replacement': value(anything, 'turns the match into the host name', '$1'),
};

export type DnsConfig = NonNullable<ReturnType<typeof buildDnsConfig>>;

/** @returns null if the name service is off. */
export function buildDnsConfig(values: ValuesOf<typeof dnsOptions>) {
  if (values['no-dns']) return null;
  const label = values['hostname-from-label'];
  return Object.freeze({
    /** Canonical. */
    domain: values['dns-domain'],
    listen: Object.freeze(values['dns-listen-address']),
    ttlSeconds: values['dns-ttl'],
    upstreamTimeoutMs: values['dns-fallback-timeout'],
    /** Lists the resolvers for other names; null: other names are not resolved. */
    resolvConfPath: values['resolv-conf'] === '' ? null : values['resolv-conf'],
    /** Networks that may query in addition to those of this host. */
    allowed: Object.freeze(values['dns-allow'].map(formatCidr)),
    naming: Object.freeze<ContainerNaming>({
      label: label === '' ? null : label,
      match: values['hostname-match'],
      replacement: values['hostname-replacement'],
    }),
  });
}
