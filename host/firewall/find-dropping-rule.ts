/**
 * What the packet filter of this host does with a packet. Nothing here knows what rules mean: a
 * packet like the one in question passes them, and the kernel reports which one refuses it. Each
 * takes about a millisecond, and stops behind the last chain.
 */
import { PROBE_TABLE } from '../../api/host-resources.js';
import type { PacketQuestion, PacketRefusal, PacketVerdict } from '../../api/packet-filter.js';
import { errorText, RequestError } from '../../core/errors.js';
import {
  cidrContains,
  type Family,
  familyOf,
  type Ip,
  isLinkLocal,
  networkOf,
  parseCidr,
  parseIp,
} from '../../core/ip.js';
import { parseMac } from '../../core/mac.js';
import type { TraceStep } from '../../core/nftables.js';
import type { HostModules } from '../linux/host-modules.js';
import type { Attachment, LinkState } from '../linux/link-state.js';
import {
  answerTo,
  type Flow,
  LAST_CHAINS,
  ProbeId,
  probePacket,
  probeRules,
  removeProbeRules,
  senderOf,
  spoilChecksum,
} from './probe-packet.js';

/** Where a packet enters the kernel. */
interface Entry {
  /** null: this host sends it. */
  readonly device: string | null;
  /** Ethernet address. */
  readonly destination: string;
  readonly source?: string;
  /** Between ports of the bridge. */
  readonly isSwitched?: boolean;
}

const HEADER_BYTES = 14;
/** Locally administered. */
const NOBODY = '02:57:4e:00:00:01';
const BRIDGE_FILTERS: Readonly<Record<Family, string>> = {
  4: 'net/bridge/bridge-nf-call-iptables',
  6: 'net/bridge/bridge-nf-call-ip6tables',
};

export interface Surroundings {
  readonly bridge: string;
  readonly links: readonly LinkState[];
  readonly workloads: readonly Attachment[];
}

/** @throws {RequestError} `packet-filter-unknown` where the kernel can't tell. */
export async function askPacketFilter(
  questions: readonly PacketQuestion[],
  surroundings: Surroundings,
  deps: HostModules,
): Promise<PacketVerdict[]> {
  const { nft, netns } = deps;
  const verdicts: PacketVerdict[] = [];
  const families = [...new Set(questions.map(familyOfQuestion))];
  try {
    await nft.apply(netns.host, families.map(probeRules).join(''));
    for (const question of questions) verdicts.push(await ask(question, surroundings, deps));
  } catch (error) {
    const text = `this kernel does not tell what its packet filter does: ${errorText(error)}`;
    throw new RequestError('packet-filter-unknown', text, 503);
  } finally {
    await nft.apply(netns.host, families.map(removeProbeRules).join('')).catch(() => {});
  }
  return verdicts;
}

const familyOfQuestion = ({ from, to }: PacketQuestion): Family =>
  familyOf(parseIp(from ?? to ?? '127.0.0.1'));

async function ask(
  question: PacketQuestion,
  surroundings: Surroundings,
  deps: HostModules,
): Promise<PacketVerdict> {
  const { protocol } = question;
  const host = new Host(surroundings, deps);
  const from = host.addressFor(question.from, question.to);
  const to = host.addressFor(question.to, question.from);
  const flow: Flow = { ...question, from, to };
  const entry = host.entryOf(flow);
  if (entry === 'unfiltered') return { refusal: null, source: from };
  // No card leads there, which is no fault of the filter.
  if (entry === null) return { refusal: null, source: null };
  const outer = entry.isSwitched || host.has(to) ? undefined : host.linkTo(to);
  // A datagram without a connection would only puzzle the router that gets it.
  if (outer === undefined || (entry.device === null && protocol === 'udp')) {
    const passage = await follow(entry, probePacket(flow, ProbeId.stops), deps);
    return verdictOf(passage, false, deps);
  }
  // The kernel knows the answer only if the first packet of the connection has left.
  const first = probePacket(flow, ProbeId.leaves);
  // The other end ignores it, as its answer would come before ours.
  if (entry.device === null) spoilChecksum(first);
  const request = await follow(entry, first, deps);
  if (request.end === null) return verdictOf(request, false, deps);
  const answer = probePacket(answerTo(request.end, protocol), ProbeId.stops, true);
  const back = await follow({ device: outer.name, destination: outer.mac }, answer, deps);
  return back.end === null ? verdictOf(back, true, deps) : verdictOf(request, false, deps);
}

class Host {
  readonly #surroundings: Surroundings;
  readonly #deps: HostModules;

  constructor(surroundings: Surroundings, deps: HostModules) {
    this.#surroundings = surroundings;
    this.#deps = deps;
  }

  /** @param other end of the connection. @returns this host's own address for it if `text` is null. */
  addressFor(text: string | null, other: string | null): Ip {
    if (text !== null) return parseIp(text);
    const address = parseIp(other ?? '127.0.0.1');
    const own = this.linkTo(address)?.addresses.map((one) => one.address) ?? [];
    const ofFamily = own.filter((ip) => familyOf(ip) === familyOf(address));
    const global = ofFamily.find((ip) => !isLinkLocal({ address: ip }));
    return global ?? ofFamily[0] ?? address;
  }

  /** The interface that leads there. */
  linkTo(address: Ip): LinkState | undefined {
    const { ip, netns } = this.#deps;
    const name = ip.deviceTo(netns.host, address);
    return this.#surroundings.links.find((link) => link.name === name);
  }

  has(address: Ip): boolean {
    const { links } = this.#surroundings;
    return links.some(({ addresses }) => addresses.some((one) => one.address === address));
  }

  /** @returns `unfiltered`: such packets do not pass the filter; null: no way leads back there. */
  entryOf({ from, to }: Flow): Entry | 'unfiltered' | null {
    if (this.has(from)) return { device: null, destination: '' };
    const { bridge, links, workloads } = this.#surroundings;
    const receiver = workloads.find(({ cidrs }) => cidrs.some((one) => isOf(one, to)));
    const sender = workloads.find(({ cidrs }) =>
      cidrs.some((one) => isOf(one, from) && cidrContains(networkOf(parseCidr(one)), to)),
    );
    if (this.has(to) || (receiver === undefined && sender === undefined)) {
      const link = this.linkTo(from);
      return link === undefined ? null : { device: link.name, destination: link.mac };
    }
    const { sysctl, netns } = this.#deps;
    const isFiltered =
      links.find(({ name }) => name === bridge)?.filtersPackets === true ||
      sysctl.read(netns.host, BRIDGE_FILTERS[familyOf(to)]) === '1';
    if (!isFiltered) return 'unfiltered';
    // Unless a workload of this host sends it, it comes from another one.
    const uplink = links.find(({ master, kind }) => master === bridge && kind !== 'veth');
    const device = sender?.portName ?? uplink?.name;
    if (device === undefined) return 'unfiltered';
    const ends = { source: sender?.mac ?? NOBODY, destination: receiver?.mac ?? NOBODY };
    return { device, ...ends, isSwitched: true };
  }
}

const isOf = (cidr: string, address: Ip): boolean => parseCidr(cidr).address === address;

interface Passage {
  /** The packet behind the last chain; null: it did not get there. */
  readonly end: Buffer | null;
  readonly refusedBy: TraceStep | null;
  readonly isRouted: boolean;
}

async function follow(
  { device, destination, source = NOBODY }: Entry,
  packet: Uint8Array,
  { packets, netns }: HostModules,
): Promise<Passage> {
  const isOurs = ({ table }: TraceStep): boolean => table === PROBE_TABLE;
  const endOf = (steps: readonly TraceStep[]): Passage => {
    // Others may be tracing packets of their own.
    const id = steps.find(isOurs)?.id;
    const own = steps.filter((step) => step.id === id);
    const last = own.find(
      (step) => isOurs(step) && LAST_CHAINS.includes(step.chain) && step.packet.length > 0,
    );
    const refusedBy = own.find((step) => step.isDrop && !isOurs(step)) ?? null;
    const untilThen = own.slice(0, refusedBy === null ? own.length : own.indexOf(refusedBy) + 1);
    const first = untilThen.findLast(({ packet }) => packet.length > 0);
    return { end: last?.packet ?? null, refusedBy, isRouted: first?.isRouted === true };
  };
  const bytes = device === null ? packet : frameFor(destination, source, packet);
  const steps = await packets.follow(netns.host, { bytes, device }, (soFar) => {
    const { end, refusedBy } = endOf(soFar);
    return end !== null || refusedBy !== null;
  });
  return endOf(steps);
}

function frameFor(destination: string, source: string, packet: Uint8Array): Uint8Array {
  const frame = Buffer.alloc(HEADER_BYTES + packet.length);
  frame.writeUIntBE(parseMac(destination), 0, 6);
  frame.writeUIntBE(parseMac(source), 6, 6);
  frame.writeUInt16BE((packet[0] as number) >> 4 === 6 ? 0x86dd : 0x0800, 12);
  frame.set(packet, HEADER_BYTES);
  return frame;
}

async function verdictOf(
  { end, refusedBy, isRouted }: Passage,
  isAnswer: boolean,
  { nft, netns }: HostModules,
): Promise<PacketVerdict> {
  if (end !== null) return { refusal: null, source: senderOf(end) };
  if (refusedBy === null) {
    return { refusal: { isAnswer, chain: null, rule: null, isRouted }, source: null };
  }
  const place = await nft.describeRule(netns.host, refusedBy);
  const refusal: PacketRefusal = { isAnswer, ...place, isRouted };
  return { refusal, source: null };
}
