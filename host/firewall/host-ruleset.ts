/**
 * Builds the table `inet weave`. Its base chains find a packet's source zone, and leave the decision
 * to a chain that is named after the zones, such as `outside-to-overlay`. zones.ts says what those
 * chains allow. They return the packets that they allow, so that no row can skip another check.
 *
 *   before-defrag   -450   drops what no later chain could recognise
 *   after-defrag    -390   records which MAC addresses are members'
 *   after-dnat       200   flags foreign sources, and checks published ports
 *   input            110   ┐ apply the zones' rows
 *   forward          -10   ┘
 *
 * With br_netfilter, frames between workloads also traverse these chains, so they leave early, as
 * does the host's own traffic. Source: spec/weave-net-2/host-network.md 4, 6, 7; nft(8).
 */

import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { DOCKER_GATEWAY_BRIDGE } from '../../lib/core/docker-gateway.ts';
import { DNS_RATE_LIMIT_CHAINS, DNS_RATE_LIMIT_SETS } from './dns-rate-limit-rules.ts';
import { renderForeignSource } from './foreign-source-flags.ts';
import { buildForwardingChains, renderForwardingJump } from './forwarding-rules.ts';
import {
  buildMeshPortChains,
  buildTrustedSubnetChains,
  jumpForMeshPorts,
  renderForgedIcmpRules,
} from './host-protection-rules.ts';
import {
  buildIsolationChains,
  buildSubnetChains,
  renderRoutedLanForgeryRules,
} from './isolation-rules.ts';
import { MARKS, stage } from './layout.ts';
import { buildMemberChains, MEMBER_SETS } from './member-rules.ts';
import {
  BRIDGED_PAIRS_SETS,
  buildNatChains,
  hasLanRoutes,
  renderKeepPodSourceRules,
} from './nat-rules.ts';
import type { NftChains, NftTableSpec } from './nft-table-spec.ts';
import {
  buildNodeSets,
  buildNodeTrafficChains,
  renderNodeVethRules,
} from './node-traffic-rules.ts';
import { DETACHED_PORT_RULES, RESERVED_ADDRESS_RULE } from './port-input-rules.ts';
import { drop, fromLocalBridge, matchAddresses } from './rule-syntax.ts';
import type { HostRulesetInput } from './ruleset-input.ts';
import { renderTailscaleLoopRules } from './tailscale-loop-rules.ts';
import { LAN_SENDERS_SETS } from './unmasqueraded-lan-rules.ts';

export function buildHostTable(host: HostRulesetInput): NftTableSpec {
  const dnsPort = host.dnsRedirect?.port ?? host.dnsPort;
  const optional = {
    ...buildMemberChains(host),
    ...buildSubnetChains(host),
    ...(host.usesNat && buildNatChains(host)),
  };
  const chains = {
    ...buildEarlyChains(host),
    ...buildAfterDnatChain(host, 'overlay-after-dnat' in optional),
    ...buildInputChains(host, dnsPort),
    ...buildForwardChains(host, optional),
    ...buildIsolationChains(host),
    ...buildMeshPortChains(host),
    ...buildTrustedSubnetChains(host),
    ...(dnsPort !== null && DNS_RATE_LIMIT_CHAINS),
    ...optional,
    ...buildForwardingChains(host),
    ...buildNodeTrafficChains(host),
  };
  const sets = {
    ...MEMBER_SETS,
    ...buildNodeSets(host),
    ...(host.usesNat && BRIDGED_PAIRS_SETS),
    ...('lan-to-overlay' in chains && LAN_SENDERS_SETS),
    ...(dnsPort !== null && DNS_RATE_LIMIT_SETS),
  };
  return { family: 'inet', name: NFT_TABLE, sets, chains };
}

/** Returns a rule that selects a verdict for the overlay bridge and for containers' bridges. */
function classify(host: HostRulesetInput, fromOverlay: string, fromContainer: string): string {
  const containers = host.containerBridges.map((name) => `, "${name}" : ${fromContainer}`);
  return `iifname vmap { "lo" : accept, "${host.bridge}" : ${fromOverlay}${containers.join('')} }`;
}

/** Returns the chains that run before conntrack. */
function buildEarlyChains(host: HostRulesetInput): NftChains {
  const { bridge, exposures, neighbours, meshPort } = host;
  const addresses = new Set(exposures.map(({ cidr }) => cidr.address));
  // Otherwise, each overlay connection would use two more conntrack entries, one for each direction
  // of VXLAN. Other machines' traffic on that port is still tracked, because it may depend on NAT.
  const untrackVxlan = (field: 'saddr' | 'daddr'): string[] =>
    matchAddresses(field, host.usesNat && host.canUntrackVxlan ? neighbours : []).map(
      (match) => `th dport ${meshPort + 1} meta l4proto udp ${match} notrack`,
    );
  const output = [
    ...untrackVxlan('daddr'),
    ...renderTailscaleLoopRules(host),
    // A redirect would make workloads keep using a LAN's gateway after it fails.
    ...(hasLanRoutes(host)
      ? [`icmp type redirect oifname "${bridge}" ${drop('icmp-redirect')}`]
      : []),
  ];
  return {
    // A reassembled packet has the Ethernet header of its first fragment and the interface of the
    // fragment that arrived last. DNAT would also hide the original destination.
    'before-defrag': {
      hook: stage('ip.prerouting.before-defrag'),
      rules: [
        RESERVED_ADDRESS_RULE,
        classify(host, 'goto no-loopback', 'jump from-container'),
        ...renderNodeVethRules(host).beforeDefrag,
        ...DETACHED_PORT_RULES,
        ...renderRoutedLanForgeryRules(host),
        ...matchAddresses('daddr', [...addresses]).map(
          (to) => `${to} goto outside-to-overlay-address`,
        ),
      ],
    },
    'from-container': {
      // br_netfilter confirms the conntrack entry of a broadcast frame without forwarding it.
      rules: ['meta pkttype != 0 jump overlay-sources', 'goto no-loopback'],
    },
    'no-loopback': {
      rules: (['saddr', 'daddr'] as const)
        .flatMap((field) => matchAddresses(field, ['127.0.0.0/8', '::1']))
        .map((match) => `${match} ${drop('loopback')}`),
    },
    'after-defrag': {
      hook: stage('ip.prerouting.after-defrag'),
      rules: [`meta mark ${MARKS.member} goto record-member`, ...untrackVxlan('saddr')],
    },
    ...(output.length > 0 && { output: { hook: stage('ip.output.host'), rules: output } }),
  };
}

/** With br_netfilter, this chain also sees bridged frames, which DNAT may divert to the host. */
function buildAfterDnatChain(host: HostRulesetInput, checksOverlay: boolean): NftChains {
  if (!checksOverlay && !(host.usesConntrack && host.localBridges.length > 0)) return {};
  const rules = [
    `iifname "${host.bridge}" ${checksOverlay ? 'goto overlay-after-dnat' : 'accept'}`,
    `ct state new ${fromLocalBridge(host)} goto flag-container-source`,
  ];
  return { 'after-dnat': { hook: stage('ip.prerouting.after-dnat'), rules } };
}

function buildInputChains(host: HostRulesetInput, dnsPort: number | null): NftChains {
  const forgedIcmp = renderForgedIcmpRules(host);
  // Another program may have the same port on another address, and must not be rate-limited.
  const dnsAddresses = host.dnsRedirect && matchAddresses('daddr', host.dnsRedirect.addresses);
  const toDnsServer = dnsPort === null ? [] : (dnsAddresses?.map((to) => `${to} `) ?? ['']);
  return {
    input: {
      hook: stage('ip.input.host'),
      rules: [
        // The kernel accepts external packets for 127.0.0.0/8 if `route_localnet` is enabled, as
        // kube-proxy does. IPv6 has no such setting.
        'ip daddr 127.0.0.0/8 iif != lo jump to-api',
        classify(host, 'goto overlay-to-host', 'goto workload-to-host'),
        ...forgedIcmp.fromUnderlay,
      ],
    },
    'to-api': { rules: host.apiPorts.map((port) => `tcp dport ${port} ${drop('loopback')}`) },
    'overlay-to-host': { rules: ['jump overlay-to-address', 'goto workload-to-host'] },
    'workload-to-host': {
      rules: [
        ...jumpForMeshPorts(host, 'to-mesh-port'),
        ...forgedIcmp.fromWorkloads,
        ...toDnsServer.map((to) => `th dport ${dnsPort} ${to}goto dns`),
      ],
    },
  };
}

/** @param optional The chains that exist only on some hosts. */
function buildForwardChains(host: HostRulesetInput, optional: NftChains): NftChains {
  const bridge = `"${host.bridge}"`;
  const jumpIfPresent = (match: string, chain: string): string[] =>
    chain in optional ? [`${match} jump ${chain}`] : [];
  // Connections then work even if one end ignores ICMP "fragmentation needed" errors. `rt mtu` takes
  // the smaller MTU of the two directions.
  const clampMss = 'tcp flags & syn == syn tcp option maxseg size set rt mtu';
  const toGateway = `oifname "${DOCKER_GATEWAY_BRIDGE}" jump to-gateway-container`;
  const toMeshPorts = jumpForMeshPorts(host, 'to-remote-mesh-port');
  const keepPodSource = renderKeepPodSourceRules(host);
  const { isSuspectReply } = renderForeignSource(host, 'overlay');
  return {
    forward: {
      hook: stage('ip.forward.host'),
      rules: [
        `iifname ${bridge} goto from-overlay`,
        ...renderNodeVethRules(host).forward,
        ...renderForwardingJump(host),
        `oifname ${bridge} ${clampMss}`,
        `oifname ${bridge} jump outside-to-overlay`,
        `${fromLocalBridge(host)} oifname != ${bridge} jump container-to-elsewhere`,
        toGateway,
        ...toMeshPorts,
      ],
    },
    'from-overlay': {
      rules: [
        `ether daddr != ${host.bridgeMac} oifname ${bridge} goto bridged`,
        `oifname != ${bridge} ${clampMss}`,
        ...(host.usesConntrack ? [`${isSuspectReply} oifname != ${bridge} ${drop('forged')}`] : []),
        'ether saddr @members jump member-to-elsewhere',
        toGateway,
        ...jumpIfPresent(`oifname ${bridge}`, 'within-overlay'),
        ...toMeshPorts,
        ...keepPodSource,
      ],
    },
    // Only br_netfilter passes such frames to this hook. They are open to all members.
    bridged: { rules: [...jumpIfPresent('ct state new', 'record-bridged'), ...keepPodSource] },
  };
}
