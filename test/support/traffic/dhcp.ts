/** Builds DHCP client messages, including forged ones. Source: RFC 2131, 2132, 4702. */
import { BROADCAST, EtherType, ethernet, ipBytes, ipv4, Protocol, udp } from './frames.ts';

export interface DhcpRequestFields {
  readonly type: number;
  /** The client hardware address in the payload. */
  readonly mac: string;
  /** The Ethernet source address. Defaults to `mac`. */
  readonly sourceMac?: string;
  readonly transaction?: number;
  readonly current?: string;
  readonly wanted?: string;
  readonly hostName?: string;
  /** The name for option 81, which is sent in DNS wire format. */
  readonly fqdn?: string;
  /** Additional encoded options. */
  readonly options?: Uint8Array;
}

const withLength = (bytes: Uint8Array): Buffer => Buffer.from([bytes.length, ...bytes]);
const option = (code: number, value: Uint8Array): Buffer =>
  Buffer.from([code, ...withLength(value)]);

/** Returns a broadcast Ethernet frame that contains the message. */
export function dhcpRequest(fields: DhcpRequestFields): Buffer {
  const { type, mac, sourceMac = mac, transaction = 0, current = '0.0.0.0' } = fields;
  const { wanted, hostName, fqdn, options = new Uint8Array() } = fields;
  const head = Buffer.alloc(240);
  head.set([1, 1, 6]);
  head.writeUInt32BE(transaction, 4);
  head.set(ipBytes(current), 12);
  head.write(mac.replaceAll(':', ''), 28, 'hex');
  head.writeUInt32BE(0x6382_5363, 236);
  const labels = fqdn?.split('.').flatMap((label) => [...withLength(Buffer.from(label))]);
  const message = Buffer.concat([
    head,
    option(53, Uint8Array.of(type)),
    ...(wanted === undefined ? [] : [option(50, ipBytes(wanted))]),
    ...(hostName === undefined ? [] : [option(12, Buffer.from(hostName))]),
    ...(labels === undefined ? [] : [option(81, Uint8Array.of(0x05, 0, 0, ...labels, 0))]),
    options,
    Uint8Array.of(255),
  ]);
  const ips = { from: current, to: '255.255.255.255' };
  const packet = ipv4(ips, Protocol.udp, udp(ips, [68, 67], message));
  return ethernet({ from: sourceMac, to: BROADCAST }, EtherType.ipv4, packet);
}
