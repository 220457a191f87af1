/**
 * Converts between pod ports and the set elements in the table `bridge weave-ports`. Elements are
 * written with `nft` or over netlink, and are read back when the router restarts.
 * Source: linux/netfilter/nf_tables.h, nft(8).
 */
import { BRIDGE_PORT_NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { type Ip, ipBytes, ipFromBytes, isIpv6, isLinkLocal } from '../../lib/core/ip.ts';
import { MAX_NFT_COMMENT_CHARS } from '../../lib/core/limits.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';
import type { NftSetElement, NftSetElementInfo } from '../../lib/core/nftables-types.ts';
import { INDEX_KEY_BIT } from './nft-table-spec.ts';

/** A pod's port on the bridge. Instances are immutable, so a changed port is a new object. */
export interface PodBridgePort {
  /** The name of the host-side interface. */
  readonly name: string;
  readonly mac: Mac;
  /** The pod's IPv4 and IPv6 addresses, excluding the link-local address. */
  readonly addresses: readonly Ip[];
  /** The pod's ID or `NAMESPACE/NAME`. Empty if the pod is known only by its addresses. */
  readonly pod: string;
  /** Whether all traffic except ARP is blocked until the pod's network policies are applied. */
  readonly isClosed: boolean;
}

/**
 * One field of an nftables set key. `text` is the field in `nft` syntax, and `bytes` is the kernel
 * encoding, padded to a multiple of four bytes.
 */
interface KeyPart {
  readonly text: string;
  readonly bytes: Uint8Array;
}

export interface PortSecuritySetElement extends Omit<NftSetElement, 'table' | 'key'> {
  readonly parts: readonly KeyPart[];
}

export const formatPortSecuritySetElement = ({
  parts,
  comment,
  timeoutMs,
}: PortSecuritySetElement): string =>
  parts.map(({ text }) => text).join(' . ') +
  (timeoutMs === undefined ? '' : ` timeout ${timeoutMs / 1000}s`) +
  (comment === undefined ? '' : ` comment ${JSON.stringify(comment)}`);

export const encodePortSecuritySetElement = ({
  parts,
  ...element
}: PortSecuritySetElement): NftSetElement => ({
  ...element,
  table: BRIDGE_PORT_NFT_TABLE,
  key: Buffer.concat(parts.map(({ bytes }) => bytes)),
});

const NAME_BYTES = 16;
const MAC_END = NAME_BYTES + 8;

/** Returns a set element whose key is a port name. */
export const buildPortNameSetElement = (set: string, port: string): PortSecuritySetElement => ({
  set,
  parts: [namePart(port)],
});

function namePart(name: string): KeyPart {
  const bytes = Buffer.alloc(NAME_BYTES);
  bytes.write(name, 'latin1');
  return { text: JSON.stringify(name), bytes };
}

/**
 * Returns whether a name contains only characters that need no escaping inside a quoted string in
 * an `nft` script.
 */
const isPlain = (text: string): boolean => /^[A-Za-z0-9_.:/-]*$/.test(text);

/**
 * Returns the pod's name for use as the comment of an nftables set element. Returns an empty string
 * if the name is too long or would need escaping.
 */
const podText = (pod: string): string =>
  isPlain(pod) && pod.length <= MAX_NFT_COMMENT_CHARS ? pod : '';

/**
 * Returns the nftables set elements that allow a pod to send from its own MAC and IP addresses. If
 * the pod's bridge port is blocked, the result includes the element that blocks it.
 */
export function buildPodPortSetElements({
  name,
  mac,
  addresses,
  pod,
  isClosed,
}: PodBridgePort): PortSecuritySetElement[] {
  const macBytes = Buffer.alloc(8);
  macBytes.writeUIntBE(mac, 0, 6);
  const port = namePart(name);
  const source = [port, { text: formatMac(mac), bytes: macBytes }];
  const comment = podText(pod);
  return [
    { set: 'pods', parts: [port], ...(comment === '' ? {} : { comment }) },
    ...(isClosed ? [{ set: 'closed', parts: [port] }] : []),
    { set: 'macs', parts: source },
    ...[...addresses, ipFromBytes(deriveLinkLocalAddress(mac))].flatMap((address) => {
      const bytes = Buffer.from(ipBytes(address));
      const sets = isIpv6(address)
        ? (['ipv6', 'targets'] as const)
        : (['ipv4', 'receivers'] as const);
      return [
        { set: sets[0], parts: [...source, { text: address, bytes }] },
        { set: sets[1], parts: [...source, { text: `0x${bytes.toString('hex')}`, bytes }] },
      ];
    }),
  ];
}

/**
 * Returns the 16-byte EUI-64 link-local address that Linux derives from a MAC address (RFC 4291
 * appendix A).
 */
export function deriveLinkLocalAddress(mac: Mac): Buffer {
  const bytes = Buffer.alloc(16);
  bytes.writeUInt16BE(0xfe80);
  bytes.writeUIntBE(Math.floor(mac / 0x1_00_00_00), 8, 3);
  bytes.writeUInt16BE(0xfffe, 11);
  bytes.writeUIntBE(mac % 0x1_00_00_00, 13, 3);
  bytes.writeUInt8(bytes.readUInt8(8) ^ 2, 8);
  return bytes;
}

const nameIn = ({ key }: NftSetElementInfo): string =>
  key.toString('latin1', 0, NAME_BYTES).replace(/\0+$/, '');

/**
 * Reads the pods' bridge ports back from the nftables sets in the kernel, for example after a
 * router restart.
 * @param list Returns the elements of the named set.
 */
export function decodePodBridgePorts(
  list: (set: string) => readonly NftSetElementInfo[],
): PodBridgePort[] {
  // Find the bridge ports that are blocked while they wait for network policies. Skip elements that
  // have a timeout, because those are temporary blocks for exceeding a traffic limit.
  const waiting = list('closed').filter(({ hasTimeout }) => !hasTimeout);
  const closed = new Set(waiting.map(nameIn));
  const macs = new Map(
    list('macs').map((element) => [nameIn(element), element.key.readUIntBE(NAME_BYTES, 6)]),
  );
  const addresses = new Map<string, Ip[]>();
  for (const element of [...list('ipv4'), ...list('ipv6')]) {
    const address = ipFromBytes(element.key.subarray(MAC_END));
    const portAddresses = addresses.get(nameIn(element)) ?? [];
    if (!isLinkLocal({ address })) addresses.set(nameIn(element), [...portAddresses, address]);
  }
  return list('pods').map((element) => {
    const name = nameIn(element);
    return {
      name,
      pod: element.comment,
      isClosed: closed.has(name),
      mac: (macs.get(name) ?? 0) as Mac,
      addresses: addresses.get(name) ?? [],
    };
  });
}

/** A NIC of a VM or LAN device, seen behind a bridge port that Weave Net did not create. */
export interface DeviceSeenOnBridgePort {
  /** The interface index of the port. */
  readonly portIndex: number;
  readonly mac: Mac;
  readonly address: Ip;
}

/**
 * Decodes the elements of the nftables set `nics`. Each element holds a bridge port's index and the
 * MAC and IPv4 addresses of a NIC that recently sent on that port.
 */
export const decodeDevicesSeenOnBridgePorts = (
  elements: readonly NftSetElementInfo[],
): DeviceSeenOnBridgePort[] =>
  elements.map((element) => ({
    portIndex: element.key.readUInt32LE(0) & ~INDEX_KEY_BIT,
    mac: element.key.readUIntBE(4, 6) as Mac,
    address: ipFromBytes(element.key.subarray(12, 16)),
  }));

/** Returns the comments of a set's elements, keyed by bridge port name. */
export const decodeCommentsByPort = (
  elements: readonly NftSetElementInfo[],
): ReadonlyMap<string, string> =>
  new Map(elements.map((element) => [nameIn(element), element.comment]));

/** Decodes the elements of a set whose key is a bridge port's name and an IP address. */
export const decodePortAddresses = (elements: readonly NftSetElementInfo[]) =>
  elements.map((element) => ({
    portName: nameIn(element),
    address: ipFromBytes(element.key.subarray(NAME_BYTES)),
  }));

/** Returns the packet counters of an nftables set, keyed by bridge port name. */
export const decodePacketCountsByPort = (
  elements: readonly NftSetElementInfo[],
): ReadonlyMap<string, number> =>
  new Map(elements.map((element) => [nameIn(element), element.packets]));
