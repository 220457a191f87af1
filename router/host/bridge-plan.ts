/**
 * Plans how to get a Weave bridge with the right settings: create one, adopt the one of an earlier
 * run or of Weave Net 2, or refuse.
 * Source: docs/reference/host-network.md 1, 2, 3.
 */
import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import { WeaveError } from '../../core/errors.js';
import { type Cidr, isIpv6 } from '../../core/ip.js';
import { DEFAULT_MTU } from '../../core/limits.js';
import {
  ENDPOINT_PORT_PREFIXES,
  ORIGINAL_BRIDGE_PORT,
  ORIGINAL_CAPTURE_PORT,
  WORKLOAD_PORT_PREFIX,
} from '../linux/interface-names.js';
import type { IpChange } from '../linux/ip-change.js';
import { type LinkState, MAX_BRIDGE_MTU } from '../linux/link-state.js';

/** RFC 791: every link carries packets of 68 bytes. */
export const MIN_BRIDGE_MTU = 68;

export interface BridgeOptions {
  readonly bridge: string;
  readonly tapName: string;
  /** Bytes of IP packet; null: keep an existing bridge's, else 1376. */
  readonly mtu: number | null;
  /** `aa:bb:cc:dd:ee:ff`, the peer name, which is also the address of the bridge. */
  readonly peerMac: string;
}

export interface BridgePlan {
  /** Indexes of interfaces to remove first. */
  readonly removed: readonly number[];
  /** The bridge is brought up later, once its sysctls are set. */
  readonly changes: readonly IpChange[];
  readonly adopted: boolean;
  /** To be pinned. */
  readonly mtuBytes: number;
  /** Constant texts for the log. */
  readonly warnings: readonly string[];
}

export interface BridgeFacts {
  readonly links: readonly LinkState[];
  /** The data plane of this router has the TAP device open. */
  readonly ownsTap: boolean;
  /** Some process captures packets on this link. */
  readonly isCaptured: (link: LinkState) => boolean;
}

/** @throws {WeaveError} `bridge-type-differs`, `bridge-name-taken`, `router-running` */
export function planBridge(options: BridgeOptions, facts: BridgeFacts): BridgePlan {
  const { bridge } = options;
  const existing = facts.links.find((link) => link.name === bridge);
  refuseForeign(bridge, existing);
  refuseSecondRouter(options, facts);
  const original = removeOriginalPort(bridge, facts);
  const mtuBytes = Math.min(options.mtu ?? existing?.mtu ?? DEFAULT_MTU, MAX_BRIDGE_MTU);
  if (existing !== undefined) {
    return { ...original, changes: repairsOf(existing), adopted: true, mtuBytes };
  }
  const changes = [
    { addBridge: bridge, mac: options.peerMac, mtu: mtuBytes },
    // If the bridge was deleted, workloads still have their interfaces, without a master.
    ...facts.links.filter(isOrphan).map((link) => adoptionOf(link, bridge)),
  ];
  return { ...original, changes, adopted: false, mtuBytes };
}

/**
 * With spanning tree, the trees of all hosts become one, which closes ports to the overlay. And a
 * bridge that asks for groups by itself filters those of IPv6, too, and so neighbour discovery.
 * @returns what gives an existing bridge the options it needs.
 */
export const repairsOf = ({
  name,
  stp,
  multicastQuerier,
}: Pick<LinkState, 'name' | 'stp' | 'multicastQuerier'>): IpChange[] =>
  stp || multicastQuerier ? [{ openBridge: name }] : [];

/**
 * Without an address of its own, a bridge has that of one of its ports, and another one whenever
 * they change. Setting the address that it has already makes it the bridge's own, but the kernel
 * then forgets all neighbours of the host: it asks for them at once, while the new router has no
 * connection yet, and again a second later. So it is not set where it is surely the bridge's own: it
 * has ports, and none of them has this address. One without ports takes that of its first.
 * @param links as they were before.
 */
export function pinMac(
  { bridge, peerMac }: Pick<BridgeOptions, 'bridge' | 'peerMac'>,
  links: readonly Pick<LinkState, 'name' | 'mac' | 'master'>[],
): IpChange[] {
  // `--name` may be an address for groups, which no interface can have.
  const isGroup = (Number.parseInt(peerMac.slice(0, 2), 16) & 1) === 1;
  const hasIt = links.some(({ name, mac }) => name === bridge && mac === peerMac);
  const ports = links.filter(({ master }) => master === bridge);
  const isOwn = hasIt && ports.length > 0 && ports.every(({ mac }) => mac !== peerMac);
  return isGroup || isOwn ? [] : [{ setLink: bridge, mac: peerMac }];
}

function refuseForeign(bridge: string, existing: LinkState | undefined): void {
  if (existing === undefined || existing.kind === 'bridge') return;
  if (existing.kind === 'openvswitch') {
    throw new WeaveError(
      'bridge-type-differs',
      `"${bridge}" is not a bridge but a kernel datapath (bridge type "fastdp" of Weave Net 2); ` +
        'remove it with "weave reset" of that version',
    );
  }
  throw new WeaveError(
    'bridge-name-taken',
    `the interface "${bridge}" exists but is not a bridge; rename or remove it`,
  );
}

/** The kernel would refuse to open the TAP device twice as well; this gives a better error. */
function refuseSecondRouter({ bridge, tapName }: BridgeOptions, facts: BridgeFacts): void {
  const tap = facts.links.find((link) => link.name === tapName);
  const inUse = tap?.up === true && tap.carrier && !facts.ownsTap;
  const capture = facts.links.find((link) => link.name === ORIGINAL_CAPTURE_PORT);
  const captured = capture !== undefined && facts.isCaptured(capture);
  if (!inUse && !captured) return;
  const why = inUse
    ? `device "${tapName}" is open`
    : `Weave Net 2 captures on "${ORIGINAL_CAPTURE_PORT}"`;
  throw new WeaveError(
    'router-running',
    `another router is already using the bridge "${bridge}" (${why}); stop it first`,
  );
}

/**
 * Removes the port that connects the bridge with the original's capture device or kernel datapath.
 * Beside our TAP device it could duplicate every frame. The original recreates it when it starts.
 */
function removeOriginalPort(
  bridge: string,
  { links }: BridgeFacts,
): Pick<BridgePlan, 'removed' | 'warnings'> {
  const port = links.find((link) => link.name === ORIGINAL_BRIDGE_PORT);
  if (port === undefined || (port.master !== bridge && port.master !== null)) {
    return { removed: [], warnings: [] };
  }
  const viaDatapath = port.peerName !== null && port.peerName !== ORIGINAL_CAPTURE_PORT;
  return {
    removed: [port.index],
    warnings: viaDatapath
      ? ['the kernel datapath of Weave Net 2 is still there until the next boot; it does nothing']
      : [],
  };
}

/** The host's end of a workload's pair, which somebody has taken off its bridge. */
export function isOrphan({ name, kind, master }: LinkState): boolean {
  const prefixes = [WORKLOAD_PORT_PREFIX, ...ENDPOINT_PORT_PREFIXES];
  return kind === 'veth' && !master && prefixes.some((prefix) => name.startsWith(prefix));
}

/** Puts it back; the kernel has forgotten its options as a port. */
export const adoptionOf = ({ name, alias }: LinkState, bridge: string): IpChange => ({
  setLink: name,
  master: bridge,
  hairpin: alias.startsWith(ATTACHMENT_PREFIX),
  up: true,
});

/**
 * Sysctls with which reused addresses are noticed fast, and router advertisements from the overlay
 * are ignored. Source: docs/reference/host-network.md 5.
 * @param addresses that the interface is to have.
 */
export function neighbourSettings(
  interfaceName: string,
  addresses: readonly Cidr[] = [],
): [key: string, value: string][] {
  const ipv6 = `net/ipv6/conf/${interfaceName}`;
  const ipv6Settings: [string, string][] = [
    // Container engines turn IPv6 off where they give no such addresses.
    [`${ipv6}/disable_ipv6`, '0'],
    [`${ipv6}/ndisc_notify`, '1'],
    ...noticeFast('ipv6', interfaceName),
  ];
  return [
    ...noticeFast('ipv4', interfaceName),
    // Otherwise removing an address also removes the others of the same network.
    [`net/ipv4/conf/${interfaceName}/promote_secondaries`, '1'],
    // The kernel announces an address when its interface comes up or its MAC address changes.
    [`net/ipv4/conf/${interfaceName}/arp_notify`, '1'],
    noRouterAdvertisements(interfaceName),
    ...(addresses.some(({ address }) => isIpv6(address)) ? ipv6Settings : []),
  ];
}

const noticeFast = (family: string, interfaceName: string): [key: string, value: string][] =>
  Object.entries({ base_reachable_time: 5, delay_first_probe_time: 2, ucast_solicit: 1 }).map(
    ([name, value]) => [`net/${family}/neigh/${interfaceName}/${name}`, `${value}`],
  );

/**
 * How many neighbours the kernel remembers, for this host and all its workloads together. From the
 * first number on it forgets those of five seconds ago, above the second it knows nobody new: then
 * the host loses its own gateway, too. By default they are 512 and 1,024. On the overlay everybody
 * is a neighbour, so a hundred workloads with some ten partners each are too many, and so is one
 * that tries all addresses.
 */
const MORE_NEIGHBOURS = { gc_thresh2: 32_769, gc_thresh3: 65_537 };

/** @param read the present value; null in namespaces other than the first, which have none. */
function neighbourLimits(
  read: (key: string) => string | null,
  change: (present: number, more: number) => number | null,
): [key: string, value: string][] {
  return ['ipv4', 'ipv6'].flatMap((family) =>
    Object.entries(MORE_NEIGHBOURS).flatMap(([name, more]): [string, string][] => {
      const key = `net/${family}/neigh/default/${name}`;
      const present = read(key);
      const value = present === null ? null : change(Number(present), more);
      return value === null ? [] : [[key, `${value}`]];
    }),
  );
}

/** @returns what has to be raised. A neighbour takes half a kilobyte, while it is there. */
export const roomForNeighbours = (read: (key: string) => string | null) =>
  neighbourLimits(read, (present, more) => (present >= more - 1 ? null : present + more));

/**
 * @returns the limits as they were before `roomForNeighbours`. Those that it has made are odd, and
 *   those that people and distributions choose are even.
 */
export const formerNeighbourLimits = (read: (key: string) => string | null) =>
  neighbourLimits(read, (present, more) =>
    present % 2 === 1 && present > more && present < 2 * more ? present - more : null,
  );

function noRouterAdvertisements(interfaceName: string): [key: string, value: string] {
  return [`net/ipv6/conf/${interfaceName}/accept_ra`, '0'];
}

/**
 * Sysctls of a port of the bridge, which must not send IPv6 packets of its own into the overlay.
 */
export function portSettings(interfaceName: string): [key: string, value: string][] {
  return [
    noRouterAdvertisements(interfaceName),
    [`net/ipv6/conf/${interfaceName}/disable_ipv6`, '1'],
  ];
}
