/**
 * The map of the firewall: every nftables table, every base chain in packet order, and every mark,
 * label and tag with its owner. A feature asks for a stage by name, and takes its marks from here.
 * Routing tables and `ip rule` priorities are in ../linux/policy-routing.ts.
 */
import { VXLAN_SKB_PRIORITY } from '../../fastdp/kernel/bpf-map-layout.ts';
import {
  ALLOW_RULES_NFT_TABLE,
  BOOT_NFT_TABLE,
  BRIDGE_PORT_NFT_TABLE,
  CANARY_NFT_TABLE,
  DOCKER_NFT_TABLE,
  DOCKER_PORT_NFT_TABLE,
  EXIT_NFT_TABLE,
  FIREWALL_PROBE_NFT_TABLE,
  GUARD_NFT_TABLE,
  NFT_TABLE,
  NPC_NFT_TABLE,
  PUBLICATION_NFT_TABLE,
} from '../../lib/api/host-resource-names.ts';
import type { NftTableName } from '../../lib/core/nftables-types.ts';

type TableFamily = NftTableName['family'];

const inFamilies = <const Families extends readonly TableFamily[]>(
  name: string,
  ...families: Families
) =>
  families.map((family) => ({ family, name })) as {
    readonly [At in keyof Families]: { readonly family: Families[At]; readonly name: string };
  };

/**
 * The tables that outlive the router, by owner. The flush guard also has `weave-guard`, which the
 * kernel deletes when the router exits.
 */
export const TABLES = {
  /** host-firewall.ts */
  host: inFamilies(NFT_TABLE, 'inet', 'bridge', 'arp'),
  /** port-security.ts */
  portSecurity: inFamilies(BRIDGE_PORT_NFT_TABLE, 'bridge'),
  /** flush-guard.ts. Each router of a take-over has its own. */
  canaries: [
    ...inFamilies(CANARY_NFT_TABLE, 'inet', 'bridge'),
    ...inFamilies(`${CANARY_NFT_TABLE}2`, 'inet', 'bridge'),
  ],
  /** stopped-guard.ts */
  stoppedGuard: inFamilies(`${GUARD_NFT_TABLE}-stopped`, 'bridge'),
  /** probe-packet.ts. They remain if the router is killed during `weave trace`. */
  probes: inFamilies(FIREWALL_PROBE_NFT_TABLE, 'ip', 'ip6', 'inet', 'bridge'),
  /** host/boot */
  boot: inFamilies(BOOT_NFT_TABLE, 'inet'),
  /** features/access */
  access: inFamilies(ALLOW_RULES_NFT_TABLE, 'inet', 'bridge'),
  /** features/docker */
  dockerNetworks: inFamilies(DOCKER_NFT_TABLE, 'bridge', 'ip'),
  dockerPorts: inFamilies(DOCKER_PORT_NFT_TABLE, 'bridge', 'inet'),
  /** features/gateway */
  exitNode: inFamilies(EXIT_NFT_TABLE, 'ip', 'ip6'),
  /** features/kubernetes */
  networkPolicies: inFamilies(NPC_NFT_TABLE, 'inet', 'bridge'),
  /** features/publications */
  publications: inFamilies(PUBLICATION_NFT_TABLE, 'ip', 'ip6'),
} as const;

export const ALL_TABLES: readonly NftTableName[] = Object.values(TABLES).flat();

/**
 * The priority of each base chain, as `LAYER.HOOK.NAME`. The layer `ip` stands for the families
 * `ip`, `ip6` and `inet`. Stages with equal priorities do not depend on each other. The lines in
 * parentheses are the kernel's own steps, and those of iptables and its users.
 *
 * The kernel runs all `nat` chains of a hook at its own step, in their order, until one translates.
 */
const STAGES = {
  'arp.input.closed-addresses': -450,

  // Port security sees each frame first, because it records addresses and counts floods.
  'bridge.prerouting.port-security': -250,
  'bridge.prerouting.closed-ports': -249,
  'bridge.prerouting.docker-ports': -246,
  'bridge.prerouting.docker-networks': -245,
  'bridge.prerouting.access': -240,
  'bridge.prerouting.members': -99,
  'bridge.prerouting.flush-guard': -28,
  // (0: br_netfilter runs ip.prerouting, and can translate addresses; the bridge then learns)
  'bridge.input.docker-networks': -245,
  'bridge.input.host-arp': 0,
  'bridge.input.stopped-guard': 906,
  'bridge.forward.docker-ports': -246,
  // (0: br_netfilter runs ip.forward)
  'bridge.forward.network-policies': 10,
  'bridge.output.docker-ports': -246,
  'bridge.output.docker-networks': -245,
  'bridge.output.stopped-guard': 906,
  'bridge.postrouting.closed-ports': -250,
  // Access rules come before Docker's networks, so that `weave doctor` can test them alone.
  'bridge.postrouting.access': -240,
  'bridge.postrouting.docker-networks': -235,
  // The flush guard follows here too, with the priority of `ip.postrouting.flush-guard`.
  'bridge.postrouting.stopped-guard': 906,

  'ip.prerouting.before-defrag': -450,
  'ip.prerouting.docker-ports': -440,
  // (-400: reassembly)
  'ip.prerouting.after-defrag': -390,
  // (-200: conntrack)
  'ip.prerouting.docker-host-access': -190,
  // These two see the published port, and not the container's.
  'ip.prerouting.boot': -160,
  'ip.prerouting.access': -160,
  // This follows the chains at -150 that replace the mark, such as wg-quick's, and precedes NAT.
  'ip.prerouting.published-dns': -105,
  'ip.prerouting.redirect-dns': { nat: -150 },
  // A container cannot take over a published port.
  'ip.prerouting.publications': { nat: -110 },
  // (-100: DNAT, of Docker and kube-proxy too)
  'ip.prerouting.node-traffic': -90,
  'ip.prerouting.exit-inbound': -90,
  'ip.prerouting.exit-dns': { nat: -80 },
  // This replaces the mark, so it follows the chains that add bits to it.
  'ip.prerouting.publication-marks': 150,
  'ip.prerouting.after-dnat': 200,
  // wg-quick replaces the mark of every UDP packet at -150.
  'ip.prerouting.attached-mark': 200,

  'ip.input.access': -5,
  // (99: IPVS takes the packets for Services; 100: NAT restores the source of replies)
  'ip.input.host': 110,
  'ip.input.network-policies': 110,
  'ip.input.docker-ports': 120,
  'ip.input.publication-unicast': 149,
  'ip.input.publications': 150,
  'ip.input.flush-guard': 902,

  'ip.forward.local-transit': -200,
  'ip.forward.boot': -160,
  'ip.forward.publication-only': -15,
  'ip.forward.host': -10,
  'ip.forward.access': -5,
  'ip.forward.network-policies': -5,
  // (0: other programs' filters)
  'ip.forward.publications': 200,
  'ip.forward.flush-guard': 902,

  'ip.output.publication-udp-source': -350,
  'ip.output.host': -300,
  // (-200: conntrack)
  // After DNAT, this hook would still report the former interface.
  'ip.output.boot': -160,
  'ip.output.node-traffic': { route: -150 },
  'ip.output.redirect-dns': { nat: -150 },
  // (-100: DNAT)
  'ip.output.exit-dns': { nat: -80 },
  'ip.output.access': -5,
  'ip.output.network-policies': -5,
  'ip.output.exit-redirects': 0,
  'ip.output.publication-marks': { route: 150 },
  'ip.output.docker-host-access': 300,

  'ip.postrouting.boot': -160,
  // An SNAT to the unchanged address ends this series, which is how a stage keeps a source.
  'ip.postrouting.publication-clients': { nat: -10 },
  'ip.postrouting.bridged-source': { nat: 0 },
  // The masquerade rules would find no address on the node veth.
  'ip.postrouting.node-source': { nat: 2 },
  'ip.postrouting.exit-source': { nat: 4 },
  'ip.postrouting.lan-source': { nat: 10 },
  'ip.postrouting.masquerade': { nat: 100 },
  // (100: SNAT)
  'ip.postrouting.node-traffic': 105,
  'ip.postrouting.trusted-hosts': 110,
  'ip.postrouting.access': 110,
  'ip.postrouting.exit-leaks': 120,
  'ip.postrouting.publication-leaks': 150,
  'ip.postrouting.flush-guard': 902,
} as const satisfies Record<string, number | { nat: number } | { route: number }>;

export type Stage = keyof typeof STAGES;

/** A probe's temporary chains come before or after every stage of their hook. */
export const PROBE_CHAIN_PRIORITIES = { first: -2_000_000_000, last: 2_000_000_000 } as const;

/** In the order of their numbers in linux/netfilter.h and linux/netfilter_bridge.h. */
const HOOKS = ['prerouting', 'input', 'forward', 'output', 'postrouting'];

function parseStage(name: Stage) {
  const place = STAGES[name];
  const [entry] = Object.entries(typeof place === 'number' ? { filter: place } : place);
  const [type, priority] = entry as [string, number];
  return { type, hook: name.split('.')[1] as string, priority };
}

/** Returns the declaration of a stage's base chain, for an `nft` script. */
export function stage(name: Stage): string {
  const { type, hook, priority } = parseStage(name);
  return `type ${type} hook ${hook} priority ${priority}; policy accept;`;
}

/** Returns the hook number and the priority of a stage, for a chain that is added over netlink. */
export function locateStage(name: Stage): { readonly hook: number; readonly priority: number } {
  const { hook, priority } = parseStage(name);
  return { hook: HOOKS.indexOf(hook), priority };
}

/** Single bits of the packet's mark. */
export const MARK_BITS = {
  /** unmasqueraded-lan-rules.ts: a LAN's traffic that this host forwards without the overlay. */
  localTransit: 0x10,
  /** isolation-rules.ts: traffic from an attached container to a remote LAN. */
  attached: 0x20,
  /** features/gateway: a DNS query for the exit node, whose DNAT does not publish its target. */
  redirectedDns: 0x40,
  /** features/gateway: with `exitInbound`, the router's DNS query for a peer, on the uplink. */
  peerLookup: 0x100,
  /** features/gateway: a packet that skips the exit node's routing tables. */
  exitInbound: 0x800,
  /** kube-proxy's `--iptables-masquerade-bit`, which the router only reads. */
  kubeMasquerade: 0x4000,
} as const;

/** Values of the whole mark. They have no bit that Kubernetes or Tailscale tests. */
export const MARKS = {
  /** member-rules.ts: a frame from another host, between the bridge and the IP hooks. */
  member: 0x574e_4d42,
  /** features/docker: the host's own traffic to a container on a closed network. */
  dockerHostAccess: 0x5700_0100,
  /** features/publications: the replies for a target's first server. The next ones count up. */
  firstPublicationServer: 0x5700_1000,
  /** features/publications: a server's own test of a target, which gets a public source. */
  publicationProbe: 0x5700_2000,
  /** dns-redirect-rules.ts: a query for another DNS server, from the router or a public client. */
  unredirectedDns: 0x5700_3000,
} as const;

/**
 * dns-redirect-rules.ts: the DSCP value of a query that must reach the router's DNS server, even if
 * another server has the port. It is set by an exit node's users, and by the access rules for the
 * clients that they do not admit. Unlike a mark, it crosses the overlay, and a client that forges
 * it gains nothing. It is from the pool for local use (RFC 2474 6).
 */
export const ROUTER_DNS_DSCP = 0x03;

/**
 * node-traffic-rules.ts: the top byte of the mark, which leaves kube-proxy's bits alone. `direct`
 * selects the routes over the bridge, and `detour`, which includes it, those over the node veth.
 */
export const NODE_MARKS = {
  direct: { value: 0x4e00_0000, mask: 0xfe00_0000 },
  detour: { value: 0x4f00_0000, mask: 0xff00_0000 },
} as const;

/**
 * The flags of a tracked connection. Each is a conntrack label if possible, because
 * `CONNMARK --save-mark` overwrites the whole conntrack mark, and otherwise a bit of that mark.
 * kube-proxy, the CNI plugins and Tailscale use none of the bits.
 */
export const CONNECTION_FLAGS = {
  /** node-traffic-rules.ts: it has arrived from another host. */
  fromOtherNode: { label: 114, mark: 0x400 },
  /** node-traffic-rules.ts: it leads from a pod to another node, whichever end this host is. */
  nodeTraffic: { label: 115, mark: 0x200 },
  /** foreign-source-flags.ts: it began on this kind of bridge, with a source from elsewhere. */
  foreignOnContainerBridge: { label: 116, mark: 0x100 },
  foreignOnOverlay: { label: 117, mark: 0x80 },
  /** features/access: it can hold labels, unlike one that predates the first rule with a label. */
  holdsLabels: { label: 118 },
  /** features/access: its source address was verified. */
  verified: { label: 119, mark: 0x1000 },
  /** features/gateway: an inbound SYN opened it. */
  exitInbound: { mark: MARK_BITS.exitInbound },
} as const;

/**
 * Values of the packet's priority, which carry a verdict from one chain to a later one. A workload
 * cannot forge them: the kernel never derives them from the TOS field, and a veth pair resets it.
 */
export const PRIORITY_TAGS = {
  /** fastdp/kernel: a VXLAN packet that the router's eBPF program has built. */
  vxlan: `${(VXLAN_SKB_PRIORITY >>> 16).toString(16)}:0`,
  /** features/kubernetes: an egress policy has allowed the packet. */
  egressAllowed: '574e:4e50',
  /** features/kubernetes: a Pass rule skips the rest of the Admin tier. */
  policyPassed: '574e:4e51',
  /** features/access: the source address belongs to the bridge port. */
  verified: '574e:4e60',
  /** features/access: a reply within a tracked connection. */
  reply: '574e:4e70',
  /** isolation-rules.ts: it becomes `MARK_BITS.attached`, because routing resets the priority. */
  attached: '574e:4e80',
} as const;

/**
 * flush-guard.ts: a bit of the packet's priority, because other programs use every bit of the mark.
 * The canary of a killed router leaves it set, so a later hook must ignore it in comparisons.
 */
export const CANARY_BIT = 0x2000_0000;
/** stopped-guard.ts: another such bit, which later hooks must ignore too. */
export const STOPPED_CANARY_BIT = 0x0800_0000;
