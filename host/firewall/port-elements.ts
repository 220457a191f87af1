/**
 * Ports of pods as elements of the sets in table `bridge weave-ports`: written by `nft` or by
 * netlink, and read by a router that starts again. Source: linux/netfilter/nf_tables.h, nft(8).
 */
import { PORT_TABLE } from '../../api/host-resources.js';
import { type Ip, ipBytes, ipFromBytes, isIpv6, isLinkLocal } from '../../core/ip.js';
import { formatMac, type Mac } from '../../core/mac.js';
import type { ListedElement, SetElement } from '../../core/nftables.js';

/** A port of a pod on the bridge. Each change makes another object. */
export interface PodPort {
  /** Of the interface on the host. */
  readonly name: string;
  readonly mac: Mac;
  /** Of both families. Every interface also has a link-local one. */
  readonly addresses: readonly Ip[];
  /** The pod's UID, or `NAMESPACE/NAME`; empty: only its addresses are known. */
  readonly pod: string;
  /** Nothing but ARP passes until the pod's policies are laid. */
  readonly isClosed: boolean;
}

/** One field of a key: as `nft` reads it, and as the kernel does, padded to four bytes. */
interface KeyPart {
  readonly text: string;
  readonly bytes: Uint8Array;
}

export interface PortElement {
  readonly set: string;
  readonly parts: readonly KeyPart[];
  readonly comment?: string;
}

export const textOf = ({ parts, comment }: PortElement): string =>
  parts.map(({ text }) => text).join(' . ') +
  (comment === undefined ? '' : ` comment ${JSON.stringify(comment)}`);

export const toKernel = ({ set, parts, comment }: PortElement): SetElement => ({
  table: PORT_TABLE,
  set,
  key: Buffer.concat(parts.map(({ bytes }) => bytes)),
  ...(comment === undefined ? {} : { comment }),
});

const NAME_BYTES = 16;
const MAC_END = NAME_BYTES + 8;
/** The longest comment of an element that the kernel's tools take. */
const MAX_COMMENT_CHARS = 127;

/** An element that is the name of a port. */
export const nameElement = (set: string, port: string): PortElement => ({
  set,
  parts: [namePart(port)],
});

function namePart(name: string): KeyPart {
  const bytes = Buffer.alloc(NAME_BYTES);
  bytes.write(name, 'latin1');
  return { text: JSON.stringify(name), bytes };
}

/** Names that could end a text of the script early are given to no interface and to no pod. */
const isPlain = (text: string): boolean => /^[A-Za-z0-9_.:/-]*$/.test(text);

/** @returns the text under which a pod is filed; empty: by its address only. */
const podText = (pod: string): string =>
  isPlain(pod) && pod.length <= MAX_COMMENT_CHARS ? pod : '';

/** What the sets hold for a port. */
export function elementsOf({ name, mac, addresses, pod, isClosed }: PodPort): PortElement[] {
  const macBytes = Buffer.alloc(8);
  macBytes.writeUIntBE(mac, 0, 6);
  const port = namePart(name);
  const source = [port, { text: formatMac(mac), bytes: macBytes }];
  const comment = podText(pod);
  return [
    { set: 'pods', parts: [port], ...(comment === '' ? {} : { comment }) },
    ...(isClosed ? [{ set: 'closed', parts: [port] }] : []),
    { set: 'macs', parts: source },
    ...[...addresses, ipFromBytes(linkLocalAddress(mac))].flatMap((address) => {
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

/** 16 bytes; the IPv6 address that Linux gives an interface by itself. RFC 4291 appendix A. */
export function linkLocalAddress(mac: Mac): Buffer {
  const bytes = Buffer.alloc(16);
  bytes.writeUInt16BE(0xfe80);
  bytes.writeUIntBE(Math.floor(mac / 0x1_00_00_00), 8, 3);
  bytes.writeUInt16BE(0xfffe, 11);
  bytes.writeUIntBE(mac % 0x1_00_00_00, 13, 3);
  bytes.writeUInt8(bytes.readUInt8(8) ^ 2, 8);
  return bytes;
}

const nameIn = ({ key }: ListedElement): string => textIn(key.subarray(0, NAME_BYTES));
const textIn = (bytes: Buffer): string => bytes.toString('latin1').replace(/\0+$/, '');

/** @param list the elements of a set. @returns the pods that an earlier run has filed. */
export function filedPorts(list: (set: string) => readonly ListedElement[]): PodPort[] {
  // Others have sent too much and are closed for some seconds.
  const waiting = list('closed').filter(({ expires }) => !expires);
  const closed = new Set(waiting.map(nameIn));
  const macs = new Map(list('macs').map((one) => [nameIn(one), one.key.readUIntBE(NAME_BYTES, 6)]));
  const addresses = new Map<string, Ip[]>();
  const found = [
    ...list('ipv4').map((one) => ({ one, bytes: one.key.subarray(MAC_END, MAC_END + 4) })),
    ...list('ipv6').map((one) => ({ one, bytes: one.key.subarray(MAC_END, MAC_END + 16) })),
  ];
  for (const { one, bytes } of found) {
    const address = ipFromBytes(bytes);
    const own = addresses.get(nameIn(one)) ?? [];
    if (!isLinkLocal({ address })) addresses.set(nameIn(one), [...own, address]);
  }
  return list('pods').map((one) => {
    const name = nameIn(one);
    return {
      name,
      pod: one.comment,
      isClosed: closed.has(name),
      mac: (macs.get(name) ?? 0) as Mac,
      addresses: addresses.get(name) ?? [],
    };
  });
}

/** A network card behind a port that is not ours. */
export interface SeenCard {
  readonly port: string;
  readonly mac: Mac;
  readonly address: Ip;
}

/** @returns who has used which address in the last seconds. */
export const cardsIn = (elements: readonly ListedElement[]): SeenCard[] =>
  elements.map((one) => ({
    port: nameIn(one),
    mac: one.key.readUIntBE(NAME_BYTES, 6) as Mac,
    address: ipFromBytes(one.key.subarray(MAC_END, MAC_END + 4)),
  }));

/** @returns what rules have counted, by port. */
export const countsIn = (elements: readonly ListedElement[]): ReadonlyMap<string, number> =>
  new Map(elements.map((one) => [nameIn(one), one.packets]));
