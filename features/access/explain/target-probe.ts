/**
 * Verifies that the kernel enforces the access rules on this host. For each protected destination
 * (target), the check injects a TCP SYN that no rule allows, as if it came from another host, and
 * follows it with nftrace. Temporary tables drop the probe after all other chains, so the target
 * never receives it.
 *
 *   workload or VM   overlay port ── bridge forward: trace ── other chains ── postrouting: drop
 *   host or LAN      bridge ── inet prerouting: trace ── other chains ── input, postrouting: drop
 *
 * A bridged probe has an unknown destination MAC address, so the bridge floods it. Only the copy
 * for the target's port is kept. This works for any port, and does not need br_netfilter.
 */

import type { HostContext } from '../../../host/context.ts';
import type { NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import {
  buildFirewallProbePacket,
  buildProbeChain,
  buildProbeFrame,
  PROBE_FLOODED_MAC,
  PROBE_PACKET_IP_IDS,
  PROBE_PLACEHOLDER_MAC,
} from '../../../host/firewall/probe-packet.ts';
import { dropUncounted } from '../../../host/firewall/rule-syntax.ts';
import { PacketTracer } from '../../../host/linux/packet-tracer.ts';
import { withProbeTables } from '../../../host/probe-firewall.ts';
import type { RuleTargetProbeResult } from '../../../lib/api/allow-and-route-endpoints.ts';
import {
  DOCKER_NFT_TABLE,
  FIREWALL_PROBE_NFT_TABLE,
  OVERLAY_INTERFACE_NAME_PREFIX,
} from '../../../lib/api/host-resource-names.ts';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  getAddressBitLength,
  type Ip,
  ipBytes,
  ipFamily,
  ipFromBytes,
  networkOf,
} from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import type { NftTraceEvent } from '../../../lib/core/nftables-types.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import type { AllowRuleIdentity } from '../rules/rule.ts';

/** The time limit for all probes together. Targets not probed in time are reported as unknown. */
const TIME_LIMIT_MS = 10_000;
/**
 * The TCP source port of probes to this host or to a LAN. Probes to workloads and VMs use
 * consecutive ports above this one.
 */
const ROUTED_SOURCE_PORT = 40_000;
/** The destination ports to probe in addition to those in the rules. Port 9 is the discard port. */
const OTHER_PORTS = [9, 65_535];
/**
 * Source addresses from the documentation ranges (RFC 5737, RFC 3849). They are used to probe
 * targets whose rules allow every overlay address.
 */
const EXTERNAL_SOURCES = ['203.0.113.1', '2001:db8::1'] as Ip[];
const SELECT_CHAIN = 'select-target';
const REACHED_CHAIN = 'target-reached';

export interface LocalRuleTarget extends AllowRuleIdentity {
  /** The ifindex of the target's bridge port, or null for this host and for a LAN behind it. */
  readonly portIndex: number | null;
}

export interface TargetProbe {
  /** The targets of the rules that protect the destination, separated by commas. */
  readonly target: string;
  readonly portIndex: number | null;
  readonly from: Ip;
  readonly to: Ip;
  readonly port: number;
}

/**
 * Returns the address at `offset` (below 256) from the start of a network. Returns the network's
 * first address if the offset is outside the network.
 */
function addressAt(network: Cidr, offset: number): Ip {
  const { address, prefixLength } = networkOf(network);
  const bytes = Uint8Array.from(ipBytes(address));
  const size = 2 ** (getAddressBitLength(address) - prefixLength);
  if (offset < size) bytes.set([(bytes.at(-1) as number) + offset], bytes.length - 1);
  return ipFromBytes(bytes);
}

/**
 * Returns the source addresses for probes. Addresses in the host's overlay subnets come first,
 * because they pass the reverse path filter.
 */
export function chooseProbeSources(exposed: readonly Cidr[], mapping: Ipv4ToIpv6Mapping): Ip[] {
  const own = mapping.withDerived(exposed);
  const neighbours = mapping
    .withDerived(
      exposed.flatMap((subnet) =>
        [251, 123, 5, 2, 1].map((offset) => ({ ...subnet, address: addressAt(subnet, offset) })),
      ),
    )
    .filter((neighbour) => neighbour.address !== networkOf(neighbour).address)
    .filter((neighbour) => own.every(({ address }) => address !== neighbour.address));
  return [...neighbours.map(({ address }) => address), ...EXTERNAL_SOURCES];
}

/** Returns the addresses to probe for rule targets in the LANs for which this host is a gateway. */
export function listLanTargets(lans: readonly Cidr[], evaluator: RuleEvaluator): LocalRuleTarget[] {
  const addresses = lans.flatMap((lan) =>
    evaluator.targets.flatMap((to) => [
      ...evaluator.targetAddresses(to).filter((address) => cidrContains(lan, address)),
      ...evaluator
        .target(to)
        .networks.filter((network) => cidrsOverlap(network, lan))
        .map((network) => addressAt(network.prefixLength > lan.prefixLength ? network : lan, 1)),
    ]),
  );
  return [...new Set(addresses)].map((address) => ({
    addresses: [address],
    labels: [],
    portIndex: null,
  }));
}

/**
 * Chooses a connection that no rule allows, for each protected target and IP family. A port that is
 * open to other sources is preferred, because a service is likely to listen there.
 * @param sources The source addresses to try, in order of preference.
 * @param dnsPort The port that stays open regardless of the rules.
 */
export function planTargetProbes(
  targets: readonly LocalRuleTarget[],
  evaluator: RuleEvaluator,
  sources: readonly Ip[],
  dnsPort: number | undefined,
): TargetProbe[] {
  return targets.flatMap((identity) => {
    const { addresses, portIndex } = identity;
    const names = evaluator.targetsOf(identity);
    if (names.length === 0) return [];
    const rulePorts = evaluator.rulesOf(identity).flatMap(({ ports }) => ports?.first ?? []);
    const ports = [...new Set([...rulePorts, ...OTHER_PORTS])].filter((port) => port !== dnsPort);
    const onePerFamily = new Map(
      addresses.toReversed().map((address) => [ipFamily(address), address]),
    );
    return [...onePerFamily].flatMap(([family, to]) => {
      const denied = sources
        .filter((from) => ipFamily(from) === family && from !== to)
        .flatMap((from) => ports.map((port) => ({ from, port })))
        .find(
          (attempt) => !evaluator.evaluate(identity, { ...attempt, protocol: 'TCP' }).isAllowed,
        );
      return denied === undefined ? [] : { ...denied, to, portIndex, target: names.join(', ') };
    });
  });
}

/**
 * Sends the probes one after the other. Calls must not overlap.
 * @throws {RequestError} With code `packet-filter-unknown` if the kernel cannot trace packets.
 */
export async function runTargetProbes(
  probes: readonly TargetProbe[],
  { config, hostDeps, env }: HostContext,
): Promise<RuleTargetProbeResult[]> {
  if (probes.length === 0) return [];
  const { ip, netns } = hostDeps;
  const links = ip.links(netns.host).filter(({ up }) => up);
  const bridge = links.find(({ name }) => name === config.bridge);
  const uplink = links.find(
    ({ name, master, carrier }) =>
      master === config.bridge && carrier && name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX),
  );
  const deadlineMs = env.clock.nowMs() + TIME_LIMIT_MS;
  const send = async (tracer: PacketTracer, probe: TargetProbe, at: number) => {
    const device = probe.portIndex === null ? bridge : uplink;
    if (device === undefined || env.clock.nowMs() > deadlineMs) return 'unknown';
    const flow = { ...probe, fromPort: sourcePortOf(probe, at), toPort: probe.port };
    const bytes = buildProbeFrame(
      probe.portIndex === null ? device.mac : PROBE_FLOODED_MAC,
      PROBE_PLACEHOLDER_MAC,
      buildFirewallProbePacket({ ...flow, protocol: 'tcp' }, PROBE_PACKET_IP_IDS.ruleTarget),
    );
    const isOver = (steps: readonly NftTraceEvent[]) => readOutcome(steps) !== 'unknown';
    return readOutcome(await tracer.trace({ bytes, device: device.name }, isOver));
  };
  return await withProbeTables(hostDeps, buildProbeTables(probes), async () => {
    using tracer = new PacketTracer(netns.host);
    return await Array.fromAsync(probes, async (probe, at): Promise<RuleTargetProbeResult> => {
      const { target, from, to, port } = probe;
      return { target, from, to, port, outcome: await send(tracer, probe, at) };
    });
  });
}

const sourcePortOf = ({ portIndex }: TargetProbe, at: number): number =>
  portIndex === null ? ROUTED_SOURCE_PORT : ROUTED_SOURCE_PORT + 1 + at;

function readOutcome(steps: readonly NftTraceEvent[]): RuleTargetProbeResult['outcome'] {
  const isIn = (chain: string) => (step: NftTraceEvent) =>
    step.table === FIREWALL_PROBE_NFT_TABLE && step.chain === chain;
  // Ignore the events of packets that other programs are tracing.
  const id = steps.find(isIn(SELECT_CHAIN))?.id;
  const ownSteps = steps.filter((step) => step.id === id);
  // The isolation of Docker networks comes after the rules, and drops a probe that they let pass.
  const isIsolated = ownSteps.some(({ table, isDrop }) => isDrop && table === DOCKER_NFT_TABLE);
  if (isIsolated || ownSteps.some(isIn(REACHED_CHAIN))) return 'accepted';
  return ownSteps.some(({ isDrop }) => isDrop) ? 'dropped' : 'unknown';
}

function buildProbeTables(probes: readonly TargetProbe[]): NftTableSpec[] {
  const id = PROBE_PACKET_IP_IDS.ruleTarget;
  const sendTo = (chain: string): string[] => [
    `ip ttl <= 2 ip id ${id} goto ${chain}`,
    `ip6 hoplimit <= 2 ip6 flowlabel ${id} goto ${chain}`,
  ];
  const portRules = probes.flatMap((probe, at) =>
    probe.portIndex === null
      ? []
      : `oif ${probe.portIndex} tcp sport ${sourcePortOf(probe, at)} meta nftrace set 1 accept`,
  );
  const lastChains = {
    [REACHED_CHAIN]: { rules: [dropUncounted('probe')] },
    ...buildProbeChain('postrouting', 'last', sendTo(REACHED_CHAIN)),
  };
  const routed = {
    [SELECT_CHAIN]: { rules: [`tcp sport ${ROUTED_SOURCE_PORT} meta nftrace set 1 accept`] },
    ...buildProbeChain('prerouting', 'first', sendTo(SELECT_CHAIN)),
    ...buildProbeChain('input', 'last', sendTo(REACHED_CHAIN)),
    ...lastChains,
  };
  const bridged = {
    [SELECT_CHAIN]: { rules: [...portRules, dropUncounted('probe')] },
    ...buildProbeChain('forward', 'first', sendTo(SELECT_CHAIN)),
    ...lastChains,
  };
  const table = { name: FIREWALL_PROBE_NFT_TABLE, sets: {} };
  return [
    { ...table, family: 'inet', chains: routed },
    { ...table, family: 'bridge', chains: bridged },
  ];
}
