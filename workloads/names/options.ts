/**
 * Parses the DNS options and builds the name service's configuration.
 * Source: docs/weave-net-2/cli.md 6, docs/weave-net-2/docker.md 3.
 */
import { canonicalizeDomainName, parseHostName } from '../../lib/core/domain-name.js';
import { parseDuration } from '../../lib/core/duration.js';
import { formatCidr, parseIpOrNull } from '../../lib/core/ip.js';
import { parseListenAddress } from '../../lib/core/listen-address.js';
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
} from '../../lib/core/option-spec.js';
import { IDENTITY, validateGoRegexp } from './go-regexp.js';

const toSet = (words: string): ReadonlySet<string> => new Set(words.trim().split(/\s+/));

const COUNTRY_CODE_TLDS = toSet(`
  ac ad ae af ag ai al am ao aq ar as at au aw ax az ba bb bd be bf bg bh bi bj bm bn bo br bs
  bt bv bw by bz ca cc cd cf cg ch ci ck cl cm cn co cr cu cv cw cx cy cz de dj dk dm do dz ec
  ee eg er es et eu fi fj fk fm fo fr ga gb gd ge gf gg gh gi gl gm gn gp gq gr gs gt gu gw gy
  hk hm hn hr ht hu id ie il im in io iq ir is it je jm jo jp ke kg kh ki km kn kp kr kw ky kz
  la lb lc li lk lr ls lt lu lv ly ma mc md me mg mh mk ml mm mn mo mp mq mr ms mt mu mv mw mx
  my mz na nc ne nf ng ni nl no np nr nu nz om pa pe pf pg ph pk pl pm pn pr ps pt pw py qa re
  ro rs ru rw sa sb sc sd se sg sh si sj sk sl sm sn so sr ss st su sv sx sy sz tc td tf tg th
  tj tk tl tm tn to tr tt tv tw tz ua ug uk us uy uz va vc ve vg vi vn vu wf ws ye yt za zm zw`);

/** The generic top-level domains that are in wide use. */
const GENERIC_TLDS = toSet(`
  aero agency app art asia biz blog cat click cloud club codes com company coop design dev
  digital edu email fun global goog google gov group guru host icu info int jobs life link live
  ltd media mil mobi museum name net network news one online org page pro run services shop site
  social software solutions space store studio systems team tech tel today tools top travel vip
  website wiki work works world xxx xyz zone`);

/** The labels under which many countries register names, as in `co.uk` and `com.au`. */
const SECOND_LEVEL_LABELS = toSet('ac co com edu go gob gov ltd me mil ne net or org');

/** The prefix of an internationalised label (RFC 5890). */
const IDN_PREFIX = 'xn--';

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

/**
 * Recognises public suffixes, which are domains such as `com` and `co.uk` under which anyone can
 * register a name. The DNS server is authoritative for its whole domain, so using a public suffix
 * as that domain would hide part of the internet.
 *
 * The lists are deliberately incomplete. Existing networks use single-label domains such as
 * `weave`, `lan` and `prod`, and must keep working even if a company has since registered the same
 * label as a top-level domain. Source: IANA Root Zone Database.
 * @param domain The domain, in lower case and with a trailing dot.
 */
function isPublicSuffix(domain: string): boolean {
  const [first = '', second, ...rest] = domain.slice(0, -1).split('.');
  if (second === undefined) {
    return COUNTRY_CODE_TLDS.has(first) || GENERIC_TLDS.has(first) || first.startsWith(IDN_PREFIX);
  }
  return rest.length === 0 && SECOND_LEVEL_LABELS.has(first) && COUNTRY_CODE_TLDS.has(second);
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
