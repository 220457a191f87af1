/**
 * Builds the port security rules for a pod's packets whose source is not the pod's own address. A
 * gateway pod may use the ranges of `--pod-sources`. Any other source is recorded and dropped.
 */
import {
  anyCidrContains,
  type Cidr,
  type Family,
  formatCidr,
  getAddressBitLength,
  getCidrBounds,
  type Ip,
  parseCidr,
  selectFamily,
} from '../../lib/core/ip.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';

/** The bridge port of a pod that may send from further source ranges. */
export interface GatewayPort {
  readonly name: string;
  readonly mac: Mac;
  /** The pod, as `NAMESPACE/NAME`. */
  readonly podName: string;
  readonly ranges: readonly Cidr[];
  /** The overlay's ranges. They are never allowed, so that the pod cannot pose as another one. */
  readonly overlay: readonly Cidr[];
}

const LINK_LOCAL = parseCidr('fe80::/10');

/** How long a dropped source is remembered, and therefore reported. */
const SOURCE_LIFETIME = '5m';
/** Together with the lifetime, this limits a port to 35 recorded sources. */
const WITHIN_RECORDING_RATE =
  'update @dropped-rates { iifname limit rate 6/minute burst 5 packets }';
const RECORDING = `size 16384; flags dynamic,timeout; timeout ${SOURCE_LIFETIME};`;

export const POD_SOURCE_SETS = {
  // Only the next router process reads this set. Each element's comment is its pod's name.
  gateways: 'type ifname;',
  'dropped-ipv4': `type ifname . ipv4_addr; ${RECORDING}`,
  'dropped-ipv6': `type ifname . ipv6_addr; ${RECORDING}`,
  'dropped-rates': `type ifname; ${RECORDING}`,
};

/** The bit offset, from the ICMP header, of the destination of the packet that an error quotes. */
const QUOTED_DESTINATION_OFFSET = { 4: 192, 6: 256 } as const;

/** Returns whether the rules let a gateway send from an address. */
export function isAllowedSource({ ranges, overlay }: GatewayPort, address: Ip): boolean {
  return anyCidrContains(ranges, address) && !anyCidrContains([...overlay, LINK_LOCAL], address);
}

/**
 * Returns one match for each range of a family that a gateway may use.
 * @param compare Returns an expression that compares the address in question with a range.
 * @param macFields The fields that must contain the gateway's MAC address.
 */
function matchAllowed(
  gateways: readonly GatewayPort[],
  family: Family,
  compare: (operator: '==' | '!=', range: Cidr) => string,
  macFields: readonly string[] = ['ether saddr'],
): string[] {
  return gateways.flatMap((gateway) => {
    const excluded = selectFamily(family, [...gateway.overlay, LINK_LOCAL]);
    return selectFamily(family, gateway.ranges).map((range) =>
      [
        `iifname "${gateway.name}"`,
        ...macFields.map((field) => `${field} ${formatMac(gateway.mac)}`),
        ...excluded.map((other) => compare('!=', other)),
        compare('==', range),
      ].join(' '),
    );
  });
}

/** Returns the chains that follow a failed lookup of a pod's own addresses. */
export function buildOtherSourceChains(gateways: readonly GatewayPort[], validArp: string) {
  const matchField = (family: Family, field: string, macFields?: readonly string[]): string[] =>
    matchAllowed(
      gateways,
      family,
      (operator, range) => `${field} ${operator} ${formatCidr(range)}`,
      macFields,
    );
  const record = (family: Family, field: string): string =>
    `${WITHIN_RECORDING_RATE} update @dropped-ipv${family} { iifname . ${field} }`;
  // A kernel may use the unspecified or a link-local address unasked, so those are not recorded.
  return {
    'other-ipv4': [
      ...matchField(4, 'ip saddr').map((match) => `${match} goto own-ipv4`),
      `ip saddr != 0.0.0.0 ${record(4, 'ip saddr')}`,
      'goto unknown',
    ],
    'other-arp': [
      ...matchField(4, 'arp saddr ip', ['ether saddr', 'arp saddr ether']).map(
        (match) => `${validArp} ${match} accept`,
      ),
      `${validArp} arp saddr ip != 0.0.0.0 ${record(4, 'arp saddr ip')}`,
      'goto unknown',
    ],
    'other-ipv6': [
      ...matchField(6, 'ip6 saddr').map((match) => `${match} goto own-ipv6`),
      `ip6 saddr != { ::, ${formatCidr(LINK_LOCAL)} } ${record(6, 'ip6 saddr')}`,
      'goto unknown',
    ],
  };
}

/** Returns the rules that accept a gateway's ICMP errors about its ranges, as PMTU discovery needs. */
export const renderGatewayErrorRules = (
  gateways: readonly GatewayPort[],
  family: Family,
): string[] =>
  matchAllowed(gateways, family, (operator, range) => {
    const [first, last] = getCidrBounds(range).map((bound) => `0x${bound.toString(16)}`);
    const field = `@th,${QUOTED_DESTINATION_OFFSET[family]},${getAddressBitLength(range.address)}`;
    return `${field} ${operator} ${first === last ? first : `${first}-${last}`}`;
  }).map((match) => `${match} accept`);
