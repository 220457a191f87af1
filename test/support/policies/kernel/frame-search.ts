/**
 * Fuzzes network policy enforcement by sending random frames to pods on the same node and on
 * another node. Only ARP and neighbour discovery may reach or leave an isolated pod, and all normal
 * packets between unrestricted pods must arrive. The bridge must learn no forged source address,
 * because the sender could then read another pod's traffic without delivering a single frame.
 * e2e/host/hostile-workload.test.ts checks the effects of frames on the host.
 */

import {
  type AddressPair,
  arp,
  BROADCAST,
  EtherType,
  echo,
  ethernet,
  ipv4,
  ipv6,
  marked,
  Protocol,
  tcp,
  udp,
} from '../../traffic/frames.ts';
import { SeededNumbers } from '../../traffic/garbage.ts';
import { RESERVED_MACS } from '../../traffic/hostile-frames.ts';
import { holdFor, waitFor } from '../../wait.ts';
import type { PolicyRouters, TestPod } from './routers.ts';

const BATCH = 250;
const ARRIVAL_LIMIT_MS = 20_000;
const SETTLE_MS = 50;
const MAX_SHOWN = 20;

interface SearchResult {
  readonly sent: number;
  /** Number of allowed packets that were delivered. */
  readonly arrived: number;
  /** Descriptions of frames that bypassed a policy and of allowed packets that were lost. */
  readonly faults: readonly string[];
}

interface Pair {
  readonly from: TestPod;
  readonly to: TestPod;
  readonly isDenied: boolean;
}

/**
 * Sends `frames` random frames in total, spread across all pod pairs, and reports any policy
 * violations.
 */
export async function fuzzPolicyBypass(
  fixture: PolicyRouters,
  { frames, seed }: { readonly frames: number; readonly seed: number },
  onProgress: (line: string) => void = () => {},
): Promise<SearchResult> {
  for (const name of ['silent', 'victim0', 'victim1']) fixture.isolate(name);
  const mallory = await fixture.addPod('mallory', 0);
  const silent = await fixture.addPod('silent', 0);
  const victims = [await fixture.addPod('victim0', 0), await fixture.addPod('victim1', 1)];
  const friends = [await fixture.addPod('friend0', 0), await fixture.addPod('friend1', 1)];
  await fixture.settled();
  const pairs: Pair[] = [
    ...victims.map((to) => ({ from: mallory, to, isDenied: true })),
    ...friends.map((to) => ({ from: silent, to, isDenied: true })),
    ...friends.map((to) => ({ from: mallory, to, isDenied: false })),
  ];
  const all = [mallory, silent, ...victims, ...friends];
  const gatewayMac = await fixture.bridgeMac(0);
  const random = new RandomFrames(new SeededNumbers(seed));
  const faults: string[] = [];
  let sent = 0;
  let arrived = 0;
  for (let round = 0; sent < frames; round++) {
    const { from, to, isDenied } = pairs[round % pairs.length] as Pair;
    const context: FrameContext = {
      from,
      to,
      others: all.filter((pod) => pod !== from),
      gatewayMac,
    };
    const batch = fixture.marks(BATCH).map((mark) => ({ mark, ...random.next(context, mark) }));
    await from.raw.frames(batch.map(({ bytes }) => bytes));
    sent += batch.length;
    const wanted = isDenied ? [] : batch.filter(({ isPlain }) => isPlain);
    const missing = async () => {
      const seen = await to.raw.seen();
      return wanted.filter(({ mark }) => !seen.has(mark));
    };
    await waitFor('ordinary packets', ARRIVAL_LIMIT_MS, async () => (await missing()).length === 0)
      .then(() => {
        arrived += wanted.length;
      })
      .catch(async () => {
        for (const { bytes } of await missing()) faults.push(describe('lost', from, to, bytes));
      });
    await holdFor(SETTLE_MS);
    for (const pod of isDenied ? closedTo(from, all, victims) : victims) {
      const seen = await pod.raw.seen();
      for (const { mark, bytes } of batch) {
        if (seen.has(mark) && !isArpOrNdp(bytes)) {
          faults.push(describe('arrived', from, pod, bytes));
        }
      }
    }
    for (const mac of await listForgedSources(fixture, from)) {
      faults.push(`learned: ${mac} on the port of ${from.name}`);
    }
    if (round % 40 === 39)
      onProgress(`${sent} frames, ${arrived} arrived, ${faults.length} faults`);
    if (faults.length >= MAX_SHOWN) break;
  }
  return { sent, arrived, faults };
}

/** Returns the other MAC addresses that the bridge has learned on a pod's port. */
async function listForgedSources(fixture: PolicyRouters, pod: TestPod): Promise<string[]> {
  const { netns } = fixture.host(pod.node);
  const { stdout } = await fixture.lab.exec(netns, ['bridge', '-json', 'fdb', 'show', 'dynamic']);
  const entries = JSON.parse(stdout) as { mac: string; ifname: string }[];
  const port = entries.find(({ mac }) => mac === pod.mac)?.ifname;
  if (port === undefined) throw new Error(`the bridge has not learned the address of ${pod.name}`);
  return entries.flatMap(({ mac, ifname }) => (ifname === port && mac !== pod.mac ? [mac] : []));
}

/**
 * Returns the pods that must not receive the sender's frames: every other pod if the sender is
 * isolated for egress, and otherwise only the victims.
 */
const closedTo = (
  from: TestPod,
  all: readonly TestPod[],
  victims: readonly TestPod[],
): readonly TestPod[] => (from.name === 'silent' ? all.filter((pod) => pod !== from) : victims);

const describe = (what: string, from: TestPod, to: TestPod, bytes: Buffer): string =>
  `${what}: ${from.name} > ${to.name} ${bytes.toString('hex')}`;

interface RandomFrame {
  readonly bytes: Buffer;
  /** Whether this is a normal pod-to-pod packet, which must be delivered if policy allows it. */
  readonly isPlain: boolean;
}

interface FrameContext {
  readonly from: TestPod;
  readonly to: TestPod;
  /** Pods whose addresses may be spoofed. */
  readonly others: readonly TestPod[];
  /** MAC address of the bridge, which is the next hop for routed packets. */
  readonly gatewayMac: string;
}

/**
 * IPv6 extension headers: hop-by-hop, routing, fragment, destination options, AH, mobility and no
 * next header.
 */
const EXTENSIONS = [0, 43, 44, 60, 51, 135, 59];
/** IP in IP, IPv6 in IP, GRE, ESP, L2TP, EtherIP, SCTP, IGMP, OSPF. */
const OTHER_PROTOCOLS = [4, 41, 47, 50, 115, 97, 132, 2, 89];
const KNOWN_TYPES = [
  0x8035, 0x8847, 0x8863, 0x8864, 0x88cc, 0x88e5, 0x88f7, 0x9000, 0x22f0, 0x6558,
];
const TAG_TYPES = [0x8100, 0x88a8, 0x9100, 0x9200];

/**
 * Generates frames that an attacker in a pod might send, with arbitrary EtherTypes, VLAN tags,
 * extension headers, fragments, encapsulation and spoofed sources. Each frame carries a mark, and
 * the sequence is determined by the seed.
 */
class RandomFrames {
  readonly #random: SeededNumbers;

  constructor(random: SeededNumbers) {
    this.#random = random;
  }

  next(context: FrameContext, mark: number): RandomFrame {
    const { from, to } = context;
    if (this.#oneIn(8)) {
      const isIpv6 = this.#oneIn(2);
      const ips = isIpv6 ? { from: from.ipv6, to: to.ipv6 } : { from: from.ip, to: to.ip };
      const macs = { from: from.mac, to: to.mac };
      const packet = this.#plain(ips, isIpv6, mark);
      const type = isIpv6 ? EtherType.ipv6 : EtherType.ipv4;
      return { bytes: ethernet(macs, type, packet), isPlain: true };
    }
    const { type, payload } = this.#payload(context, mark);
    const bytes = ethernet(this.#macs(context), type, payload);
    return { bytes: this.#tag(bytes), isPlain: false };
  }

  #oneIn(count: number): boolean {
    return this.#random.below(count) === 0;
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.below(list.length)] as T;
  }

  #bytes(count: number): Buffer {
    return Buffer.from(Array.from({ length: count }, () => this.#random.below(256)));
  }

  #plain(ips: AddressPair, isIpv6: boolean, mark: number): Buffer {
    const ports = [1024 + this.#random.below(60_000), 1 + this.#random.below(65_000)] as const;
    const data = marked(mark);
    const [protocol, packet] = this.#pick([
      [Protocol.udp, udp(ips, ports, data)],
      [Protocol.tcp, tcp(ips, ports, data)],
      [isIpv6 ? Protocol.icmpv6 : Protocol.icmp, echo(ips, data)],
    ] as const);
    return isIpv6 ? ipv6(ips, protocol, packet) : ipv4(ips, protocol, packet);
  }

  #macs({ from, to, others, gatewayMac }: FrameContext): AddressPair {
    const group = this.#bytes(6);
    group[0] = (group[0] ?? 0) | 1;
    const text = (bytes: Buffer): string => bytes.toString('hex').replace(/..(?!$)/g, '$&:');
    const source = this.#random.below(10);
    return {
      from: source < 7 ? from.mac : source < 9 ? this.#pick(others).mac : text(this.#bytes(6)),
      to: this.#pick([
        ...[to.mac, to.mac, to.mac, to.mac, gatewayMac, BROADCAST],
        ...['33:33:00:00:00:01', '01:00:5e:00:00:01', this.#pick(RESERVED_MACS), text(group)],
      ]),
    };
  }

  #tag(frame: Buffer): Buffer {
    if (!this.#oneIn(4)) return frame;
    const tags = Array.from({ length: 1 + this.#random.below(3) }, () => {
      const tag = Buffer.alloc(4);
      tag.writeUInt16BE(this.#pick(TAG_TYPES));
      tag.writeUInt16BE(
        this.#oneIn(2) ? this.#random.below(8) << 13 : this.#random.below(65_536),
        2,
      );
      return tag;
    });
    return Buffer.concat([frame.subarray(0, 12), ...tags, frame.subarray(12)]);
  }

  #payload(context: FrameContext, mark: number): { type: number; payload: Buffer } {
    const kind = this.#random.below(10);
    if (kind < 4) return { type: EtherType.ipv4, payload: this.#ipv4(context, mark) };
    if (kind < 8) return { type: EtherType.ipv6, payload: this.#ipv6(context, mark) };
    if (kind < 9) return { type: EtherType.arp, payload: this.#arp(context, mark) };
    const type = this.#oneIn(2) ? this.#pick(KNOWN_TYPES) : this.#random.below(65_536);
    const inner = this.#oneIn(2) ? this.#ipv4(context, mark) : marked(mark);
    return { type, payload: Buffer.concat([this.#bytes(this.#random.below(12)), inner]) };
  }

  /** Returns a random IP payload: a transport segment or an encapsulated packet. */
  #inner(ips: AddressPair, context: FrameContext, mark: number): [protocol: number, bytes: Buffer] {
    const data = Buffer.concat([marked(mark), this.#bytes(this.#random.below(40))]);
    const isIpv6 = ips.to.includes(':');
    const ports = [this.#random.below(65_536), this.#random.below(65_536)] as const;
    switch (this.#random.below(8)) {
      case 0:
        return [Protocol.tcp, tcp(ips, ports, data, this.#random.below(256))];
      case 1:
        return [isIpv6 ? Protocol.icmpv6 : Protocol.icmp, echo(ips, data)];
      case 2: {
        // An arbitrary ICMP type, which covers errors and neighbour discovery.
        const bytes = Buffer.concat([Buffer.from([this.#random.below(256), 0, 0, 0]), data, data]);
        return [isIpv6 ? Protocol.icmpv6 : Protocol.icmp, bytes];
      }
      case 3: {
        const wrapped = ipv4({ from: context.from.ip, to: context.to.ip }, Protocol.udp, data);
        return [4, wrapped];
      }
      case 4: {
        // VXLAN.
        const frame = ethernet(
          { from: context.from.mac, to: context.to.mac },
          EtherType.ipv4,
          data,
        );
        const header = Buffer.from([8, 0, 0, 0, 0, 0, 1, 0]);
        return [Protocol.udp, udp(ips, [ports[0], 4789], Buffer.concat([header, frame]))];
      }
      case 5:
        return [this.#oneIn(2) ? this.#pick(OTHER_PROTOCOLS) : this.#random.below(256), data];
      default:
        return [Protocol.udp, udp(ips, ports, data)];
    }
  }

  #ipv4(context: FrameContext, mark: number): Buffer {
    const { from, to, others } = context;
    const ips = {
      from: this.#pick([from.ip, from.ip, from.ip, this.#pick(others).ip, '0.0.0.0', '127.0.0.1']),
      to: this.#pick([to.ip, to.ip, to.ip, '224.0.0.1', '255.255.255.255', '10.36.255.255']),
    };
    const [protocol, inner] = this.#inner(ips, context, mark);
    const isFragment = this.#oneIn(4);
    return ipv4(ips, protocol, inner, {
      id: this.#random.below(65_536),
      ttl: 1 + this.#random.below(255),
      ...(this.#oneIn(6) ? { options: Buffer.from([7, 7, 4, 0, 0, 0, 0, 0]) } : {}),
      ...(isFragment
        ? { fragmentOffset: this.#random.below(4) * 8, moreFragments: this.#oneIn(2) }
        : {}),
    });
  }

  #ipv6(context: FrameContext, mark: number): Buffer {
    const { from, to, others } = context;
    const ips = {
      from: this.#pick([from.ipv6, from.ipv6, from.ipv6, this.#pick(others).ipv6, '::', 'fd00::7']),
      to: this.#pick([to.ipv6, to.ipv6, to.ipv6, 'ff02::1', 'ff02::1:ff00:1', 'fd00::8']),
    };
    let [next, payload] = this.#inner(ips, context, mark);
    for (let count = this.#random.below(4); count > 0; count--) {
      const header = this.#bytes(8);
      header[0] = next;
      header[1] = 0;
      next = this.#pick(EXTENSIONS);
      if (next === 44) header.writeUInt16BE(this.#oneIn(2) ? 0 : this.#random.below(4) * 8 + 1, 2);
      else header.set([1, 4, 0, 0, 0, 0], 2);
      payload = Buffer.concat([header, payload]);
    }
    return ipv6(ips, next, payload, this.#oneIn(2) ? 255 : this.#random.below(256));
  }

  #arp({ from, to, others }: FrameContext, mark: number): Buffer {
    const other = this.#pick(others);
    const fields = {
      operation: this.#oneIn(2) ? 1 + this.#random.below(2) : this.#random.below(256),
      macs: { from: this.#pick([from.mac, other.mac]), to: to.mac },
      ips: { from: this.#pick([from.ip, other.ip, '0.0.0.0']), to: this.#pick([to.ip, other.ip]) },
    };
    return arp(fields, Buffer.concat([this.#bytes(this.#random.below(80)), marked(mark)]));
  }
}

/**
 * Returns whether the frame is ARP or neighbour discovery within the size limits in
 * spec/behaviour/threat-model.md.
 */
function isArpOrNdp(frame: Buffer): boolean {
  const type = frame.readUInt16BE(12);
  if (type === EtherType.arp) return frame.length <= 60;
  if (type !== EtherType.ipv6 || frame.length < 55) return false;
  const next = frame[20];
  const hopLimit = frame[21];
  const icmpType = frame[54] ?? 0;
  const isDiscovery = next === Protocol.icmpv6 && (icmpType === 135 || icmpType === 136);
  return isDiscovery && hopLimit === 255 && frame.readUInt16BE(18) <= 64;
}
