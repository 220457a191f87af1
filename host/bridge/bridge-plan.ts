/**
 * Plans the setup and the repairs of the Weave bridge. The setup either creates a new bridge or
 * adopts an existing bridge from a previous run or from Weave Net 2.
 * Source: spec/weave-net-2/host-network.md 1, 3.
 */
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import { DEFAULT_MTU } from '../../lib/core/limits.ts';
import {
  DEFAULT_TAP_NAME,
  DOCKER_VETH_NAME_PREFIXES,
  LEGACY_BRIDGE_VETH_NAME,
  LEGACY_PCAP_VETH_NAME,
  WORKLOAD_INTERFACE_GROUP,
  WORKLOAD_VETH_NAME_PREFIX,
} from '../linux/interface-names.ts';
import { type LinkState, MAX_BRIDGE_MTU, type NetworkConfigChange } from '../linux/link-state.ts';

/** The minimum IPv4 MTU (RFC 791). */
export const MIN_BRIDGE_MTU = 68;

interface BridgeOptions {
  readonly bridge: string;
  /** The MTU in bytes. If null, an existing bridge keeps its MTU and a new bridge gets 1376. */
  readonly mtu: number | null;
  /** The peer name in the form `aa:bb:cc:dd:ee:ff`. It is also the bridge's MAC address. */
  readonly peerMac: string;
}

export interface BridgeSetupPlan {
  /** Indexes of the interfaces to delete before the changes are applied. */
  readonly linkIndexesToRemove: readonly number[];
  /** Link changes to apply. The bridge is brought up separately, after its sysctls are set. */
  readonly changes: readonly NetworkConfigChange[];
  readonly adoptsExistingBridge: boolean;
  /**
   * The bridge's MTU. The caller must set it explicitly, because the kernel would otherwise derive
   * the MTU from the bridge's ports.
   */
  readonly mtuBytes: number;
  /** Warning messages for the caller to log. */
  readonly warnings: readonly string[];
}

export interface HostInterfaceSnapshot {
  readonly links: readonly LinkState[];
  /** Whether this router's data plane has the TAP device open. */
  readonly ownsTap: boolean;
  /** Returns whether any process is capturing packets on the link. */
  readonly hasPacketCapture: (link: LinkState) => boolean;
}

/**
 * Returns the changes needed to create or adopt the bridge.
 * @throws {WeaveError} `bridge-type-differs`, `bridge-name-taken` or `router-running`.
 */
export function planBridgeSetup(
  options: BridgeOptions,
  observed: HostInterfaceSnapshot,
): BridgeSetupPlan {
  const { bridge } = options;
  const existing = observed.links.find((link) => link.name === bridge);
  rejectNonBridge(bridge, existing);
  rejectSecondRouter(bridge, observed);
  const legacyCleanup = removeLegacyPort(bridge, observed);
  const mtuBytes = Math.min(options.mtu ?? existing?.mtu ?? DEFAULT_MTU, MAX_BRIDGE_MTU);
  if (existing !== undefined)
    return { ...legacyCleanup, changes: [], adoptsExistingBridge: true, mtuBytes };
  const changes = [
    { addBridge: bridge, mac: options.peerMac, mtu: mtuBytes },
    // If the old bridge was deleted, the workloads' veths still exist and must be reattached.
    ...observed.links
      .filter(isDetachedWorkloadPort)
      .map((link) => planPortReattachment(link, bridge)),
  ];
  return { ...legacyCleanup, changes, adoptsExistingBridge: false, mtuBytes };
}

/**
 * Returns the change that sets the bridge's MAC address to the peer name, or an empty list if no
 * change is needed. The address must be set explicitly. Otherwise the kernel copies it from one of
 * the bridge's ports, and it can change whenever a port is added or removed.
 *
 * Setting the MAC address flushes the host's ARP cache, even if the value stays the same. After a
 * router restart, that would delay traffic by a second. The change is therefore skipped if the
 * address was evidently set explicitly before: the bridge has the right address, and none of its
 * ports has that address.
 * @param links The host's links before the bridge was set up.
 */
export function planBridgeMacChange(
  { bridge, peerMac }: Pick<BridgeOptions, 'bridge' | 'peerMac'>,
  links: readonly Pick<LinkState, 'name' | 'mac' | 'master'>[],
): NetworkConfigChange[] {
  // The peer name (`--name`) has the form of a MAC address. If it is a multicast MAC address, it
  // cannot be assigned to an interface.
  const isMulticast = (Number.parseInt(peerMac.slice(0, 2), 16) & 1) === 1;
  const hasPeerMac = links.some(({ name, mac }) => name === bridge && mac === peerMac);
  const ports = links.filter(({ master }) => master === bridge);
  const isExplicit = hasPeerMac && ports.length > 0 && ports.every(({ mac }) => mac !== peerMac);
  return isMulticast || isExplicit ? [] : [{ setLink: bridge, mac: peerMac }];
}

function rejectNonBridge(bridge: string, existing: LinkState | undefined): void {
  if (existing === undefined || existing.kind === 'bridge') return;
  if (existing.kind === 'openvswitch') {
    throw new WeaveError(
      'bridge-type-differs',
      `"${bridge}" is an Open vSwitch datapath (Weave Net 2 bridge type "fastdp"), not a bridge; remove it by running Weave Net 2's "weave reset"`,
    );
  }
  throw new WeaveError(
    'bridge-name-taken',
    `the interface "${bridge}" exists but is not a bridge; rename or remove it`,
  );
}

/**
 * Throws if another router is using the bridge. Opening the TAP device would fail too, but with a
 * less helpful error.
 */
function rejectSecondRouter(bridge: string, observed: HostInterfaceSnapshot): void {
  const tap = observed.links.find((link) => link.name === DEFAULT_TAP_NAME);
  const inUse = tap?.up === true && tap.carrier && !observed.ownsTap;
  const capture = observed.links.find((link) => link.name === LEGACY_PCAP_VETH_NAME);
  const captured = capture !== undefined && observed.hasPacketCapture(capture);
  if (!inUse && !captured) return;
  const message = inUse
    ? `another router is already using the bridge "${bridge}" (device "${DEFAULT_TAP_NAME}" is open); stop it first`
    : `another router is already using the bridge "${bridge}" (Weave Net 2 is capturing packets on "${LEGACY_PCAP_VETH_NAME}"); stop it first`;
  throw new WeaveError('router-running', message);
}

/**
 * Plans the removal of the veth that connected the bridge to Weave Net 2's data plane. If that veth
 * and the TAP device were both attached to the bridge, every frame could be delivered twice.
 * Removal is safe, because Weave Net 2 recreates the veth when it starts.
 */
function removeLegacyPort(
  bridge: string,
  { links }: HostInterfaceSnapshot,
): Pick<BridgeSetupPlan, 'linkIndexesToRemove' | 'warnings'> {
  const port = links.find((link) => link.name === LEGACY_BRIDGE_VETH_NAME);
  if (port === undefined || (port.master !== bridge && port.master !== null)) {
    return { linkIndexesToRemove: [], warnings: [] };
  }
  const viaDatapath = port.peerName !== null && port.peerName !== LEGACY_PCAP_VETH_NAME;
  return {
    linkIndexesToRemove: [port.index],
    warnings: viaDatapath
      ? ['the Weave Net 2 kernel datapath is no longer used and will disappear at the next reboot']
      : [],
  };
}

/** Returns whether the link is the host end of a workload's veth pair. */
function isWorkloadPort({ name, kind }: LinkState): boolean {
  const prefixes = [WORKLOAD_VETH_NAME_PREFIX, ...DOCKER_VETH_NAME_PREFIXES];
  return kind === 'veth' && prefixes.some((prefix) => name.startsWith(prefix));
}

export const isDetachedWorkloadPort = (link: LinkState): boolean =>
  isWorkloadPort(link) && !link.master;

/**
 * Returns whether a workload's port is down although its attach has finished. A new port joins the
 * workload group when it first comes up. The ports of Weave Net 2 never join it.
 */
export function isDisabledWorkloadPort(link: LinkState): boolean {
  const { name, group, up } = link;
  const isLegacy = name.startsWith(DOCKER_VETH_NAME_PREFIXES[1]) || isLegacyPort(link);
  return isWorkloadPort(link) && !up && (group === WORKLOAD_INTERFACE_GROUP || isLegacy);
}

/**
 * Returns the change that reattaches a veth to the bridge and restores its port options. A port
 * that an operator has set down stays down.
 */
export const planPortReattachment = (link: LinkState, bridge: string): NetworkConfigChange => ({
  setLink: link.name,
  master: bridge,
  hairpin: link.alias.startsWith(CNI_ATTACHMENT_ID_PREFIX),
  ...(!isDisabledWorkloadPort(link) && { up: true }),
});

/**
 * Returns whether a bridge port belongs to a container that Weave Net 2 attached. Such ports are
 * recognised by their empty interface alias. IGMP snooping does not work for these containers,
 * because their iptables rules drop IGMP queries.
 */
export const isLegacyPort = ({ name, alias }: Pick<LinkState, 'name' | 'alias'>): boolean =>
  name.startsWith(WORKLOAD_VETH_NAME_PREFIX) && alias === '';
