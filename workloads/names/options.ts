/**
 * Parses the DNS options and builds the name service's configuration.
 * Source: spec/weave-net-2/cli.md 6, spec/weave-net-2/docker.md 3.
 */
import { canonicalizeDomainName, parseHostName } from '../../lib/core/domain-name.ts';
import { parseDuration } from '../../lib/core/duration.ts';
import { formatCidr, parseIpOrNull } from '../../lib/core/ip.ts';
import { parseListenAddress } from '../../lib/core/listen-address.ts';
import {
  absolutePathSchema,
  anyStringSchema,
  commaSeparatedListSchema,
  flagOption,
  integerRangeSchema,
  optionSchemaFromThrowingParser,
  type ParsedOptions,
  parseSourceNetwork,
  valueOption,
} from '../../lib/core/option-spec.ts';
import { IDENTITY, validateGoRegexp } from './go-regexp.ts';
import { isPublicSuffix } from './public-suffixes.ts';

/**
 * The upper limit for `--dns-ttl`. A TTL above one day would be too long, because workload
 * addresses change more often than that.
 */
const MAX_DNS_TTL_S = 86_400;

const MAX_TIMEOUT_MS = 60_000;

/** How to derive a container's DNS name if its hostname is not fully qualified. */
export interface ContainerNamingRules {
  /** The container label that holds the name, or null to use the hostname or container name. */
  readonly label: string | null;
  /**
   * The Go regular expression from `--hostname-match`. Its matches are replaced with `replacement`.
   */
  readonly match: string;
  readonly replacement: string;
}

/** The DNS server's listen address. */
interface DnsAddress {
  readonly host: string | null;
  readonly port: number;
  /**
   * The port that clients query. If it differs from `port`, an nftables rule redirects the queries.
   */
  readonly clientPort: number;
}

/**
 * The default listen address of the DNS server. Queries to port 53 on the bridges are redirected to
 * port 6787, so that port 53 stays free for another DNS server on the host.
 */
const ON_BRIDGES = { host: null, port: 6787, clientPort: 53 };

/**
 * Parses `--dns-listen-address`. An empty string selects the default. Throws if the address is
 * invalid.
 */
function parseDnsListenAddress(text: string): DnsAddress {
  if (text === '') return ON_BRIDGES;
  const address = parseListenAddress(text);
  const host =
    address?.kind === 'tcp' && address.host !== null ? parseIpOrNull(address.host) : null;
  if (address?.kind !== 'tcp' || address.port === 0 || (host === null && address.host !== null)) {
    const shown = text.slice(0, 64);
    throw new Error(`invalid DNS listen address "${shown}": expected ADDRESS:PORT or [IPV6]:PORT`);
  }
  return { host, port: address.port, clientPort: address.port };
}

/** Matches special-use domains that resolvers handle themselves. Source: RFC 6761. */
const RESERVED_DOMAINS = /(^|\.)(localhost|(in-addr|ip6)\.arpa)\.$|^arpa\.$/;

/** Parses and canonicalises `--dns-domain`. Throws if the domain is invalid, reserved or public. */
function parseDnsDomain(text: string): string {
  const domain = canonicalizeDomainName(parseHostName(text));
  if (RESERVED_DOMAINS.test(domain))
    throw new Error('expected a domain that is not reserved, such as weave.local');
  if (isPublicSuffix(domain)) {
    throw new Error(
      `expected a private domain, such as weave.local; "${domain.slice(0, -1)}" is a public suffix, so internet names under it would stop resolving`,
    );
  }
  return domain;
}

/** Parses a duration such as `5s` or `500ms` into milliseconds. Throws if it is out of range. */
function parseDnsTimeout(text: string): number {
  const ms = parseDuration(text);
  if (ms >= 1 && ms <= MAX_TIMEOUT_MS) return ms;
  throw new Error(
    `expected a duration of up to 1m, such as 5s or 500ms; got "${text.slice(0, 64)}"`,
  );
}

export const dnsOptions = {
  'no-dns': flagOption('disable the DNS server'),
  'dns-domain': valueOption(
    optionSchemaFromThrowingParser(parseDnsDomain),
    'DNS domain for workload and host names',
    'weave.local.',
  ),
  'dns-listen-address': valueOption(
    optionSchemaFromThrowingParser(parseDnsListenAddress),
    'UDP and TCP listen address of the DNS server (default: port 53 on the workload bridges)',
  ),
  'dns-ttl': valueOption(
    integerRangeSchema(0, MAX_DNS_TTL_S),
    'TTL of DNS answers, in seconds',
    '1',
  ),
  'dns-allow': valueOption(
    commaSeparatedListSchema('networks like 10.1.0.0/16 or 2001:db8::/64', parseSourceNetwork),
    "networks allowed to query the DNS server, in addition to this host's local networks",
  ),
  'resolv-conf': valueOption(
    absolutePathSchema,
    'file that lists the upstream DNS resolvers; empty disables forwarding',
    '/etc/resolv.conf',
  ),
  'dns-fallback-timeout': valueOption(
    optionSchemaFromThrowingParser(parseDnsTimeout),
    'timeout for queries to upstream DNS resolvers',
    '5s',
  ),
  'hostname-from-label': valueOption(
    anyStringSchema,
    "container label whose value is used as the container's DNS name",
  ),
  'hostname-match': valueOption(
    optionSchemaFromThrowingParser(validateGoRegexp),
    "regular expression that is matched against a container's name to derive its DNS name",
    IDENTITY.pattern,
  ),
  'hostname-replacement': valueOption(
    anyStringSchema,
    "replacement text for --hostname-match, which produces the container's DNS name",
    IDENTITY.template,
  ),
};

export type DnsConfig = NonNullable<ReturnType<typeof buildDnsConfig>>;

/** Builds the name service's configuration, or returns null if DNS is disabled. */
export function buildDnsConfig(values: ParsedOptions<typeof dnsOptions>) {
  if (values['no-dns']) return null;
  const label = values['hostname-from-label'];
  return Object.freeze({
    /** The DNS domain in canonical form. */
    domain: values['dns-domain'],
    listen: Object.freeze(values['dns-listen-address']),
    ttlSeconds: values['dns-ttl'],
    upstreamTimeoutMs: values['dns-fallback-timeout'],
    /** The file that lists the upstream resolvers, or null if queries are not forwarded. */
    resolvConfPath: values['resolv-conf'] === '' ? null : values['resolv-conf'],
    /** The networks allowed to send queries, in addition to this host's local networks. */
    allowed: Object.freeze(values['dns-allow'].map(formatCidr)),
    naming: Object.freeze<ContainerNamingRules>({
      label: label === '' ? null : label,
      match: values['hostname-match'],
      replacement: values['hostname-replacement'],
    }),
  });
}
