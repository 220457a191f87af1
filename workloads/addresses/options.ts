/**
 * Parses the options of the allocator and combines them into its configuration. Error messages are
 * those of the original where it had any. Source: docs/reference/ipam.md 2.1, 10.1.
 */

import { parseDuration } from '../../core/duration.js';
import { ConfigError } from '../../core/errors.js';
import {
  type Cidr,
  formatCidr,
  isIpv6,
  isLinkLocal,
  networkOf,
  overlaps,
  parseCidr,
} from '../../core/ip.js';
import { toCidr } from '../../core/ipv4.js';
import { defaultIpv6Range, TWIN_PREFIX_BITS } from '../../core/ipv6-twins.js';
import { checked, flag, type ValuesOf, value } from '../../core/option-spec.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { IpamInit } from '../../ipam/interfaces.js';
import { parseSubnet } from '../../ipam/space/range.js';

/** A shorter time would reclaim the ranges of peers that are only restarting. */
const MIN_RECLAIM_MS = 5 * 60_000;
const MAX_RECLAIM_MS = 365 * 24 * 3600_000;
/** More than any mesh has. */
const MAX_PEERS = 10_000;

/** @returns null for an empty text. @throws {Error} with the reason. */
function parseOptionalSubnet(text: string): Cidr | null {
  return text === '' ? null : toCidr(parseSubnet(text));
}

/** No interface can have them; the last one is for NAT64 (RFC 6052), which keeps it for itself. */
const UNUSABLE_IPV6 = ['::/8', 'ff00::/8', '64:ff9b::/96'].map(parseCidr);

/** @returns null for an empty text. @throws {Error} with what is expected. */
function parseIpv6Range(text: string): Cidr | 'auto' | null {
  if (text === '' || text === 'auto') return text === '' ? null : text;
  const cidr = parseCidr(text);
  const isUsable =
    isIpv6(cidr.address) &&
    cidr.prefixLength <= TWIN_PREFIX_BITS &&
    !isLinkLocal(cidr) &&
    !UNUSABLE_IPV6.some((network) => overlaps(network, cidr));
  if (isUsable) return networkOf(cidr);
  throw new Error(
    `expected an IPv6 network of /${TWIN_PREFIX_BITS} or shorter, such as fd12:3456:789a::/48, got "${text}"`,
  );
}

/**
 * @param text `consensus`, `consensus=N`, `seed=NAME,NAME…`, `observer` or empty.
 * @throws {Error}
 */
function parseIpamInit(text: string): IpamInit {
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
      // As in the original, an empty list counts as none.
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

/** @param text e.g. `30m` or `36h`; empty or 0: never. @throws {Error} with what is expected. */
function parseReclaimAfter(text: string): number | null {
  if (text === '' || text === '0') return null;
  const ms = parseDuration(text);
  if (ms >= MIN_RECLAIM_MS && ms <= MAX_RECLAIM_MS) return ms;
  throw new Error(
    `expected a time from 5m to 365d, like 30m or 24h, or 0 for never, got "${text.slice(0, 64)}"`,
  );
}

export const ipamOptions = {
  'ipalloc-range': value(
    checked(parseOptionalSubnet),
    'range to allocate addresses from, the same on all hosts; empty = no allocation',
    '10.32.0.0/12',
    'WEAVE_IPALLOC_RANGE',
  ),
  'ipalloc-range6': value(
    checked(parseIpv6Range),
    'IPv6 network that gives each address of the range an IPv6 address, the same on all hosts: /96 ' +
      'or shorter; auto = a private one, made from the range; empty = no IPv6',
    'auto',
    'WEAVE_IPALLOC_RANGE6',
  ),
  'ipalloc-default-subnet': value(
    checked(parseOptionalSubnet),
    'subnet for requests that name none (default: the whole range)',
  ),
  'ipalloc-init': value(
    checked(parseIpamInit),
    'how the range is first divided: consensus[=PEERS], seed=NAME,... or observer',
    'consensus',
  ),
  'ipalloc-reclaim-after': value(
    checked(parseReclaimAfter),
    'reclaim the range of a peer that has been unreachable for this long; 0 = never',
    '0',
  ),
  'ipalloc-allow-overlap': flag('start even if a route of this host overlaps the range'),
};

const NEED_RANGE = [
  ...['ipalloc-range6', 'ipalloc-default-subnet', 'ipalloc-init', 'ipalloc-reclaim-after'],
];

export type IpamConfig = NonNullable<ReturnType<typeof buildIpamConfig>>;

/**
 * @param given names of the options that were set to a value.
 * @returns null if the allocator is off. @throws {ConfigError}
 */
export function buildIpamConfig(values: ValuesOf<typeof ipamOptions>, given: ReadonlySet<string>) {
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
  if (subnet !== null && !overlaps(subnet, universe)) {
    throw new ConfigError(
      '--ipalloc-default-subnet',
      `IP address allocation default subnet ${formatCidr(subnet)} does not overlap with ` +
        `allocation range ${formatCidr(universe)}`,
    );
  }
  return Object.freeze({
    universe,
    defaultSubnet: subnet ?? universe,
    /** See core/ipv6-twins.ts; null: workloads get no IPv6 addresses. */
    ipv6Range: ipv6Range === 'auto' ? defaultIpv6Range(universe) : ipv6Range,
    init: values['ipalloc-init'],
    /** null: ranges of dead peers are reclaimed only by `weave rmpeer`. */
    reclaimAfterMs: values['ipalloc-reclaim-after'],
    /** Start even if a route of this host overlaps with the range. */
    allowOverlap: values['ipalloc-allow-overlap'],
  });
}

/** @returns a warning if this peer is missing in its own seed list. */
export function ipamWarnings(config: IpamConfig | null, name: PeerName | null): string[] {
  if (config?.init.mode !== 'seed' || name === null || config.init.peers.includes(name)) return [];
  const own = formatPeerName(name);
  return [
    `--ipalloc-init: ${own} (this peer) is not in the seed list, so it owns no addresses at first`,
  ];
}
