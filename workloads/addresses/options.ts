/**
 * Parses the allocator's options and builds its configuration. Error messages match Weave Net 2's
 * where it had an equivalent. Source: spec/weave-net-2/ipam.md 2.1, 10.1.
 */

import type { IpamInitMode } from '../../ipam/allocator-types.ts';
import { parseSubnet } from '../../ipam/space/address-range.ts';
import { parseDuration } from '../../lib/core/duration.ts';
import { ConfigError } from '../../lib/core/errors.ts';
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  isIpv6,
  isLinkLocal,
  networkOf,
  parseCidr,
} from '../../lib/core/ip.ts';
import { DERIVED_IPV6_PREFIX_BITS, deriveDefaultIpv6Range } from '../../lib/core/ipv6-mapping.ts';
import { fromNumericIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import {
  flagOption,
  optionSchemaFromThrowingParser,
  type ParsedOptions,
  valueOption,
} from '../../lib/core/option-spec.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';

/**
 * The minimum value of `--ipalloc-reclaim-after`. With a shorter timeout, peers that are only
 * restarting could lose their ranges.
 */
const MIN_RECLAIM_MS = 5 * 60_000;
const MAX_RECLAIM_MS = 365 * 24 * 3600_000;
/** The upper limit for N in `--ipalloc-init consensus=N`. No real mesh has this many peers. */
const MAX_PEERS = 10_000;

/** Parses a subnet, or returns null for an empty string. Throws if the subnet is invalid. */
function parseOptionalSubnet(text: string): Cidr | null {
  return text === '' ? null : fromNumericIpv4Cidr(parseSubnet(text));
}

/**
 * IPv6 prefixes that cannot be assigned to interfaces: reserved, multicast and NAT64 (RFC 6052).
 */
const UNUSABLE_IPV6 = ['::/8', 'ff00::/8', '64:ff9b::/96'].map(parseCidr);

/**
 * Parses `--ipalloc-range6`, or returns null for an empty string. Throws if the prefix is unusable.
 */
function parseIpv6Range(text: string): Cidr | 'auto' | null {
  if (text === '' || text === 'auto') return text === '' ? null : text;
  const cidr = parseCidr(text);
  const isUsable =
    isIpv6(cidr.address) &&
    cidr.prefixLength <= DERIVED_IPV6_PREFIX_BITS &&
    !isLinkLocal(cidr) &&
    !UNUSABLE_IPV6.some((network) => cidrsOverlap(network, cidr));
  if (isUsable) return networkOf(cidr);
  throw new Error(
    `expected an IPv6 network of /${DERIVED_IPV6_PREFIX_BITS} or shorter, such as fd12:3456:789a::/48, got "${text}"`,
  );
}

/**
 * Parses `--ipalloc-init`, which is `consensus`, `consensus=N`, `seed=NAME,NAME…`, `observer` or
 * empty. Throws on any other value.
 */
function parseIpamInit(text: string): IpamInitMode {
  const [mode = '', ...rest] = text.split('=');
  const parameter = rest.length === 0 ? null : rest.join('=');
  const fail = (why: string): Error => new Error(`Unable to parse --ipalloc-init: ${why}`);
  switch (mode) {
    case '':
    case 'consensus': {
      if (parameter === null) return { mode: 'consensus', peers: null };
      const peers = /^\d{1,5}$/.test(parameter) ? Number(parameter) : -1;
      if (peers < 0 || peers > MAX_PEERS) {
        throw fail(`bad consensus parameter: "${parameter}", expected a number of peers`);
      }
      return { mode: 'consensus', peers: peers === 0 ? null : peers };
    }
    case 'seed':
      if (parameter === null) throw fail('seed mode requires peer name list');
      // Treat `seed=` with no peer names as `consensus` mode, as Weave Net 2 does.
      if (parameter === '') return { mode: 'consensus', peers: null };
      return { mode: 'seed', peers: parameter.split(',').map((name) => parseSeed(name, fail)) };
    case 'observer':
      if (parameter !== null) throw fail('observer mode takes no parameter');
      return { mode: 'observer' };
    default:
      throw fail(`unknown mode: ${mode.slice(0, 64)}`);
  }
}

function parseSeed(text: string, fail: (why: string) => Error): PeerName {
  try {
    return parsePeerName(text.trim());
  } catch {
    const name = text.slice(0, 64);
    throw fail(`bad seed parameter: error parsing peer names: invalid peer name format: "${name}"`);
  }
}

/**
 * Parses `--ipalloc-reclaim-after`, such as `30m` or `36h`, into milliseconds. Returns null for `0`
 * or an empty string, which disables automatic reclaiming. Throws if the duration is out of range.
 */
function parseReclaimAfter(text: string): number | null {
  if (text === '' || text === '0') return null;
  const ms = parseDuration(text);
  if (ms >= MIN_RECLAIM_MS && ms <= MAX_RECLAIM_MS) return ms;
  throw new Error(
    `expected a duration from 5m to 365d, such as 30m or 24h, or 0 for never; got "${text.slice(0, 64)}"`,
  );
}

export const ipamOptions = {
  'ipalloc-range': valueOption(
    optionSchemaFromThrowingParser(parseOptionalSubnet),
    'IP range to allocate addresses from; must match on all hosts; empty disables allocation',
    '10.32.0.0/12',
    'WEAVE_IPALLOC_RANGE',
  ),
  'ipalloc-range6': valueOption(
    optionSchemaFromThrowingParser(parseIpv6Range),
    'IPv6 prefix for workloads (/96 or shorter), which must match on all hosts. A workload gets this prefix followed by its IPv4 address. "auto" generates a private prefix, and an empty value disables IPv6',
    'auto',
    'WEAVE_IPALLOC_RANGE6',
  ),
  'ipalloc-default-subnet': valueOption(
    optionSchemaFromThrowingParser(parseOptionalSubnet),
    'subnet to allocate addresses from when a request does not specify a subnet (default: the whole allocation range)',
  ),
  'ipalloc-init': valueOption(
    optionSchemaFromThrowingParser(parseIpamInit),
    'how the allocation range is initially divided among peers: consensus[=PEERS], seed=NAME,... or observer',
    'consensus',
  ),
  'ipalloc-reclaim-after': valueOption(
    optionSchemaFromThrowingParser(parseReclaimAfter),
    'take over the IP ranges of a peer that has been unreachable for this long, if that peer sets this option too; 0 = never',
    '0',
  ),
  'ipalloc-allow-overlap': flagOption('start even if the allocation range overlaps a host route'),
};

const NEED_RANGE = [
  'ipalloc-range6',
  'ipalloc-default-subnet',
  'ipalloc-init',
  'ipalloc-reclaim-after',
];

export type IpamConfig = NonNullable<ReturnType<typeof buildIpamConfig>>;

/**
 * Builds the allocator's configuration, or returns null if IPAM is disabled.
 * @param given The names of the options that were set explicitly.
 * @throws {ConfigError} If the options are inconsistent.
 */
export function buildIpamConfig(
  values: ParsedOptions<typeof ipamOptions>,
  given: ReadonlySet<string>,
) {
  const universe = values['ipalloc-range'];
  const subnet = values['ipalloc-default-subnet'];
  const ipv6Range = values['ipalloc-range6'];
  if (universe === null) {
    for (const option of NEED_RANGE) {
      if (!given.has(option)) continue;
      throw new ConfigError(`--${option}`, `specified without --ipalloc-range.`);
    }
    return null;
  }
  if (subnet !== null && !cidrsOverlap(subnet, universe)) {
    throw new ConfigError(
      '--ipalloc-default-subnet',
      `IP address allocation default subnet ${formatCidr(subnet)} does not overlap with ` +
        `allocation range ${formatCidr(universe)}`,
    );
  }
  return Object.freeze({
    universe,
    defaultSubnet: subnet ?? universe,
    /** The prefix for derived IPv6 addresses, or null if workloads get no IPv6 addresses. */
    ipv6Range: ipv6Range === 'auto' ? deriveDefaultIpv6Range(universe) : ipv6Range,
    init: values['ipalloc-init'],
    /**
     * How long a peer must be unreachable before its ranges are taken over automatically. If null,
     * ranges are only taken over by `weave rmpeer`.
     */
    reclaimAfterMs: values['ipalloc-reclaim-after'],
    /** Whether to start even if the allocation range overlaps a host route. */
    allowOverlap: values['ipalloc-allow-overlap'],
  });
}

/**
 * Returns a warning if `--ipalloc-init seed=…` is used and does not list this peer. Such a peer
 * starts without any addresses to allocate.
 */
export function getIpamConfigWarnings(config: IpamConfig | null, name: PeerName | null): string[] {
  if (config?.init.mode !== 'seed' || name === null || config.init.peers.includes(name)) return [];
  const localName = formatPeerName(name);
  return [
    `--ipalloc-init: ${localName} (this peer) is not in the seed list, so it initially owns no addresses`,
  ];
}
