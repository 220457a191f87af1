/**
 * Names of the router's host interfaces. Names shared with other components are in
 * lib/api/host-resource-names.ts. The `vethwe` prefix is the same as in Weave Net 2, so that `weave
 * reset` removes the interfaces no matter which version created them.
 * Source: spec/weave-net-2/host-network.md 3.
 */
import { hash } from 'node:crypto';
import {
  OVERLAY_INTERFACE_NAME_PREFIX,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../lib/api/host-resource-names.ts';
import type { SharedConfig } from '../../lib/api/router-context.ts';
import { isDockerBridge } from '../../lib/core/containers.ts';

/** The maximum length of an interface name: IFNAMSIZ minus the terminating NUL. */
export const MAX_INTERFACE_NAME_LENGTH = 15;
/** The TAP device that connects the bridge to the data plane. */
export const DEFAULT_TAP_NAME = 'vethwe-tap';
/**
 * The VXLAN device that replaces the TAP device as the bridge port when the kernel forwards frames.
 */
export const VXLAN_DEVICE_NAME = 'vethwe-vxlan';
/**
 * The two ends of the node veth, through which a Kubernetes node routes packets back to itself. See
 * host/firewall/node-traffic-rules.ts.
 */
export const NODE_VETH = { entry: 'vethwe-node-tx', exit: 'vethwe-node-rx' } as const;
export const WORKLOAD_INTERFACE_NAME = 'ethwe';
/** The name prefix for the host end of a workload's veth pair. */
export const WORKLOAD_VETH_NAME_PREFIX = 'vethwepl';
/** The veth name prefixes for Docker network endpoints, in this version and in Weave Net 2. */
export const DOCKER_VETH_NAME_PREFIXES = ['vethwed', 'vethwl'] as const;
/**
 * The Linux interface group numbers (`ip link set group`) of the bridge ports. The TAP or VXLAN
 * device is in the overlay group, and workload veths are in the workload group. nftables compares
 * group numbers faster than interface names.
 */
export const OVERLAY_INTERFACE_GROUP = 0x574e;
export const WORKLOAD_INTERFACE_GROUP = 0x574f;
/**
 * Returns whether Weave Net created the bridge port with this name. Other bridge ports belong to
 * VMs or were attached manually.
 */
export const isWeaveBridgePort = (name: string): boolean =>
  name.startsWith(WEAVE_INTERFACE_NAME_PREFIX);
/**
 * Returns whether a bridge port that Weave Net did not create leads to a VM. TAP and veth devices
 * are assumed to lead to VMs. Other devices, such as NICs, VLANs and bonds, lead to physical
 * networks.
 */
export const isVmBridgePort = ({ kind }: { readonly kind: string }): boolean =>
  kind === 'tun' || kind === 'veth';
export const isWorkloadBridgePort = (name: string): boolean =>
  isWeaveBridgePort(name) && !name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX);
/** Returns whether a link is a bridge port with a container, a pod or a VM behind it. */
export const leadsToWorkload = (link: {
  readonly name: string;
  readonly kind: string;
  readonly master: string | null;
}): boolean =>
  link.master !== null &&
  isVmBridgePort(link) &&
  !link.name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX);
/** The veth pair that connects Weave Net 2's bridge to its packet capture or kernel datapath. */
export const LEGACY_BRIDGE_VETH_NAME = 'vethwe-bridge';
export const LEGACY_PCAP_VETH_NAME = 'vethwe-pcap';

const SUFFIX_LENGTH = MAX_INTERFACE_NAME_LENGTH - WORKLOAD_VETH_NAME_PREFIX.length;
const SUFFIX_LIMIT = 36 ** SUFFIX_LENGTH;

/**
 * Returns the name for the host end of a workload's veth pair. The name encodes the inode number of
 * the workload's network namespace in base 36, so two workloads never get the same name.
 */
export const deriveWorkloadVethName = (netnsInode: number): string => portNameOf(netnsInode);

/**
 * Returns the name of the host-side veth for a CNI attachment. The name is derived from the
 * attachment's ID, so that the interface can be found even if its namespace is gone or its alias
 * was overwritten.
 */
export const derivePodVethName = (ident: string): string =>
  portNameOf(hash('sha256', ident, 'buffer').readUIntBE(0, 6));

/** Returns the name of the IFB device that limits the egress bandwidth of a workload's port. */
export const deriveIfbName = (portName: string): string =>
  `${WEAVE_INTERFACE_NAME_PREFIX}bw${portName.slice(-SUFFIX_LENGTH)}`;

const portNameOf = (number: number): string =>
  WORKLOAD_VETH_NAME_PREFIX + (number % SUFFIX_LIMIT).toString(36).padStart(SUFFIX_LENGTH, '0');

/** Reserved names: the loopback interface, and the wildcard names used by sysctls. */
const RESERVED_NAMES = ['lo', 'all', 'default'];

/** Returns whether the name is valid for an interface and needs no quoting in scripts. */
export function isValidInterfaceName(name: string): boolean {
  if (RESERVED_NAMES.includes(name)) return false;
  return name.length <= MAX_INTERFACE_NAME_LENGTH && /^[A-Za-z_][A-Za-z0-9_.-]*$/.test(name);
}

/** The options that name the overlay's bridge and Docker's bridges. */
export type BridgeNames = Pick<SharedConfig, 'bridge' | 'dockerBridges'>;

/**
 * Returns whether workloads, such as containers, can send packets on this interface. LAN discovery
 * skips such interfaces. Otherwise a container could pose as a router and join a network that has
 * no password.
 */
export const isWorkloadInterface = (
  interfaceName: string,
  { bridge, dockerBridges }: BridgeNames,
): boolean =>
  interfaceName === bridge ||
  isWeaveBridgePort(interfaceName) ||
  isDockerBridge(interfaceName, dockerBridges);
