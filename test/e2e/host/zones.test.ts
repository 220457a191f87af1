/**
 * Walks the table in host/firewall/zones.ts with real packets: every pair of zones, in both
 * families, with each feature and br_netfilter on and off. Senders use the host as their gateway,
 * whatever their own routes say. An allowed packet must be answered. A denied packet must not
 * arrive, even with the source address of another zone, or after a forged request.
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import {
  type DestinationZone,
  REACHABILITY,
  type SourceZone,
  type ZoneFeature,
} from '../../../host/firewall/zones.ts';
import { EXIT_ROUTE } from '../../../lib/api/allow-and-route-endpoints.ts';
import type { Family } from '../../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  type Addresses,
  createZoneNetwork,
  type Interface,
  type Machine,
  OFFERED_LAN,
  PUBLISHED_PORTS,
  REMOTE_LAN,
  ROUTED_LAN,
  SERVICE_PORT,
  type ZoneNetwork,
} from '../../support/lab/zone-network.ts';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.ts';
import {
  ProbeNetwork,
  type ProbePacket,
  type SentProbe,
} from '../../support/traffic/probe-network.ts';
import { FINE_INTERVAL_MS, holdFor, waitFor } from '../../support/wait.ts';

/** The table's features, and the routes that bring a zone into existence. */
type Feature = ZoneFeature | 'offered-lan' | 'remote-lan' | 'routed-lan';
type Features = ReadonlySet<Feature>;
type NonEmpty<T> = readonly [T, ...T[]];

interface Target {
  readonly netns: string;
  readonly addresses: Addresses;
  readonly port?: number;
  readonly protocol?: ProbePacket['protocol'];
  /** For a port, the zone of the address that it is on. The source needs access to both. */
  readonly on?: DestinationZone;
  /** A second zone of the address. Access to either one is enough. */
  readonly alsoIn?: DestinationZone;
  /** The MAC address to which the overlay's members send, instead of routing through the host. */
  readonly switchedTo?: string;
  /** Whether the listener ignores the probe, so that no reply is expected. */
  readonly isSilent?: boolean;
}

const FAMILIES = [4, 6] as const;
const DEADLINE_MS = 5000;
/** How many denied packets are sent in a row. More could overflow a queue, and hide a leak. */
const BATCH_SIZE = 100;

const listSources = (net: ZoneNetwork): Record<SourceZone, NonEmpty<Machine>> => ({
  member: [net.remoteWorkload, net.peer],
  workload: [net.workload],
  'attached-container': [net.attachedContainer, net.attachedGatewayContainer],
  container: [net.container, net.gatewayContainer, net.vm],
  'routed-lan': [net.routedLan],
  underlay: [net.neighbour, net.publicLan, net.offeredLan],
});

function listTargets(net: ZoneNetwork): Record<DestinationZone, NonEmpty<Target>> {
  const { bridge, uplink, workloadServer, remoteServer } = net;
  const loopback = { netns: net.h1.netns, addresses: { 4: '127.0.0.1' } };
  const published = (at: Target): Target[] =>
    Object.values(PUBLISHED_PORTS).map((port) => ({ ...at, port }));
  const meshPorts = (at: Target): [Target, ...Target[]] => [
    { ...at, port: DEFAULT_MESH_PORT, protocol: 'tcp' },
    { ...at, port: DEFAULT_MESH_PORT, isSilent: true },
    { ...at, port: DEFAULT_MESH_PORT + 1, isSilent: true },
  ];
  const switched = (to: Interface): Target => ({ ...to, switchedTo: to.mac });
  return {
    overlay: [workloadServer, remoteServer, switched(workloadServer), switched(remoteServer)],
    'overlay-address': [bridge],
    'host-address': [
      uplink,
      net.container.gateway,
      { ...net.publicLan.gateway, alsoIn: 'internet' },
    ],
    'published-port': [
      ...published({ ...bridge, on: 'overlay-address' }),
      ...published({ ...uplink, on: 'host-address' }),
    ] as [Target, ...Target[]],
    'mesh-port': [
      ...meshPorts(uplink),
      ...meshPorts(net.peerUplink),
      ...meshPorts({ ...bridge, on: 'overlay-address' }),
    ],
    container: [net.containerServer, net.vm],
    lan: [net.neighbour, net.publicLan],
    'offered-lan': [net.offeredLan, net.routedLan],
    'remote-lan': [{ ...net.remoteLan, addresses: { 4: net.remoteLan.addresses[4] as string } }],
    internet: [net.internet],
    // Linux drops packets for ::1 before any firewall sees them.
    loopback: [loopback, ...published(loopback)],
    'other-subnet': [net.otherSubnet],
    'gateway-container': [net.gatewayServer],
  };
}

/** Returns how to enable and disable each feature. */
function listSwitches(net: ZoneNetwork): Record<Feature, (isOn: boolean) => Promise<unknown>> {
  const { h1, h2, bridge } = net;
  const route =
    (host: Host, network: string, masquerade = true) =>
    async (isOn: boolean) => {
      // The CLI would spend a second waiting for the other host.
      const body = JSON.stringify({ action: isOn ? 'add' : 'remove', network, masquerade });
      const reply = await host.api('POST', '/routes', body, { 'Content-Type': 'application/json' });
      assert.equal(reply.status, 200, reply.body);
    };
  return {
    'exit-node': route(h1, EXIT_ROUTE),
    expose: (isOn) =>
      h1.weaveOk('expose', ...(isOn ? [] : ['--closed']), `${bridge.addresses[4]}/24`),
    'offered-lan': route(h1, OFFERED_LAN),
    'routed-lan': route(h1, ROUTED_LAN, false),
    'remote-lan': route(h2, REMOTE_LAN),
    // This one comes last, because it is never disabled again.
    kubernetes: () => net.restartAsKubernetesNode(),
  };
}

interface Probe {
  readonly from: SourceZone;
  readonly to: DestinationZone;
  readonly machine: Machine;
  readonly target: Target;
  readonly packet: ProbePacket;
  readonly isAllowed: boolean;
}

function describe({ from, to, machine, packet }: Probe): string {
  const { ips, protocol, port, posesAsReply } = packet;
  const manner = posesAsReply ? ', after a forged request' : '';
  return `${from} (${machine.label}) -> ${to}: ${protocol} ${ips.from} -> ${ips.to} port ${port}${manner}`;
}

/** Turns a record of lists into pairs of a key and an item. */
const flatten = <Key extends string, T>(lists: Record<Key, readonly T[]>): [Key, T][] =>
  (Object.keys(lists) as Key[]).flatMap((key) => lists[key].map((item): [Key, T] => [key, item]));

class ZoneWalk {
  readonly #net: ZoneNetwork;
  readonly #sources: [SourceZone, Machine][];
  readonly #targets: [DestinationZone, Target][];
  readonly #network: ProbeNetwork;
  /** Every packet that has been sent. A leak counts however late it arrives. */
  readonly #sent: { probe: Probe; result: SentProbe; configuration: string }[] = [];
  #configuration = '';

  constructor(net: ZoneNetwork) {
    this.#net = net;
    this.#sources = flatten(listSources(net));
    this.#targets = flatten(listTargets(net));
    const namespaces = [...this.#sources, ...this.#targets].map(([, { netns }]) => netns);
    this.#network = new ProbeNetwork(net.h1.lab, namespaces);
    for (const [, { netns, addresses, port, switchedTo }] of this.#targets) {
      if (port !== undefined || switchedTo !== undefined) continue;
      for (const address of Object.values(addresses))
        this.#network.answer(netns, address, SERVICE_PORT);
    }
  }

  /** Probes every pair once. Throws if an allowed packet is not answered. */
  async walk(features: Features, configuration: string): Promise<void> {
    this.#configuration = configuration;
    const probes = FAMILIES.flatMap((family) => this.#listProbes(features, family));
    const allowed = probes.filter(({ isAllowed }) => isAllowed);
    // This also waits for the routes, and fills the neighbour caches.
    await this.#expectAnswers(allowed);
    const sendDenied = async ([, machine]: [SourceZone, Machine]): Promise<void> => {
      const denied = probes.filter((probe) => probe.machine === machine && !probe.isAllowed);
      const barrier = allowed.filter((probe) => probe.machine === machine).slice(0, 1);
      while (denied.length > 0) {
        for (const probe of denied.splice(0, BATCH_SIZE)) this.#send(probe);
        await this.#expectAnswers(barrier);
      }
    };
    await Promise.all(this.#sources.map(sendDenied));
    await holdFor(SETTLE_MS);
    this.#network.receive();
  }

  /** Returns the denied packets that have arrived, and the first configuration for each. */
  listLeaks({ posesAsReply }: { posesAsReply: boolean }): string[] {
    const leaks = new Map<string, string>();
    for (const { probe, result, configuration } of this.#sent) {
      if (probe.isAllowed || probe.packet.posesAsReply !== posesAsReply) continue;
      if (!result.hasArrived()) continue;
      leaks.set(describe(probe), leaks.get(describe(probe)) ?? configuration);
    }
    return [...leaks].map(([packet, configuration]) => `${packet}, with ${configuration}`);
  }

  listUnprobedPairs(): string[] {
    const probed = new Set(this.#sent.map(({ probe }) => `${probe.from} -> ${probe.to}`));
    const pairs = this.#sources.flatMap(([from]) =>
      this.#targets.map(([to]) => `${from} -> ${to}`),
    );
    return pairs.filter((pair) => !probed.has(pair));
  }

  /** Checks that a workload reaches the targets that no row opens, once the firewall is gone. */
  async expectOnlyFirewallDenies(): Promise<void> {
    const opened = new Set(
      this.#sent.flatMap(({ probe }) => (probe.isAllowed ? probe.target : [])),
    );
    const { workload } = this.#net;
    const probes = FAMILIES.flatMap((family) =>
      this.#listProbes(new Set(), family).filter(
        ({ target, packet }) =>
          !opened.has(target) &&
          packet.netns === workload.netns &&
          packet.ips.from === workload.addresses[family],
      ),
    );
    await this.#net.removeFirewall();
    await this.#repeatUntil(probes, (_, result) => result.hasArrived());
  }

  /** Returns whether a neighbour's packet passes as a remote LAN's reply to a workload. */
  async acceptsForgedLanReply(): Promise<boolean> {
    const { workload, remoteLan, neighbour } = this.#net;
    // Other machines forge the workload's address, but only its own requests open a connection.
    const request = this.#sent.findLast(
      ({ probe: { machine, packet, isAllowed }, result }) =>
        isAllowed &&
        machine === workload &&
        packet.ips.to === remoteLan.addresses[4] &&
        result.isAnswered(),
    );
    assert.ok(request, 'an answered request');
    const { ips } = request.probe.packet;
    const forged = this.#network.send({
      ...neighbour,
      macs: { from: neighbour.mac, to: neighbour.gateway.mac },
      ips: { from: ips.to, to: ips.from },
      protocol: 'udp',
      sourcePort: SERVICE_PORT,
      port: request.result.sourcePort,
    });
    await holdFor(SETTLE_MS);
    this.#network.receive();
    return forged.hasArrived();
  }

  #listProbes(features: Features, family: Family): Probe[] {
    const everyAddress = [...this.#sources, ...this.#targets].flatMap(
      ([, { addresses }]) => addresses[family] ?? [],
    );
    const forgeable = [...new Set(everyAddress)];
    const isOpen = (from: SourceZone, to: DestinationZone): boolean => {
      const cell = REACHABILITY[from][to];
      return cell === true || (cell !== undefined && features.has(cell));
    };
    // Routes carry only IPv4. Without its route, a LAN is like any other.
    const isRouted = (feature: Feature): boolean => family === 4 && features.has(feature);
    const { routedLan, vm, bridge } = this.#net;

    return this.#sources.flatMap(([sourceZone, machine]) =>
      this.#targets.flatMap(([targetZone, target]) => {
        const address = target.addresses[family];
        const isOnOverlay = machine.gateway === bridge;
        if (address === undefined) return [];
        if (target.netns === machine.netns && target.port === undefined) return [];
        if (target.switchedTo !== undefined && !isOnOverlay) return [];
        if (targetZone === 'remote-lan' && !isRouted('remote-lan')) return [];
        // VMs on a bridge that is not Docker's or Podman's may run routers of their own.
        if (targetZone === 'mesh-port' && machine === vm) return [];
        const route = target === routedLan ? 'routed-lan' : 'offered-lan';
        const to = targetZone === 'offered-lan' && !isRouted(route) ? 'lan' : targetZone;

        const createProbes = (source: string, posesAsReply = false): Probe[] => {
          const isOwn = source === machine.addresses[family];
          const isUnrouted = sourceZone === 'routed-lan' && !(isOwn && isRouted('routed-lan'));
          const from = isUnrouted ? 'underlay' : sourceZone;
          const isAllowed =
            (isOpen(from, to) || isOpen(from, target.alsoIn ?? to)) &&
            (target.on === undefined || isOpen(from, target.on));
          // A host may drop more than the table says, such as other sources on a routed LAN.
          const mayBeDropped = !isOwn || posesAsReply || (isUnrouted && features.has('routed-lan'));
          if (source === address || (isAllowed && mayBeDropped)) return [];
          const packet: ProbePacket = {
            netns: machine.netns,
            device: machine.device,
            macs: { from: machine.mac, to: target.switchedTo ?? machine.gateway.mac },
            ips: { from: source, to: address },
            protocol: target.protocol ?? 'udp',
            port: target.port ?? SERVICE_PORT,
            posesAsReply,
          };
          return [{ from, to, machine, target, packet, isAllowed }];
        };
        return [
          ...forgeable.flatMap((source) => createProbes(source)),
          ...createProbes(machine.addresses[family] as string, true),
        ];
      }),
    );
  }

  #send(probe: Probe): SentProbe {
    const result = this.#network.send(probe.packet);
    this.#sent.push({ probe, result, configuration: this.#configuration });
    return result;
  }

  #expectAnswers(probes: readonly Probe[]): Promise<void> {
    return this.#repeatUntil(
      probes,
      ({ target }, result) => result.hasArrived() && (target.isSilent || result.isAnswered()),
    );
  }

  async #repeatUntil(
    probes: readonly Probe[],
    isDone: (probe: Probe, result: SentProbe) => boolean,
  ): Promise<void> {
    let pending = probes.map((probe) => ({ probe, results: [] as SentProbe[] }));
    let resendAtMs = 0;
    const poll = (): true => {
      this.#network.receive();
      pending = pending.filter(({ probe, results }) => !results.some((r) => isDone(probe, r)));
      if (pending.length === 0) return true;
      if (performance.now() >= resendAtMs) {
        for (const { probe, results } of pending) results.push(this.#send(probe));
        resendAtMs = performance.now() + 250;
      }
      const lines = pending.map(({ probe, results }) => {
        const hasArrived = results.some((result) => result.hasArrived());
        return `\n${describe(probe)}: ${hasArrived ? 'no reply' : 'did not arrive'}`;
      });
      throw new Error(lines.join(''));
    };
    await waitFor(`packets with ${this.#configuration}`, DEADLINE_MS, poll, FINE_INTERVAL_MS);
  }
}

/** Walks the table with no feature, with each one alone, and with all of them. */
async function walkConfigurations(net: ZoneNetwork, walk: ZoneWalk): Promise<void> {
  const { lab, netns } = net.h1;
  const switches = listSwitches(net);
  const all = Object.keys(switches) as Feature[];
  const others = all.filter((feature) => feature !== 'kubernetes');
  const configurations: Feature[][] = [
    [],
    ...others.map((one) => [one]),
    others,
    all,
    ['kubernetes'],
  ];
  let enabled: Features = new Set();
  for (const configuration of configurations) {
    const features = new Set(configuration);
    const changed = all.filter((feature) => features.has(feature) !== enabled.has(feature));
    await Promise.all(changed.map((feature) => switches[feature](features.has(feature))));
    enabled = features;
    // A Kubernetes node enables br_netfilter on its overlay bridge in any case.
    for (const value of ['0', '1']) {
      for (const key of ['iptables', 'ip6tables', 'arptables'])
        lab.sysctl(netns, `net/bridge/bridge-nf-call-${key}`, value);
      await walk.walk(
        features,
        `${configuration.join('+') || 'no feature'}, br_netfilter=${value}`,
      );
      if (features.has('remote-lan')) assert.equal(await walk.acceptsForgedLanReply(), false);
    }
  }
}

e2e('each zone reaches the zones that the table opens to it, and no others', [], async (lab, t) => {
  const net = await createZoneNetwork(lab);
  const walk = new ZoneWalk(net);
  await t.test('every allowed packet is answered', (inner) =>
    lab.withLogsOnFailure(inner, () => walkConfigurations(net, walk)),
  );
  await t.test('no denied packet arrives, whatever its source address', () => {
    assert.deepEqual(walk.listLeaks({ posesAsReply: false }), []);
  });
  await t.test('no denied packet arrives as the reply to a forged request', () => {
    assert.deepEqual(walk.listLeaks({ posesAsReply: true }), []);
  });
  await t.test('every pair has been probed, and every listener works', async () => {
    assert.deepEqual(walk.listUnprobedPairs(), []);
    await walk.expectOnlyFirewallDenies();
  });
});
