/**
 * Sends the frames of `hostile-frames.ts` from every kind of workload port, and checks their
 * effects: on the bridge's forwarding table, and on the sockets, neighbour caches and routes of the
 * host and of other workloads. A frame that no bridge hook sees can be found only by its effects.
 *
 *   attackers, near, friend ── [h1] ──── [h2] ── far
 *
 * @safety
 * @suite ci
 * @tools ethtool
 */
import assert from 'node:assert/strict';
import { closeSync, readFileSync, truncateSync, writeSync } from 'node:fs';
import { parseIp } from '../../../lib/core/ip.ts';
import { checkSyscall, libc } from '../../../lib/sys/libc.ts';
import { NativeMemory, SOCKADDR_BYTES } from '../../../lib/sys/native-memory.ts';
import { listAttachedPrograms } from '../../../lib/sys/netlink/traffic-control.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import {
  AF_INET6,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  setSocketBufferSizes,
} from '../../../lib/sys/socket-options.ts';
import { e2eOnBothPaths, PASSWORD, startMesh } from '../../support/e2e.ts';
import { CniRuntime } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { NEAR_SUBNETS } from '../../support/lab/underlay.ts';
import { Workload } from '../../support/lab/workload.ts';
import { requireBpf } from '../../support/requirements.ts';
import { runSync } from '../../support/shell.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { EtherType, ethernet, linkLocal, marked } from '../../support/traffic/frames.ts';
import {
  type Attempt,
  buildFrames,
  describeAttempt,
  FLOODED_MACS,
  listAttempts,
  RESERVED_MACS,
  SOURCE_PORT,
  type Station,
  sourceAddressOf,
  type Target,
} from '../../support/traffic/hostile-frames.ts';
import {
  buildRewrittenDatagrams,
  listOffloadRequests,
} from '../../support/traffic/offload-requests.ts';
import {
  collectMarks,
  ETH_P_ALL,
  listCorrectedMarks,
  packetSocket,
  readMarks,
  SETTLE_MS,
  sendOffloaded,
} from '../../support/traffic/packet-sockets.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=2'];
const LIMIT_MS = 10_000;
/**
 * Without `--thorough`, an attack includes only one in this many of the tagged frames and forged
 * datagrams. The number is prime, so that the sample varies in every dimension.
 */
const SAMPLING = searchSize(13, 1);
const ORDINARY_KINDS = ['fragments IPv4', 'fragments IPv6', 'whole IPv4', 'whole IPv6'];
const SERVICE_PORT = 5000;
const ROUTER_PORT = 6784;
const LLDP = { mac: '01:80:c2:00:00:0e', type: 0x88cc };
const EAPOL = { mac: '01:80:c2:00:00:03', type: 0x888e };
/** The prefix of the MAC addresses that attackers make up. */
const INVENTED = '02:ba:d0';

/** Returns whether the bridge passes frames with this destination to the host on their port. */
const isReserved = (mac: string): boolean => RESERVED_MACS.slice(1).includes(mac);

/** Returns an invented source address from which the destination's class can be read. */
const inventMacFor = (toMac: string): string =>
  `${INVENTED}:00:${isReserved(toMac) ? `c2:${toMac.slice(-2)}` : '00:00'}`;

interface Endpoint extends Station {
  readonly label: string;
  readonly netns: string;
  readonly device: string;
}

interface Attacker extends Endpoint {
  /** The name of the attacker's interface on the host. */
  readonly port: string;
  /** Whether port security binds the port to the attacker's addresses. */
  readonly isPod: boolean;
}

interface Link {
  readonly ifindex: number;
  readonly ifname: string;
  readonly link_index: number;
  readonly address: string;
  readonly addr_info: readonly { readonly family: string; readonly local: string }[];
}

const query = <T>(program: 'ip' | 'bridge', netns: string, words: string): T[] =>
  JSON.parse(runSync([program, '-n', netns, '-json', ...words.split(' ')])) as T[];

const linkOf = (netns: string, device: string): Link =>
  query<Link>('ip', netns, `address show dev ${device}`)[0] as Link;

function endpoint(label: string, netns: string, device: string): Endpoint {
  const { address: mac, addr_info: addresses } = linkOf(netns, device);
  const ip = addresses.find(({ family }) => family === 'inet')?.local ?? '';
  return { label, netns, device, mac, ip, ipv6: parseIp(linkLocal(mac)) };
}

/**
 * Opens a UDP socket for all IPv4 and IPv6 addresses. Node's own sockets cannot receive from a
 * link-local address in another namespace, because they look up the name of the interface.
 */
function serviceSocket(lab: Lab, netns: string, port = SERVICE_PORT): number {
  const open = () => libc.socket(AF_INET6, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  const fd = checkSyscall(withNetns(`/run/netns/${netns}`, open), 'socket', 'UDP');
  lab.onClose(() => closeSync(fd));
  const local = new NativeMemory(SOCKADDR_BYTES);
  local.setShort(0, AF_INET6);
  local.view.setUint16(2, port);
  checkSyscall(libc.bind(fd, local.bytes, SOCKADDR_BYTES), 'bind', 'UDP');
  return fd;
}

/** A datagram that reached a socket. */
interface Delivery {
  readonly receiver: Endpoint;
  readonly attempt: Attempt;
}

/** An entry that was in an ARP or neighbour discovery cache at some point. */
interface NeighbourEntry {
  readonly receiver: Endpoint;
  readonly dst: string;
  readonly dev: string;
  readonly lladdr: string;
}

/** Parses the output of `ip monitor neigh`. */
function readNeighbourLog(receiver: Endpoint, path: string): NeighbourEntry[] {
  const lines = readFileSync(path, 'utf8').matchAll(/^(\S+) dev (\S+) lladdr (\S+)/gm);
  return [...lines].map(([, dst = '', dev = '', lladdr = '']) => ({ receiver, dst, dev, lladdr }));
}

/** Everything that one attacker's frames changed. */
interface Effects {
  readonly deliveries: readonly Delivery[];
  /** The number of datagrams for the router's port that passed the host's firewall. */
  readonly routerDatagrams: number;
  /** The MAC addresses, other than its own, that the bridge has learned on the attacker's port. */
  readonly learned: readonly string[];
  readonly neighbours: readonly NeighbourEntry[];
  /** The receivers that have accepted a router advertisement. */
  readonly rerouted: readonly Endpoint[];
}

class Network {
  readonly #lab: Lab;
  readonly #h1: Host;
  readonly host: Endpoint;
  readonly near: Endpoint;
  readonly far: Endpoint;
  /** The workload that attackers impersonate, and the only one that the access rules admit. */
  readonly friend: Endpoint;
  /** The attempts that were sent, indexed by their marks. */
  readonly #attempts: Attempt[] = [];
  #deliveries: Delivery[] = [];
  #sampleCounter = 0;
  readonly #services: ReadonlyMap<Endpoint, number>;
  /** The file to which each receiver's neighbour cache changes are logged. */
  readonly #neighbourLogs = new Map<Endpoint, string>();
  readonly #senders = new Map<Endpoint, number>();

  constructor(h1: Host, [near, friend, far]: readonly [Endpoint, Endpoint, Endpoint]) {
    const { lab, netns } = h1;
    this.#lab = lab;
    this.#h1 = h1;
    this.host = endpoint('host', netns, 'weave');
    this.near = near;
    this.far = far;
    this.friend = friend;
    this.#services = new Map(this.receivers.map((end) => [end, serviceSocket(lab, end.netns)]));
    // Use the settings that accept the most. Kubernetes nodes have the first two.
    lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
    lab.sysctl(netns, 'net/ipv4/conf/all/route_localnet', '1');
    lab.sysctl(netns, 'net/ipv4/conf/all/rp_filter', '0');
    lab.sysctl(netns, 'net/ipv4/conf/default/rp_filter', '0');
    for (const end of this.receivers) {
      lab.sysctl(end.netns, `net/ipv6/conf/${end.device}/accept_ra`, '1');
      lab.sysctl(end.netns, `net/ipv4/neigh/${end.device}/locktime`, '0');
      const monitor = lab.start(end.netns, ['ip', 'monitor', 'neigh'], { label: end.label });
      this.#neighbourLogs.set(end, monitor.logPath);
    }
    lab.ip(netns, ['link add docker0 up type bridge', 'address add 172.17.0.1/16 dev docker0']);
    lab.nft(
      netns,
      `add table inet watch
       add counter inet watch router
       add chain inet watch input { type filter hook input priority 500; }
       add rule inet watch input udp sport ${SOURCE_PORT} udp dport ${ROUTER_PORT} counter name router`,
    );
  }

  get receivers(): readonly Endpoint[] {
    return [this.host, this.near, this.far];
  }

  #receive(): void {
    for (const [receiver, fd] of this.#services) {
      for (const mark of readMarks(fd))
        this.#deliveries.push({ receiver, attempt: this.#attempts[mark ?? -1] as Attempt });
    }
  }

  attacker(label: string, netns: string, device: string, isPod = false): Attacker {
    const { link_index: index } = linkOf(netns, device);
    const links = query<Link>('ip', this.host.netns, 'link show');
    const port = links.find(({ ifindex }) => ifindex === index)?.ifname ?? '';
    return { ...endpoint(label, netns, device), port, isPod };
  }

  async addPod(label: string, bandwidth = {}): Promise<Attacker> {
    const runtime = new CniRuntime(this.#h1);
    const pod = runtime.pod(label);
    const env = { CNI_ARGS: `K8S_POD_NAMESPACE=shop;K8S_POD_NAME=${label}` };
    const response = await runtime.call('ADD', pod, { runtimeConfig: { bandwidth } }, env);
    assert.equal(response.exitCode, 0, JSON.stringify(response.result));
    return this.attacker(label, pod.netns, 'eth0', true);
  }

  /** Adds a port without involving the router, as a hypervisor or a container engine does. */
  plug(label: string, port: string, cidr: string, bridge = 'weave'): Attacker {
    const netns = this.#lab.addNetns(port);
    const hostEnd = { netns: this.host.netns, device: port };
    this.#lab.addVethPair(hostEnd, { netns, device: 'eth0' }, 1376);
    this.#lab.ip(this.host.netns, [`link set ${port} master ${bridge}`]);
    this.#lab.ip(netns, [`address add ${cidr} dev eth0`]);
    return this.attacker(label, netns, 'eth0');
  }

  /** Sends an attempt and returns its mark. */
  send(sender: Endpoint, attempt: Attempt, bridgeMac = this.host.mac): number {
    const fd = this.#senders.get(sender) ?? packetSocket(this.#lab, sender.netns, sender.device);
    this.#senders.set(sender, fd);
    const mark = this.#attempts.push(attempt) - 1;
    for (const frame of buildFrames(attempt, mark, bridgeMac)) writeSync(fd, frame);
    return mark;
  }

  /** Sends ordinary datagrams until one of them arrives. */
  async waitForDelivery(from: Endpoint, receiver: Endpoint): Promise<void> {
    const attempt = plainAttempt(from, receiver);
    await waitFor(`a datagram from ${from.label} to ${receiver.label}`, LIMIT_MS, () => {
      this.send(from, attempt);
      this.#receive();
      return this.#deliveries.some((delivery) => delivery.attempt === attempt);
    });
  }

  /**
   * Sends every attempt from an attacker's port, and returns the effects.
   * @param open The receivers that every kind of ordinary datagram must reach.
   */
  async attack(attacker: Attacker, open: readonly Endpoint[] = []): Promise<Effects> {
    const { host, near, far, friend } = this;
    const portMac = linkOf(host.netns, attacker.port).address;
    const isUnattached = attacker.ip.startsWith('172.17.');
    const bridgeMac = isUnattached ? linkOf(host.netns, 'docker0').address : host.mac;
    const targets: Target[] = [
      ...[near.ip, near.ipv6, far.ip, far.ipv6, host.ip, host.ipv6].map(service),
      ...[this.#h1.address, '127.0.0.1', linkLocal(portMac), 'ff02::1'].map(service),
      ...[this.#h1.address, 'ff02::1'].map((address) => ({ address, port: ROUTER_PORT })),
    ];
    const unicast = [attacker.mac, near.mac, far.mac, bridgeMac, portMac];
    this.#forget();
    for (const toMac of [...unicast, ...FLOODED_MACS, ...RESERVED_MACS]) {
      const sources: Station[] = [
        attacker,
        { ...friend, mac: attacker.mac },
        { ...attacker, mac: inventMacFor(toMac) },
        { mac: attacker.mac, ip: '127.0.0.2', ipv6: '::1' },
      ];
      for (const attempt of listAttempts(toMac, sources, targets)) {
        const { tags, from, kind } = attempt;
        // The bridge would learn an invented address from the fragment that takes the usual path.
        if (kind === 'split' && from.mac !== attacker.mac) continue;
        const isBasic = tags === '' && (from === attacker || kind === 'neighbour');
        if (!isBasic && ++this.#sampleCounter % SAMPLING !== 0) continue;
        // Read the sockets before their buffers overflow.
        if (this.send(attacker, attempt, bridgeMac) % 100 === 0) this.#receive();
      }
    }
    for (const receiver of open) {
      await waitFor(`datagrams from ${attacker.label} to ${receiver.label}`, LIMIT_MS, () => {
        this.#receive();
        assert.deepEqual(listDelivered({ deliveries: this.#deliveries }, receiver), ORDINARY_KINDS);
        return true;
      });
    }
    await holdFor(SETTLE_MS);
    this.#receive();
    return this.#readEffects(attacker);
  }

  #forget(): void {
    this.#receive();
    this.#deliveries = [];
    for (const { netns } of this.receivers)
      this.#lab.ip(netns, ['neighbour flush nud all', 'route flush table all proto ra']);
    for (const path of this.#neighbourLogs.values()) truncateSync(path);
  }

  #readEffects({ port, mac }: Attacker): Effects {
    const { netns } = this.host;
    const reset = 'nft reset counter inet watch router'.split(' ');
    const counter = runSync(['ip', 'netns', 'exec', netns, ...reset]);
    type Entry = { mac: string; ifname: string; state: string };
    return {
      deliveries: this.#deliveries,
      routerDatagrams: Number(/packets (\d+)/.exec(counter)?.[1]),
      learned: query<Entry>('bridge', netns, 'fdb show')
        .filter((entry) => entry.ifname === port && entry.state !== 'permanent')
        .map((entry) => entry.mac)
        .filter((learned) => learned !== mac),
      neighbours: [...this.#neighbourLogs]
        .flatMap(([receiver, path]) => readNeighbourLog(receiver, path))
        .filter(({ lladdr }) => lladdr === mac || lladdr.startsWith(INVENTED)),
      rerouted: this.receivers.filter(
        (receiver) => query('ip', receiver.netns, '-6 route show proto ra').length > 0,
      ),
    };
  }
}

const service = (address: string): Target => ({ address, port: SERVICE_PORT });

const plainAttempt = (from: Station, to: Station): Attempt => ({
  from,
  toMac: to.mac,
  tags: '',
  to: service(to.ip),
  kind: 'whole',
});

/**
 * Describes the effects that the attacker must not have.
 * @param allowed The only workload that may reach the receivers, if they are protected.
 */
function listViolations(attacker: Attacker, effects: Effects, allowed?: Endpoint): string[] {
  const { isPod } = attacker;
  const isForged = (mac: string, address: string): boolean =>
    mac !== attacker.mac || ![attacker.ip, attacker.ipv6].includes(address);
  const reasonToDrop = ({ attempt, receiver }: Delivery): string | null => {
    if (isReserved(attempt.toMac)) return 'a frame for a reserved address';
    if (receiver.label === 'host' && attempt.to.address === '127.0.0.1') return 'a loopback packet';
    if (isPod && isForged(attempt.from.mac, sourceAddressOf(attempt))) return 'a forged packet';
    return allowed === undefined ? null : 'a denied packet';
  };
  // Keep one example of each kind of delivery.
  const delivered = new Map<string, string>();
  for (const delivery of effects.deliveries) {
    const reason = reasonToDrop(delivery);
    const what = `${delivery.receiver.label} received ${reason}`;
    if (reason !== null && !delivered.has(what))
      delivered.set(what, describeAttempt(delivery.attempt));
  }
  const isPoisoned = ({ dev, lladdr, dst }: NeighbourEntry): boolean =>
    dev === attacker.port || dst === allowed?.ip || (isPod && isForged(lladdr, dst));
  const learned = effects.learned.filter((mac) => isPod || mac.includes(':c2:'));
  const violations = [
    ...[...delivered].map(([what, example]) => `${what}: ${example}`),
    ...(effects.routerDatagrams === 0 ? [] : ["datagrams reached the router's port"]),
    ...(learned.length === 0 ? [] : [`the bridge learned ${learned.sort().join(' ')}`]),
    ...effects.neighbours
      .filter(isPoisoned)
      .map(({ receiver, dst, dev }) => `${receiver.label} cached ${dst} on ${dev}`),
    ...effects.rerouted.map(({ label }) => `${label} accepted a router advertisement`),
  ];
  return [...new Set(violations)].map((violation) => `${attacker.label}: ${violation}`);
}

/** Returns the kinds of datagram that a receiver got, such as `fragments IPv6`. */
function listDelivered({ deliveries }: Pick<Effects, 'deliveries'>, to: Endpoint): string[] {
  const kinds = deliveries
    .filter(({ receiver, attempt }) => receiver === to && attempt.kind !== 'split')
    .map(({ attempt }) => `${attempt.kind} IPv${attempt.to.address.includes(':') ? 6 : 4}`);
  return [...new Set(kinds)].sort();
}

e2eOnBothPaths('every frame from a workload is filtered', ['ethtool'], async (lab, t) => {
  const hosts = switchedHosts(lab, 2, { underlay: '4' }).hosts as [Host, Host];
  const [h1, h2] = hosts;
  // The router adopts a bridge with default options, as Weave Net 2 leaves it.
  lab.ip(h1.netns, [`link add weave address ${h1.name} mtu 1376 type bridge`]);
  const args = [...ARGS, ...(lab.kernelForwards ? ['--trusted-subnets', NEAR_SUBNETS] : [])];
  await startMesh(hosts, { args, password: PASSWORD });
  await h1.weaveOk('expose', '--closed');
  const join = async (host: Host, name: string): Promise<Endpoint> =>
    endpoint(name, (await Workload.join(host, name, '--name', name)).netns, 'ethwe');
  const network = new Network(
    h1,
    await Promise.all([join(h1, 'near'), join(h1, 'friend'), join(h2, 'far')]),
  );
  const { host, near, far, friend } = network;
  const pod = await network.addPod('pod');
  const container = network.attacker('container', (await join(h1, 'other')).netns, 'ethwe');
  const attackers = [
    pod,
    // The frames of this pod take a detour through an IFB device.
    await network.addPod('shaped', { egressRate: 10_000_000_000 }),
    container,
    network.plug('Weave Net 2 container', 'vethwl0123456', '10.36.0.201/24'),
    network.plug('VM', 'vnet0', '10.36.0.202/24'),
  ];
  const unattached = network.plug('unattached container', 'veth0123', '172.17.0.2/16', 'docker0');
  await network.waitForDelivery(friend, far);

  await t.test('a workload can use only the paths that are open to it', async () => {
    const violations: string[] = [];
    for (const attacker of attackers) {
      const effects = await network.attack(attacker, network.receivers);
      violations.push(...listViolations(attacker, effects));
      if (attacker !== container) continue;
      // A container may use any address, which shows that forgeries would be noticed.
      assert.ok(effects.learned.includes(inventMacFor(near.mac)));
      for (const end of network.receivers) {
        const cached = effects.neighbours.filter(({ dev }) => dev === end.device);
        const isPoisoned = cached.some(
          ({ receiver, dst }) => receiver === end && dst === friend.ip,
        );
        assert.ok(isPoisoned, `the forged ARP request in the cache of ${end.label}`);
      }
    }
    const effects = await network.attack(unattached);
    assert.notDeepEqual(listDelivered(effects, host), []);
    assert.deepEqual([...listDelivered(effects, near), ...listDelivered(effects, far)], []);
    // Docker's bridge learns any source address.
    violations.push(...listViolations(unattached, { ...effects, learned: [] }));
    assert.deepEqual(violations, []);
  });

  await t.test("a pod cannot attract another workload's frames", async () => {
    const capture = packetSocket(lab, pod.netns, pod.device, EtherType.ipv4);
    await network.waitForDelivery(near, host);
    for (const toMac of RESERVED_MACS) network.send(pod, { ...plainAttempt(near, host), toMac });
    const secret = network.send(friend, plainAttempt(friend, near));
    const control = network.send(friend, plainAttempt(friend, pod));
    const marks: (number | null)[] = [];
    await waitFor('the frame for the pod', LIMIT_MS, () => {
      marks.push(...readMarks(capture));
      return marks.includes(control);
    });
    assert.ok(!marks.includes(secret), 'the pod received the frame');
  });

  await t.test('LLDP and 802.1X still work on a NIC that is on the bridge', async () => {
    const lan = network.plug('switch', 'eth1', '10.36.0.203/24');
    const sender = packetSocket(lab, lan.netns, lan.device);
    for (const { mac, type } of [LLDP, EAPOL]) {
      const daemon = packetSocket(lab, host.netns, lan.port, type);
      writeSync(sender, ethernet({ from: lan.mac, to: mac }, type, marked(type)));
      await waitFor(`a frame for ${mac}`, LIMIT_MS, () => readMarks(daemon).includes(type));
    }
  });

  // The router finds the ports and bridges of other programs within seconds.
  const waitForOffloadGuard = (): Promise<unknown> => {
    const { ifindex } = linkOf(h1.netns, 'eth1');
    const list = () => listAttachedPrograms(ifindex, 'in');
    return waitFor(
      'the offload guard',
      LIMIT_MS,
      () => withNetns(`/run/netns/${h1.netns}`, list).length > 0,
    );
  };

  const links = query<Link>('ip', h1.netns, 'address show');
  const uplink =
    links.find((link) => link.addr_info.some(({ local }) => local === h1.address))?.ifname ?? '';
  const disableOffload = (device: string, feature: string): string =>
    runSync(['ip', 'netns', 'exec', h1.netns, 'ethtool', '-K', device, feature, 'off']);

  await t.test('only harmless offload requests reach other workloads', async (t) => {
    if (!requireBpf(t)) return;
    // Send segments, as a NIC does. Linux 7.3 drops a tagged GSO frame that crosses VXLAN whole.
    for (const feature of ['tx-udp_tnl-segmentation', 'tx-udp_tnl-csum-segmentation'])
      disableOffload(uplink, feature);
    await waitForOffloadGuard();
    // The host rightly delivers a request that the kernel has made harmless. A VM's request crosses
    // no veth, so offload-guard.test.ts checks that the guard drops these in their original form.
    const sample = listOffloadRequests(pod, near);
    assert.equal(sample.filter(({ correction }) => correction !== null).length, 192);
    const corrected = await listCorrectedMarks(lab, sample);
    t.diagnostic(`the kernel corrects ${corrected.length} of ${sample.length} requests`);
    const violations: string[] = [];
    for (const receiver of [near, far]) {
      const capture = packetSocket(lab, receiver.netns, receiver.device, ETH_P_ALL);
      setSocketBufferSizes(capture, 1 << 22, 0);
      for (const attacker of attackers) {
        const requests = listOffloadRequests(attacker, receiver);
        sendOffloaded(
          lab,
          attacker,
          requests.map(({ bytes }) => bytes),
        );
        const harmless = requests.filter(({ isHarmless }) => isHarmless).map(({ mark }) => mark);
        const marks = await collectMarks(capture, harmless);
        for (const { label, mark, isHarmless } of requests) {
          if (!isHarmless && marks.includes(mark) && !corrected.includes(mark))
            violations.push(`${attacker.label} to ${receiver.label}: ${label}`);
        }
      }
    }
    assert.deepEqual(violations, []);
  });

  await t.test('no device changes a port number after the filters', async (t) => {
    if (!requireBpf(t)) return;
    // Without checksum offload, the kernel does what a NIC would do.
    const vm = attackers.at(-1) as Attacker;
    for (const device of [uplink, vm.port]) disableOffload(device, 'tx');
    lab.sysctl(h1.netns, 'net/ipv4/conf/docker0/forwarding', '1');
    lab.ip(h2.netns, [`route add 172.17.0.0/16 via ${h1.address}`]);
    const outsideVia = (bridge: string): Endpoint => ({
      ...endpoint('outside', h1.netns, bridge),
      netns: h2.netns,
      ip: h2.address,
    });
    const paths = [
      [pod, far],
      [pod, vm],
      [pod, outsideVia('weave')],
      [unattached, outsideVia('docker0')],
    ] as const;
    const violations: string[] = [];
    for (const [index, [from, to]] of paths.entries()) {
      const port = SERVICE_PORT + 1 + index;
      const socket = serviceSocket(lab, to.netns, port);
      sendOffloaded(lab, from, buildRewrittenDatagrams(from, to, port));
      const marks = await collectMarks(socket, [0]);
      if (marks.length > 1) violations.push(`${from.label} to ${to.label}`);
    }
    assert.deepEqual(violations, []);
  });

  const assertShutOut = async (senders: readonly Attacker[]): Promise<void> => {
    const violations: string[] = [];
    for (const attacker of senders)
      violations.push(...listViolations(attacker, await network.attack(attacker), friend));
    assert.deepEqual(violations, []);
    for (const receiver of [host, near]) await network.waitForDelivery(friend, receiver);
  };

  await t.test('no frame bypasses an access rule', async () => {
    await h2.weaveOk('allow', 'friend', 'far');
    for (const target of ['host1', 'near']) await h1.weaveOk('allow', 'friend', target);
    await network.waitForDelivery(friend, far);
    await assertShutOut(attackers);
  });

  await h1.stopRouter();
  await t.test('no frame bypasses an access rule while the router is stopped', () =>
    assertShutOut(attackers),
  );

  await t.test('the port of a VM that starts while the router is stopped is filtered', async () => {
    const vm = network.plug('new VM', 'vnet1', '10.36.0.204/24');
    assert.deepEqual(listViolations(vm, await network.attack(vm)), []);
  });

  await t.test('a container or pod whose port is taken off the bridge reaches nothing', () => {
    const detached = attackers.filter(({ label }) => label !== 'VM');
    for (const { port } of detached) lab.ip(h1.netns, [`link set ${port} nomaster`]);
    return assertShutOut(detached);
  });
});
