/**
 * Plans how to get a Weave bridge with the right settings: create one, adopt the one of an earlier
 * run or of Weave Net 2, or refuse.
 * Source: docs/reference/host-network.md 1, 2, 3.
 */
import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import { WeaveError } from '../../core/errors.js';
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
 * connection yet, and again a second later. So it is not set where it is surely the bridge's own:
 * it has ports, and none of them has this address. One without ports takes that of its first.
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
