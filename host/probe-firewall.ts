/**
 * Finds the firewall rule that drops a given packet. Instead of interpreting the rules, it injects
 * a probe packet and reads the kernel's nftrace events. A probe takes about a millisecond, and is
 * normally discarded after the last chain.
 */

import {
  FIREWALL_PROBE_NFT_TABLE,
  OVERLAY_INTERFACE_NAME_PREFIX,
} from '../lib/api/host-resource-names.ts';
import type { PacketVerdict, ProbePacket } from '../lib/api/probe-endpoints.ts';
import { errorText, RequestError } from '../lib/core/errors.ts';
import {
  cidrContains,
  type Family,
  type Ip,
  ipFamily,
  isLinkLocal,
  parseCidr,
  parseIp,
} from '../lib/core/ip.ts';
import { MAC_ADDRESS } from '../lib/core/mac.ts';
import type { NftTraceEvent } from '../lib/core/nftables-types.ts';
import type { RouteLookupPorts } from '../lib/sys/netlink/route-messages.ts';
import {
  type NftTableSpec,
  renderDeleteTablesScript,
  renderTablesScript,
} from './firewall/nft-table-spec.ts';
import {
  buildFirewallProbePacket,
  buildFirewallProbeTable,
  buildProbeFrame,
  corruptTcpChecksum,
  deriveReplyFlow,
  FIREWALL_PROBE_FINAL_CHAINS,
  type FirewallProbeFlow,
  PROBE_FLOODED_MAC,
  PROBE_PACKET_IP_IDS,
  PROBE_PLACEHOLDER_MAC,
  readPacketSourceAddress,
} from './firewall/probe-packet.ts';
import { forwardingKey } from './forwarding/ipv4-forwarding.ts';
import type { HostDeps } from './linux/host-deps.ts';
import type { AttachedWorkload, LinkState } from './linux/link-state.ts';
import { PacketTracer } from './linux/packet-tracer.ts';
import { writeTablesOnce } from './reconciler/table-writer.ts';

/** The point at which a probe packet is injected. */
interface InjectionPoint {
  /** The ingress interface, or null for a locally generated packet. */
  readonly device: string | null;
  /** The interface through which a locally generated packet leaves. */
  readonly egressDevice?: string | undefined;
  /** The destination MAC address. */
  readonly destinationMac: string;
  readonly sourceMac?: string;
  /** Whether the packet is bridged rather than routed. */
  readonly isSwitched?: boolean;
}

const BRIDGE_FILTERS: Readonly<Record<Family, string>> = {
  4: 'net/bridge/bridge-nf-call-iptables',
  6: 'net/bridge/bridge-nf-call-ip6tables',
};

export interface HostTopology {
  readonly bridge: string;
  readonly links: readonly LinkState[];
  readonly workloads: readonly AttachedWorkload[];
}

/**
 * Traces a probe for each query through the firewall, and returns the verdicts.
 * @throws {RequestError} `packet-filter-unknown` if the kernel cannot trace packets, or
 *   `probe-invalid` if a query mixes IPv4 and IPv6.
 */
export async function probeFirewall(
  queries: readonly ProbePacket[],
  topology: HostTopology,
  deps: HostDeps,
): Promise<PacketVerdict[]> {
  for (const { from, to } of queries) {
    if (from !== null && to !== null && ipFamily(parseIp(from)) !== ipFamily(parseIp(to))) {
      throw new RequestError('probe-invalid', `${from} and ${to} have different address families`);
    }
  }
  const tables = [...new Set(queries.map(queryFamily))].map(buildFirewallProbeTable);
  return await withProbeTables(deps, tables, () =>
    Array.fromAsync(queries, (query) => probe(query, topology, deps)),
  );
}

/**
 * Installs the tables that trace probes, for as long as `work` runs.
 * @throws {RequestError} `packet-filter-unknown` if the kernel cannot trace packets.
 */
export async function withProbeTables<T>(
  deps: HostDeps,
  tables: readonly NftTableSpec[],
  work: () => Promise<T>,
): Promise<T> {
  try {
    await writeTablesOnce(deps, renderTablesScript(tables));
    return await work();
  } catch (error) {
    const text = `cannot trace packets through the firewall on this kernel: ${errorText(error)}`;
    throw new RequestError('packet-filter-unknown', text, 503);
  } finally {
    await writeTablesOnce(deps, renderDeleteTablesScript(tables)).catch(() => {});
  }
}

const queryFamily = ({ from, to }: ProbePacket): Family =>
  ipFamily(parseIp(from ?? to ?? '127.0.0.1'));

const replyPorts = ({ protocol, fromPort, toPort }: RouteLookupPorts): RouteLookupPorts => ({
  protocol,
  fromPort: toPort,
  toPort: fromPort,
});

async function probe(
  query: ProbePacket,
  topology: HostTopology,
  deps: HostDeps,
): Promise<PacketVerdict> {
  const { protocol } = query;
  const host = new HostTopologyLookup(topology, deps);
  const from = host.addressFor(query.from, query.to, query);
  const to = host.addressFor(query.to, query.from, replyPorts(query));
  const flow: FirewallProbeFlow = { ...query, from, to };
  const entry = host.injectionPointOf(flow, query.isWithinSubnet === true);
  if (entry === 'unfiltered') return { refusal: null, source: from };
  // The packet cannot get as far as the firewall, so report that no rule dropped it.
  if (entry === null) return { refusal: null, source: null };
  const isRouted = entry.isSwitched !== true && !host.hasAddress(to);
  const outer = isRouted ? host.linkTo(to, entry.device === null ? flow : undefined) : undefined;
  if (isRouted && outer === undefined) {
    const refusal = { isReply: false, chain: null, rule: null, isRouted: false, hasNoRoute: true };
    return { refusal, source: null };
  }
  // Discard the probe after the last firewall chain if it is bridged or is addressed to this host.
  // Also discard a UDP probe from this host, because the remote Weave router would treat it as an
  // invalid datagram.
  if (outer === undefined || (entry.device === null && protocol === 'udp')) {
    const passage = await traceProbe(
      entry,
      buildFirewallProbePacket(flow, PROBE_PACKET_IP_IDS.stops),
      deps,
    );
    return toVerdict(passage, false, deps);
  }
  // Let this probe leave the host, so that its reply can be tested too. Conntrack only recognises a
  // reply after the first packet of the connection has left.
  const first = buildFirewallProbePacket(flow, PROBE_PACKET_IP_IDS.leaves);
  // Corrupt the checksum so that the remote host ignores the probe. A real reply would race with
  // the simulated reply.
  if (entry.device === null) corruptTcpChecksum(first);
  const request = await traceProbe(entry, first, deps);
  if (request.end === null) return toVerdict(request, false, deps);
  const isForwarded = entry.device !== null && ipFamily(to) === 4;
  if (isForwarded && deps.sysctl.read(deps.netns.host, forwardingKey(outer.name)) === '0') {
    const drop = { isReply: true, chain: null, rule: null, isRouted: false };
    return { refusal: { ...drop, unforwardedLink: outer.name }, source: null };
  }
  const reply = buildFirewallProbePacket(
    deriveReplyFlow(request.end, protocol),
    PROBE_PACKET_IP_IDS.stops,
    true,
  );
  const back = await traceProbe({ device: outer.name, destinationMac: outer.mac }, reply, deps);
  return back.end === null ? toVerdict(back, true, deps) : toVerdict(request, false, deps);
}

class HostTopologyLookup {
  readonly #topology: HostTopology;
  readonly #deps: HostDeps;

  constructor(topology: HostTopology, deps: HostDeps) {
    this.#topology = topology;
    this.#deps = deps;
  }

  /**
   * Parses `text` as an IP address. If `text` is null, returns this host's source address for
   * reaching `other`.
   */
  addressFor(text: string | null, other: string | null, ports: RouteLookupPorts): Ip {
    if (text !== null) return parseIp(text);
    const address = parseIp(other ?? '127.0.0.1');
    const matching = this.linkTo(address, ports)?.addresses.map((cidr) => cidr.address) ?? [];
    const ofFamily = matching.filter((ip) => ipFamily(ip) === ipFamily(address));
    const global = ofFamily.find((ip) => !isLinkLocal({ address: ip }));
    return global ?? ofFamily[0] ?? address;
  }

  /**
   * Returns the egress interface for an address.
   * @param ports The ports of a packet that this host sends itself. They keep the mesh's traffic on
   *   the underlay, even if an exit node or a LAN route covers the peer's address.
   */
  linkTo(address: Ip, ports?: RouteLookupPorts): LinkState | undefined {
    const { ip, netns } = this.#deps;
    const name = ip.egressDevice(netns.host, address, ports);
    return this.#topology.links.find((link) => link.name === name);
  }

  hasAddress(address: Ip): boolean {
    const { links } = this.#topology;
    return links.some(({ addresses }) => addresses.some((cidr) => cidr.address === address));
  }

  /**
   * Returns the interface on which to inject a probe for the flow. Returns `unfiltered` if the
   * flow's packets bypass the firewall. Returns null if this host has no route to the flow's source
   * address, or if the bridge has no working port to forward the packets to.
   */
  injectionPointOf(
    flow: FirewallProbeFlow,
    isWithinSubnet: boolean,
  ): InjectionPoint | 'unfiltered' | null {
    const { from, to } = flow;
    if (this.hasAddress(from)) {
      const egressDevice = this.hasAddress(to) ? undefined : this.linkTo(to, flow)?.name;
      return { device: null, destinationMac: '', egressDevice };
    }
    const { bridge, links, workloads } = this.#topology;
    const receiver = workloads.find(({ cidrs }) => cidrs.some((cidr) => hasAddress(cidr, to)));
    const sender = workloads.find(({ cidrs }) =>
      cidrs.some((cidr) => hasAddress(cidr, from) && cidrContains(parseCidr(cidr), to)),
    );
    if (
      this.hasAddress(to) ||
      (receiver === undefined && sender === undefined && !isWithinSubnet)
    ) {
      const link = this.linkTo(from, this.hasAddress(to) ? replyPorts(flow) : undefined);
      return link === undefined ? null : { device: link.name, destinationMac: link.mac };
    }
    const { sysctl, netns } = this.#deps;
    // The sysctl exists only while br_netfilter is loaded. Without it, the bridge's option is inert.
    const setting = sysctl.read(netns.host, BRIDGE_FILTERS[ipFamily(to)]);
    const hasOption = links.find(({ name }) => name === bridge)?.filtersPackets === true;
    if (setting === null || (setting !== '1' && !hasOption)) return 'unfiltered';
    // If the sender is not a local workload, the packet enters the bridge through the TAP or VXLAN
    // device.
    const ports = links.filter(({ master, carrier }) => master === bridge && carrier);
    const uplink = ports.find(({ name }) => name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX));
    const device = sender?.portName ?? uplink?.name;
    if (device === undefined) return 'unfiltered';
    const isEgress = ({ name }: LinkState): boolean =>
      receiver === undefined ? name !== device : name === receiver.portName;
    if (!ports.some(isEgress) || sender?.isUp === false) return null;
    const ends = {
      sourceMac: sender?.mac ?? PROBE_PLACEHOLDER_MAC,
      destinationMac: receiver?.mac ?? PROBE_FLOODED_MAC,
    };
    return { device, ...ends, isSwitched: true };
  }
}

const hasAddress = (cidr: string, address: Ip): boolean => parseCidr(cidr).address === address;

interface TraceResult {
  /**
   * The probe packet as it was after the last firewall chain, or null if the firewall dropped it.
   */
  readonly end: Buffer | null;
  readonly droppedBy: NftTraceEvent | null;
  readonly isRouted: boolean;
}

async function traceProbe(
  { device, egressDevice, destinationMac, sourceMac = PROBE_PLACEHOLDER_MAC }: InjectionPoint,
  packet: Uint8Array,
  { netns }: HostDeps,
): Promise<TraceResult> {
  const isProbeStep = ({ table }: NftTraceEvent): boolean => table === FIREWALL_PROBE_NFT_TABLE;
  const endOf = (steps: readonly NftTraceEvent[]): TraceResult => {
    // Ignore trace events for packets that other programs are tracing.
    const id = steps.find(isProbeStep)?.id;
    const matching = steps.filter((step) => step.id === id);
    const last = matching.find(
      (step) =>
        isProbeStep(step) &&
        FIREWALL_PROBE_FINAL_CHAINS.includes(step.chain) &&
        step.packet.length > 0,
    );
    const droppedBy = matching.find((step) => step.isDrop && !isProbeStep(step)) ?? null;
    const untilThen = matching.slice(
      0,
      droppedBy === null ? matching.length : matching.indexOf(droppedBy) + 1,
    );
    const first = untilThen.findLast(({ packet }) => packet.length > 0);
    return { end: last?.packet ?? null, droppedBy, isRouted: first?.isRouted === true };
  };
  // A tunnel or a PPP link has no MAC address. The kernel strips the Ethernet header for it.
  const to = MAC_ADDRESS.test(destinationMac) ? destinationMac : PROBE_PLACEHOLDER_MAC;
  const bytes = device === null ? packet : buildProbeFrame(to, sourceMac, packet);
  using tracer = new PacketTracer(netns.host);
  const steps = await tracer.trace({ bytes, device, egress: egressDevice }, (soFar) => {
    const { end, droppedBy } = endOf(soFar);
    return end !== null || droppedBy !== null;
  });
  return endOf(steps);
}

async function toVerdict(
  { end, droppedBy, isRouted }: TraceResult,
  isReply: boolean,
  { nft, netns }: HostDeps,
): Promise<PacketVerdict> {
  if (end !== null) return { refusal: null, source: readPacketSourceAddress(end) };
  const location =
    droppedBy === null
      ? { chain: null, rule: null }
      : await nft.describeRule(netns.host, droppedBy);
  return { refusal: { isReply, ...location, isRouted }, source: null };
}
