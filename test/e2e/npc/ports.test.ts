/**
 * Tests the port security rules in the kernel, without a router.
 *
 *   near, mallory, victim ── bridge weave, with the tables of the router and of weave-npc
 *
 * A policy isolates `victim` for ingress. Its egress is unrestricted.
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { ClusterState } from '../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import {
  parsePod,
  parsePolicy,
} from '../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { renderTablesScript } from '../../../host/firewall/nft-table-spec.ts';
import {
  type BridgePortRateLimits,
  buildPortSecurityTable,
  EMPTY_BRIDGE_SNAPSHOT,
  type PortSecurityRuleState,
} from '../../../host/firewall/port-security-rules.ts';
import { parseCidr, parseIp } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { e2e } from '../../support/e2e.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { PodAgent } from '../../support/policies/kernel/agent.ts';
import { renderRuleset } from '../../support/policies/render.ts';
import {
  advertisement,
  BROADCAST,
  EtherType,
  ethernet,
  icmpError,
  igmpQuery,
  ipv4,
  ipv6,
  ipv6Fragments,
  linkLocal,
  marked,
  mldReport,
  Protocol,
  ROUTER_ALERT,
  udp,
} from '../../support/traffic/frames.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 20_000;
const NODE = 'node1';
const renderPorts = (state: PortSecurityRuleState, limits?: BridgePortRateLimits): string =>
  renderTablesScript([buildPortSecurityTable(state, limits)]);
const NO_PORTS: PortSecurityRuleState = {
  ports: [],
  gateways: [],
  bridge: EMPTY_BRIDGE_SNAPSHOT,
  penalties: [],
  isForPods: false,
  isOldNft: false,
  allowsIpv6Routers: false,
};
const DESTINATION_OPTIONS = 60;

interface Pod {
  readonly name: string;
  readonly netns: string;
  readonly ip: string;
  readonly mac: string;
  readonly ipv6: string;
  readonly agent: PodAgent;
}

class PortFixture {
  readonly #lab: Lab;
  readonly host: string;
  readonly pods: readonly [Pod, Pod, Pod];
  #lastMark = 0;

  private constructor(lab: Lab) {
    this.#lab = lab;
    this.host = lab.addNetns('node');
    lab.ip(this.host, ['link add weave type bridge mcast_snooping 0', 'link set weave up']);
    lab.ip(this.host, ['link set weave type bridge nf_call_iptables 1 nf_call_ip6tables 1']);
    const [near, mallory, victim] = ['near', 'mallory', 'victim'].map((name, index) =>
      this.#addPod(name, index + 1),
    );
    this.pods = [near, mallory, victim] as [Pod, Pod, Pod];
  }

  /**
   * Creates the bridge and pods, and applies the rules. `isForPods` selects the rule order, which
   * affects only performance.
   */
  static async start(
    lab: Lab,
    isForPods: boolean,
    limits?: BridgePortRateLimits,
    policy: object = {},
  ): Promise<PortFixture> {
    const fixture = new PortFixture(lab);
    await Promise.all(fixture.pods.map(({ agent }) => agent.ready));
    const ports = fixture.pods.map((pod) => ({ ...pod, name: portOf(pod.name), pod: pod.name }));
    const filed = ports.map(({ name, mac, ip, pod }) => ({
      name,
      pod,
      isClosed: false,
      mac: parseMac(mac),
      addresses: [parseIp(ip)],
    }));
    lab.nft(fixture.host, renderPorts({ ...NO_PORTS, ports: filed, isForPods }, limits));
    const cluster = clusterOf(fixture.pods, policy);
    cluster.setPorts(
      ports.map((port) => ({
        name: port.name,
        pod: port.pod,
        isClosed: false,
        mac: parseMac(port.mac),
        addresses: [parseIp(port.ip)],
        linkLocal: parseIp(port.ipv6),
      })),
    );
    lab.nft(
      fixture.host,
      renderRuleset(compileNodeRuleset(cluster, NODE, { allowMulticast: false })),
    );
    return fixture;
  }

  /** Adds a sender on a non-pod port, by default the one that carries overlay traffic. */
  async addOverlay(port = 'vethwe-tap'): Promise<Pod> {
    const overlay = this.#addPod('overlay', 9, port);
    await overlay.agent.ready;
    return overlay;
  }

  #addPod(name: string, number: number, port = portOf(name)): Pod {
    const netns = this.#lab.addNetns(name);
    this.#lab.addVethPair({ netns, device: 'eth0' }, { netns: this.host, device: port }, 1376);
    const ip = `10.36.0.${number}`;
    const mac = `02:00:00:00:00:0${number}`;
    this.#lab.sysctl(netns, 'net/ipv6/conf/eth0/accept_dad', '0');
    this.#lab.ip(netns, [
      ...['link set eth0 down', `link set eth0 address ${mac}`, 'link set eth0 up'],
      `addr add ${ip}/16 dev eth0`,
    ]);
    this.#lab.ip(this.host, [`link set ${port} master weave`]);
    const agent = new PodAgent(this.#lab, netns, { device: 'eth0' });
    return { name, netns, ip, mac, ipv6: linkLocal(mac), agent };
  }

  mark(): number {
    this.#lastMark += 1;
    return this.#lastMark;
  }

  /** Sends the packets followed by an allowed sentinel, and returns whether each packet arrived. */
  async arrivals(
    from: Pod,
    to: Pod,
    packets: readonly { readonly mark: number; readonly frames: readonly Uint8Array[] }[],
  ): Promise<boolean[]> {
    const last = this.mark();
    // The sentinel is a neighbour advertisement, which is always allowed. Frames are delivered in
    // order.
    const ips = { from: from.ipv6, to: to.ipv6 };
    const claim = Buffer.concat([advertisement(ips, from.ipv6, from.mac), marked(last)]);
    await from.agent.frames(packets.flatMap(({ frames }) => frames));
    await waitFor('a frame that is allowed', LIMIT_MS, async () => {
      await from.agent.frames([frameOf(from, to, ipv6(ips, Protocol.icmpv6, claim, 255))]);
      return (await to.agent.seen()).has(last);
    });
    const seen = await to.agent.seen();
    return packets.map(({ mark }) => seen.has(mark));
  }
}

/**
 * Builds a cluster with these pods and a policy that selects `victim`. `spec` overrides fields of
 * the policy.
 */
function clusterOf(pods: readonly Pick<Pod, 'name' | 'ip'>[], spec: object): ClusterState {
  const cluster = new ClusterState();
  for (const { name, ip } of pods) {
    const parsed = parsePod({
      metadata: { name, namespace: 'x', uid: name, labels: { app: name } },
      spec: { nodeName: NODE },
      status: { podIPs: [{ ip }] },
    });
    assert.ok(parsed.ok);
    cluster.set('pods', parsed.value);
  }
  const podSelector = { matchLabels: { app: 'victim' } };
  const policy = parsePolicy({
    metadata: { name: 'isolate', namespace: 'x' },
    spec: { podSelector, policyTypes: ['Ingress'], ...spec },
  });
  assert.ok(policy.ok);
  cluster.set('policies', policy.value);
  return cluster;
}

const portOf = (name: string): string => `vethwepl${name}`;

function frameOf(from: Pod, to: Pod, packet: Uint8Array): Buffer {
  const type = ((packet[0] ?? 0) & 0xf0) === 0x60 ? EtherType.ipv6 : EtherType.ipv4;
  return ethernet({ from: from.mac, to: to.mac }, type, packet);
}

e2e(
  'a pod cannot spoof neighbour advertisements, even with fragments or extension headers',
  [],
  async (lab) => {
    const fixture = await PortFixture.start(lab, false);
    const [near, mallory, victim] = fixture.pods;
    const ips = { from: mallory.ipv6, to: near.ipv6 };
    const claim = advertisement(ips, victim.ipv6, mallory.mac);
    const { icmpv6 } = Protocol;
    const options = (next: number): Buffer => Buffer.from([next, 0, 1, 4, 0, 0, 0, 0]);
    const ways: Readonly<Record<string, readonly Buffer[]>> = {
      whole: [ipv6(ips, icmpv6, claim, 255)],
      'cut before the address it claims': ipv6Fragments(ips, icmpv6, claim, 8),
      'behind another header': [
        ipv6(ips, DESTINATION_OPTIONS, Buffer.concat([options(icmpv6), claim]), 255),
      ],
      'in the second fragment': ipv6Fragments(
        ...([ips, DESTINATION_OPTIONS, Buffer.concat([options(icmpv6), claim]), 8] as const),
      ),
    };
    const neighbour = async (): Promise<string> =>
      (await lab.exec(near.netns, ['ip', '-6', 'neigh', 'show', victim.ipv6])).stdout;
    for (const [way, packets] of Object.entries(ways)) {
      lab.ip(near.netns, ['neigh flush dev eth0']);
      await near.agent.datagrams(`${victim.ipv6}%eth0`, 9, [fixture.mark()]);
      await waitFor('the neighbour table entry', LIMIT_MS, async () =>
        (await neighbour()).includes(victim.mac),
      );
      const frames = packets.map((packet) => frameOf(mallory, near, packet));
      await fixture.arrivals(mallory, near, [{ mark: 0, frames }]);
      assert.match(await neighbour(), new RegExp(victim.mac), way);
    }
  },
);

e2e(
  "an isolated pod accepts ICMP errors only from the original packet's destination",
  [],
  async (lab) => {
    const fixture = await PortFixture.start(lab, true);
    const [near, mallory, victim] = fixture.pods;
    const ports = [4444, 5555] as const;
    // The victim first sends to `near`, so that conntrack classifies errors about that packet as
    // related.
    const asked = (family: 'ip' | 'ipv6', mark: number): Buffer => {
      const ips = { from: victim[family], to: near[family] };
      const datagram = udp(ips, ports, marked(mark));
      return family === 'ip'
        ? ipv4(ips, Protocol.udp, datagram)
        : ipv6(ips, Protocol.udp, datagram);
    };
    const requests = (['ip', 'ipv6'] as const).map((family) => {
      const mark = fixture.mark();
      return { mark, frames: [frameOf(victim, near, asked(family, mark))] };
    });
    assert.deepEqual(await fixture.arrivals(victim, near, requests), [true, true]);

    const errorsOf = (from: Pod) => {
      const ips = { from: from.ip, to: victim.ip };
      const ips6 = { from: from.ipv6, to: victim.ipv6 };
      const packets: ((mark: number) => Uint8Array[])[] = [
        // Port unreachable and fragmentation needed errors. The latter would lower the path MTU.
        (mark) => [ipv4(ips, Protocol.icmp, icmpError(ips, [3, 3], asked('ip', mark)))],
        (mark) => [ipv4(ips, Protocol.icmp, icmpError(ips, [3, 4], asked('ip', mark)))],
        (mark) => {
          const error = icmpError(ips, [3, 4], asked('ip', mark));
          return [
            ipv4(ips, Protocol.icmp, error.subarray(0, 8), { id: mark, moreFragments: true }),
            ipv4(ips, Protocol.icmp, error.subarray(8), { id: mark, fragmentOffset: 8 }),
          ];
        },
        (mark) => [ipv6(ips6, Protocol.icmpv6, icmpError(ips6, [1, 4], asked('ipv6', mark)))],
        (mark) => [ipv6(ips6, Protocol.icmpv6, icmpError(ips6, [2, 0], asked('ipv6', mark)))],
      ];
      return packets.map((packetsOf) => {
        const mark = fixture.mark();
        return { mark, frames: packetsOf(mark).map((packet) => frameOf(from, victim, packet)) };
      });
    };
    const none = [false, false, false, false, false];
    assert.deepEqual(await fixture.arrivals(mallory, victim, errorsOf(mallory)), none);
    const { stdout } = await lab.exec(victim.netns, ['ip', 'route', 'get', near.ip]);
    assert.doesNotMatch(stdout, /mtu/);
    // Errors from the real destination are accepted, unless they are fragmented.
    const own = [true, true, false, true, true];
    assert.deepEqual(await fixture.arrivals(near, victim, errorsOf(near)), own);
  },
);

e2e('fragmented IPv4 and IPv6 packets are delivered between pods', [], async (lab) => {
  const fixture = await PortFixture.start(lab, true);
  const [near, mallory] = fixture.pods;
  for (const address of [near.ip, `${near.ipv6}%eth0`]) {
    const { stdout } = await lab.exec(mallory.netns, ['ping', '-c1', '-W9', '-s3000', address]);
    assert.match(stdout, / 1 received/, address);
  }
});

e2e(
  "broadcasts from a pod's port are rate-limited, and unicast frames are not",
  [],
  async (lab) => {
    const limits = { broadcasts: 100, multicasts: 1000, newSources: 1 };
    const fixture = await PortFixture.start(lab, false, limits);
    const [near, mallory] = fixture.pods;
    const sendTo = async (to: string, count: number): Promise<number> => {
      const marks = Array.from({ length: count }, () => fixture.mark());
      const frames = marks.map((mark) => ethernet({ from: mallory.mac, to }, 0x88b5, marked(mark)));
      await fixture.arrivals(mallory, near, [{ mark: 0, frames }]);
      const seen = await near.agent.seen();
      return marks.filter((mark) => seen.has(mark)).length;
    };
    const broadcasts = await sendTo(BROADCAST, 1000);
    assert.ok(broadcasts >= 50 && broadcasts < 900, `${broadcasts} broadcasts`);
    const argv = ['nft', 'list', 'set', 'bridge', 'weave-ports', 'flood'];
    const { stdout } = await lab.exec(fixture.host, argv);
    const dropped = Number(/"vethweplmallory" counter packets (\d+)/.exec(stdout)?.[1]);
    // The pod's kernel sends a few IPv6 frames of its own.
    const others = dropped - (1000 - broadcasts);
    assert.ok(others >= 0 && others < 10, `${dropped} dropped, ${broadcasts} arrived`);
    // Unicast frames are not limited.
    assert.equal(await sendTo(near.mac, 1000), 1000);
  },
);

e2e('broadcasts from a VM or NIC port are rate-limited', [], async (lab) => {
  const limits = { broadcasts: 100, multicasts: 1000, newSources: 1 };
  const fixture = await PortFixture.start(lab, false, limits);
  const [near] = fixture.pods;
  const machine = await fixture.addOverlay('tap9');
  const bridge = { ...EMPTY_BRIDGE_SNAPSHOT, externalPorts: ['tap9'] };
  lab.nft(fixture.host, renderPorts({ ...NO_PORTS, bridge }, limits));
  const marks = Array.from({ length: 1000 }, () => fixture.mark());
  const macs = { from: machine.mac, to: BROADCAST };
  const frames = marks.map((mark) => ethernet(macs, 0x88b5, marked(mark)));
  await fixture.arrivals(machine, near, [{ mark: 0, frames }]);
  const seen = await near.agent.seen();
  const arrived = marks.filter((mark) => seen.has(mark)).length;
  assert.ok(arrived >= 50 && arrived < 900, `${arrived} broadcasts`);
});

/** Lets one pod send from further ranges. */
function allowGateway(lab: Lab, fixture: PortFixture, gateway: Pod): void {
  const ports = fixture.pods.map(({ name, mac, ip }) => ({
    name: portOf(name),
    pod: name,
    isClosed: false,
    mac: parseMac(mac),
    addresses: [parseIp(ip)],
  }));
  const allowed = {
    name: portOf(gateway.name),
    mac: parseMac(gateway.mac),
    podName: 'x/gateway',
    ranges: ['10.0.0.0/9', '192.0.2.1/32', 'fd00::/15'].map(parseCidr),
    overlay: ['10.36.0.0/16', 'fd00:36::/96'].map(parseCidr),
  };
  lab.nft(fixture.host, renderPorts({ ...NO_PORTS, ports, gateways: [allowed] }));
}

const familyOf = (address: string) => (address.includes(':') ? 'ipv6' : 'ip');
function datagram(from: string, to: string, mark: number, port = 5): Buffer {
  const ips = { from, to };
  const build = familyOf(from) === 'ip' ? ipv4 : ipv6;
  return build(ips, Protocol.udp, udp(ips, [4, port], marked(mark)));
}

e2e("a gateway pod's egress policy covers its further ranges", [], async (lab) => {
  const fixture = await PortFixture.start(lab, true, undefined, {
    policyTypes: ['Egress'],
    egress: [{ ports: [{ port: 53, protocol: 'UDP' }] }],
  });
  const [near, , gateway] = fixture.pods;
  allowGateway(lab, fixture, gateway);
  for (const source of [gateway.ip, '10.8.0.2', 'fd01::2']) {
    const packets = [53, 54].map((port) => {
      const mark = fixture.mark();
      const packet = datagram(source, near[familyOf(source)], mark, port);
      return { mark, frames: [frameOf(gateway, near, packet)] };
    });
    assert.deepEqual(await fixture.arrivals(gateway, near, packets), [true, false], source);
  }
});

e2e('a gateway pod sends from its further ranges, but never as another pod', [], async (lab) => {
  const fixture = await PortFixture.start(lab, true);
  const [near, gateway, other] = fixture.pods;
  allowGateway(lab, fixture, gateway);
  // Each source, and whether the gateway may use it.
  const cases = Object.entries({
    '10.8.0.2': true,
    '192.0.2.1': true,
    'fd01::2': true,
    '10.128.0.2': false,
    '192.0.2.2': false,
    'fd02::2': false,
    [other.ip]: false,
    'fd00:36::3': false,
    [other.ipv6]: false,
  });
  const asSource = (_: Pod, client: string, mark: number): Buffer =>
    datagram(client, near[familyOf(client)], mark);
  const asError = (from: Pod, client: string, mark: number): Buffer => {
    const family = familyOf(client);
    const ips = { from: from[family], to: near[family] };
    const quoted = datagram(ips.to, client, mark);
    return family === 'ip'
      ? ipv4(ips, Protocol.icmp, icmpError(ips, [3, 3], quoted))
      : ipv6(ips, Protocol.icmpv6, icmpError(ips, [1, 4], quoted));
  };
  const arrivals = (from: Pod, build: typeof asError, clients: readonly string[]) =>
    fixture.arrivals(
      from,
      near,
      clients.map((client) => {
        const mark = fixture.mark();
        return { mark, frames: [frameOf(from, near, build(from, client, mark))] };
      }),
    );
  for (const build of [asSource, asError]) {
    const clients = cases.map(([client]) => client);
    assert.deepEqual(
      await arrivals(gateway, build, clients),
      cases.map(([, isAllowed]) => isAllowed),
    );
    assert.deepEqual(await arrivals(other, build, ['10.8.0.2', 'fd01::2']), [false, false]);
  }
  const saved = (await lab.exec(fixture.host, ['nft', 'list', 'table', 'bridge', 'weave-ports']))
    .stdout;
  lab.nft(fixture.host, `delete table bridge weave-ports\n${saved}`);
  assert.deepEqual(await arrivals(gateway, asError, ['10.8.0.2', other.ip]), [true, false]);
});

e2e('DHCP server replies from a pod are dropped', [], async (lab) => {
  for (const isForPods of [true, false]) {
    const fixture = await PortFixture.start(lab, isForPods);
    const [near, mallory] = fixture.pods;
    const ips = { from: mallory.ip, to: near.ip };
    const sent = [near.mac, BROADCAST].flatMap((to) =>
      [68, 69].map((port) => {
        const mark = fixture.mark();
        const packet = ipv4(ips, Protocol.udp, udp(ips, [67, port], marked(mark)));
        const frame = ethernet({ from: mallory.mac, to }, EtherType.ipv4, packet);
        return { mark, frames: [frame] };
      }),
    );
    assert.deepEqual(await fixture.arrivals(mallory, near, sent), [false, true, false, true]);
    for (const { netns } of fixture.pods) lab.removeNetns(netns);
    lab.removeNetns(fixture.host);
  }
});

e2e(
  "an isolated pod's IGMP and MLD messages reach the router but not other pods",
  [],
  async (lab) => {
    const policy = { policyTypes: ['Ingress', 'Egress'] };
    const fixture = await PortFixture.start(lab, true, undefined, policy);
    const [near, , victim] = fixture.pods;
    const overlay = await fixture.addOverlay();
    const arrivals = async (to: Pod): Promise<boolean[]> => {
      const ips = { from: victim.ip, to: '239.1.2.3' };
      const ips6 = { from: victim.ipv6, to: 'ff02::16' };
      const { igmp, hopByHop } = Protocol;
      const mld = (mark: number): Buffer =>
        Buffer.concat([ROUTER_ALERT, mldReport(ips6, 'ff05::1', marked(mark))]);
      const packets: ((mark: number) => Buffer)[] = [
        (mark) =>
          ipv4(ips, igmp, Buffer.concat([igmpQuery('239.1.2.3'), marked(mark)]), { ttl: 1 }),
        (mark) => ipv6(ips6, hopByHop, mld(mark), 1),
        (mark) => ipv4(ips, Protocol.udp, udp(ips, [4444, 5555], marked(mark))),
      ];
      const sent = packets.map((packetOf) => {
        const mark = fixture.mark();
        const packet = packetOf(mark);
        const group = packet[0] === 0x60 ? '33:33:00:00:00:16' : '01:00:5e:01:02:03';
        return { mark, frames: [frameOf(victim, { ...to, mac: group }, packet)] };
      });
      return fixture.arrivals(victim, to, sent);
    };
    assert.deepEqual(await arrivals(overlay), [true, true, false]);
    assert.deepEqual(await arrivals(near), [false, false, false]);
  },
);

e2e(
  'router advertisements, redirects and DHCPv6 replies are dropped unless explicitly allowed',
  [],
  async (lab) => {
    const fixture = await PortFixture.start(lab, true);
    const [near, mallory] = fixture.pods;
    const overlay = await fixture.addOverlay();
    const arrivals = (from: Pod): Promise<boolean[]> => {
      const ips = { from: from.ipv6, to: near.ipv6 };
      const { icmpv6, udp: datagram } = Protocol;
      const packets: ((mark: number) => Buffer)[] = [
        // A router advertisement, a redirect, a DHCPv6 reply, and an unrelated datagram as a
        // control.
        (mark) => ipv6(ips, icmpv6, icmpError(ips, [134, 0], marked(mark)), 255),
        (mark) => ipv6(ips, icmpv6, icmpError(ips, [137, 0], marked(mark)), 255),
        (mark) => ipv6(ips, datagram, udp(ips, [547, 546], marked(mark))),
        (mark) => ipv6(ips, datagram, udp(ips, [547, 547], marked(mark))),
      ];
      const sent = packets.map((packetOf) => {
        const mark = fixture.mark();
        return { mark, frames: [frameOf(from, near, packetOf(mark))] };
      });
      return fixture.arrivals(from, near, sent);
    };
    assert.deepEqual(
      await arrivals(overlay),
      [false, false, false, true],
      'frames from another host',
    );
    assert.deepEqual(await arrivals(mallory), [false, false, false, true]);
    lab.nft(fixture.host, renderPorts({ ...NO_PORTS, allowsIpv6Routers: true }));
    assert.deepEqual(await arrivals(mallory), [true, true, true, true]);
  },
);

e2e('a router advertisement with a VLAN 0 tag is dropped', [], async (lab) => {
  const fixture = await PortFixture.start(lab, true);
  const [near] = fixture.pods;
  const overlay = await fixture.addOverlay();
  const ips = { from: overlay.ipv6, to: near.ipv6 };
  const arrivals = (to: string, type: number): Promise<boolean[]> => {
    const sent = [[], [0], [0, 0], [5], [5, 6]].map((tags) => {
      const mark = fixture.mark();
      const packet = ipv6(ips, Protocol.icmpv6, icmpError(ips, [type, 0], marked(mark)), 255);
      return { mark, frames: [ethernet({ from: overlay.mac, to }, EtherType.ipv6, packet, tags)] };
    });
    return fixture.arrivals(overlay, near, sent);
  };
  // VLAN 5 is a separate network, so its frames are not filtered.
  assert.deepEqual(await arrivals(near.mac, 134), [false, false, false, true, true]);
  const { stdout } = await lab.exec(near.netns, ['ip', '-6', 'route', 'show', 'default']);
  assert.equal(stdout, '');
  lab.nft(fixture.host, renderPorts({ ...NO_PORTS, allowsIpv6Routers: true }));
  assert.deepEqual(await arrivals(near.mac, 134), [true, true, true, true, true]);
});

e2e(
  'a router advertisement that is fragmented before its ICMPv6 header is dropped',
  [],
  async (lab) => {
    const fixture = await PortFixture.start(lab, true);
    const [near] = fixture.pods;
    const overlay = await fixture.addOverlay();
    const ips = { from: overlay.ipv6, to: near.ipv6 };
    const arrivals = (tags: readonly number[]): Promise<boolean[]> => {
      const mark = fixture.mark();
      const options = Buffer.from([Protocol.icmpv6, 1, 1, 12, ...marked(mark), 0, 0, 0, 0]);
      const packet = Buffer.concat([options, icmpError(ips, [134, 0], Buffer.alloc(8))]);
      const fragments = ipv6Fragments(ips, DESTINATION_OPTIONS, packet, options.length);
      const macs = { from: overlay.mac, to: near.mac };
      const frames = fragments.map((fragment) => ethernet(macs, EtherType.ipv6, fragment, tags));
      return fixture.arrivals(overlay, near, [{ mark, frames }]);
    };
    assert.deepEqual([await arrivals([]), await arrivals([0])], [[false], [false]]);
    lab.nft(fixture.host, renderPorts({ ...NO_PORTS, allowsIpv6Routers: true }));
    assert.deepEqual(await arrivals([0]), [true]);
  },
);

e2e(
  'spoofed frames are still dropped when the nftables sets that count them are full',
  [],
  async (lab) => {
    const fixture = await PortFixture.start(lab, true);
    const [near, mallory, victim] = fixture.pods;
    // Fill the sets with the ports of deleted pods.
    const former = Array.from({ length: 16_384 }, (_, index) => `"vethwepl${index}"`).join();
    for (const set of ['unknown', 'flood', 'blocked']) {
      lab.nft(fixture.host, `add element bridge weave-ports ${set} { ${former} }`);
    }
    const mark = fixture.mark();
    const datagram = udp({ from: victim.ip, to: near.ip }, [4444, 5555], marked(mark));
    const packet = ipv4({ from: victim.ip, to: near.ip }, Protocol.udp, datagram);
    const frames = [frameOf(mallory, near, packet)];
    assert.deepEqual(await fixture.arrivals(mallory, near, [{ mark, frames }]), [false]);
  },
);

e2e(
  'the nftables rules for bridge ports and network policies load on a host without /etc/protocols',
  ['unshare'],
  async (lab) => {
    const host = lab.addNetns('node');
    const withoutNames = (script: string, input: string) =>
      lab.exec(
        host,
        ['unshare', '-m', 'sh', '-c', `mount --bind /dev/null /etc/protocols && ${script}`],
        { input },
      );
    const ports = await withoutNames('nft -f -', renderPorts(NO_PORTS));
    assert.equal(ports.code, 0, ports.stderr);
    const cluster = clusterOf([{ name: 'victim', ip: '10.36.0.1' }], {
      ingress: [{ ports: [{ protocol: 'UDP' }, { protocol: 'TCP', port: 80 }] }],
    });
    cluster.setPorts([]);
    const ruleset = compileNodeRuleset(cluster, NODE, { allowMulticast: false });
    const policies = await withoutNames('nft -f -', renderRuleset(ruleset));
    assert.equal(policies.code, 0, policies.stderr);
  },
);
