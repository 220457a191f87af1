/**
 * Names of interfaces on the host; those that others need, too, are in api/host-resources.ts. The
 * prefix `vethwe` is the original's, so that each version's `weave reset` also removes the
 * interfaces of the other. Source: docs/reference/host-network.md 3.
 */
import { createHash } from 'node:crypto';
import { INTERFACE_PREFIX } from '../../api/host-resources.js';

/** IFNAMSIZ minus the terminating zero. */
export const MAX_INTERFACE_NAME = 15;
/** The port that connects the bridge with the data plane. */
export const DEFAULT_TAP_NAME = 'vethwe-tap';
/** The port instead, where the kernel forwards frames by itself; the TAP hangs beside it then. */
export const KERNEL_PORT_NAME = 'vethwe-vxlan';
export const WORKLOAD_INTERFACE = 'ethwe';
/** Prefix of the host's end of a workload's veth pair. */
export const WORKLOAD_PORT_PREFIX = 'vethwepl';
/** The same for containers on networks of Docker: ours, and the original's. */
export const ENDPOINT_PORT_PREFIXES = ['vethwed', 'vethwl'] as const;
/** Of the ports that lead to other hosts; all others with INTERFACE_PREFIX lead to workloads. */
export const HOST_PORT_PREFIX = `${INTERFACE_PREFIX}-`;
/**
 * Groups of interfaces: the port in use among those, and the ports of workloads. The packet filter
 * compares them faster than names, and looks at names where they are missing.
 */
export const HOST_PORT_GROUP = 0x574e;
export const WORKLOAD_PORT_GROUP = 0x574f;
/** Others are those of virtual machines, or of whatever else was put on the bridge by hand. */
export const isOwnPort = (name: string): boolean => name.startsWith(INTERFACE_PREFIX);
/** Of those others. A network card, VLAN or bond leads to a network with rules of its own. */
export const leadsToMachine = ({ kind }: { readonly kind: string }): boolean =>
  kind === 'tun' || kind === 'veth';
export const isWorkloadPort = (name: string): boolean =>
  isOwnPort(name) && !name.startsWith(HOST_PORT_PREFIX);
/** The original's pair between its bridge and its packet capture or kernel datapath. */
export const ORIGINAL_BRIDGE_PORT = 'vethwe-bridge';
export const ORIGINAL_CAPTURE_PORT = 'vethwe-pcap';

const SUFFIX_LENGTH = MAX_INTERFACE_NAME - WORKLOAD_PORT_PREFIX.length;
const SUFFIX_LIMIT = 36 ** SUFFIX_LENGTH;

/**
 * Name of the host's end of a workload's veth pair. The inode number of a namespace has 32 bits and
 * fits completely into seven base-36 digits, so two existing namespaces never share a name. (Seven
 * characters of a container id, the original's choice, can collide.)
 */
export const workloadPortName = (netnsInode: number): string => portNameOf(netnsInode);

/**
 * The same for an attachment of a container runtime, which may end after its namespace. Nothing
 * else tells whose interface it is: monitoring tools set aliases of their own.
 */
export const podPortName = (ident: string): string =>
  portNameOf(createHash('sha256').update(ident).digest().readUIntBE(0, 6));

const portNameOf = (number: number): string =>
  WORKLOAD_PORT_PREFIX + (number % SUFFIX_LIMIT).toString(36).padStart(SUFFIX_LENGTH, '0');

/** The loopback, and what settings call the interfaces of all names. */
const TAKEN_NAMES = ['lo', 'all', 'default'];

/** @returns whether the kernel accepts the name and scripts can contain it without quoting. */
export function isInterfaceName(name: string): boolean {
  if (TAKEN_NAMES.includes(name)) return false;
  return name.length <= MAX_INTERFACE_NAME && /^[A-Za-z_][A-Za-z0-9_.-]*$/.test(name);
}
