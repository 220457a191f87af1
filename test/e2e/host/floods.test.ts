/**
 * Floods every listener that a workload or an outsider can reach with the most expensive input that
 * is known for it. Meanwhile, `weave status`, another workload's DNS queries and another client of
 * the flooded listener must succeed. `--verbose` prints the cost of each flood.
 *
 * Add a flood for every new listener. The DNS listener inside containers is flooded in
 * docker/resolver.test.ts.
 *
 *   attacker, bystander, VMs ── [h1] ── switch ── [h2] ── remote attacker
 *                                                 also the outsider, and h1's upstream resolver
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { Socket } from 'node:net';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { decode, encode, RECURSION_DESIRED } from 'dns-packet';
import { type DnsTransport, queryUpstream } from '../../../dns/io/query-upstream.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { DhcpSocket } from '../../../lib/sys/ethernet/dhcp-socket.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { openInetSocket } from '../../../lib/sys/inet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { DhcpMessageType, parseDhcp } from '../../../workloads/vms/dhcp-message.ts';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { runSync } from '../../support/shell.ts';
import { dhcpRequest } from '../../support/traffic/dhcp.ts';
import {
  assertWithstandsFlood,
  buildPointerQuery,
  type Flood,
  pipelineDnsQuery,
} from '../../support/traffic/floods.ts';
import {
  arp,
  BROADCAST,
  checksum,
  EtherType,
  ethernet,
  ipBytes,
  ipv4,
  macBytes,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { FINE_INTERVAL_MS, holdFor, underLoad, waitFor } from '../../support/wait.ts';

const GATEWAY = '10.36.0.1';
/** The underlay addresses of h1, of h2, and of an outsider that shares h2's interface. */
const [H1, H2, OUTSIDER] = ['198.51.100.1', '198.51.100.2', '198.51.100.66'];
const [METRICS_PORT, STATUS_PORT, MESH_PORT] = [6790, 6782, 6783];
/** The further addresses that the attacker gives itself, as it can with `NET_ADMIN`. */
const ALIASES = Array.from({ length: 16 }, (_, index) => `10.36.9.${index + 1}`);
/** Some costs grow with the number of replicas of a name, and with the host's interfaces. */
const [REPLICAS, INTERFACES] = [500, 100];

interface Stage {
  readonly h1: Host;
  readonly h2: Host;
  readonly attacker: Workload;
  readonly remoteAttacker: Workload;
  readonly bystander: Workload;
  readonly vm: VirtualMachine;
  /** A VM that has a lease and is switched off. */
  readonly stoppedVm: VirtualMachine;
  readonly otherVm: VirtualMachine;
}

const count = (length: number): number[] => Array.from({ length }, (_, index) => index);
const pathOf = ({ netns }: { netns: string }): string => `/run/netns/${netns}`;
const macOf = ({ netns }: { netns: string }, device: string): string =>
  runSync(['ip', 'netns', 'exec', netns, 'cat', `/sys/class/net/${device}/address`]).trim();
const query = (name: string): Buffer =>
  encode({ id: 7, flags: RECURSION_DESIRED, questions: [{ type: 'A', name }] });

/** Starts a resolver that answers for `www.example`, and ignores all other queries. */
function startUpstreamResolver(lab: Lab, h2: Host): void {
  const fd = withNetns(pathOf(h2), () => openInetSocket('udp', { ip: parseIp(H2), port: 53 }));
  const socket = createSocket('udp4').bind({ fd });
  lab.onClose(() => socket.close());
  socket.on('message', (message, { port, address }) => {
    if (!message.includes('www')) return;
    const answers = [{ type: 'A', name: 'www.example', data: '192.0.2.80' } as const];
    socket.send(encode({ ...decode(message), type: 'response', answers }), port, address);
  });
}

/** Sends a DHCPDISCOVER once a second, until the VM receives an offer. */
async function waitForDhcpOffer(vm: VirtualMachine): Promise<void> {
  const socket = withNetns(pathOf(vm), () => new DhcpSocket('eth0'));
  const discover = dhcpRequest({ type: DhcpMessageType.discover, mac: vm.mac });
  let sendAtMs = 0;
  const hasOffer = (): boolean => {
    if (performance.now() >= sendAtMs) {
      sendAtMs = performance.now() + 1000;
      withNetns(pathOf(vm), () => sendFrame('eth0', discover));
    }
    const messages = socket.receive().map(parseDhcp);
    return messages.some(({ isReply, clientMac }) => isReply && clientMac === parseMac(vm.mac));
  };
  await waitFor('a DHCP offer', 5000, hasOffer, FINE_INTERVAL_MS).finally(() => socket.close());
}

async function prepare(lab: Lab): Promise<Stage> {
  const [h1, h2] = switchedHosts(lab, 2, { underlay: '4' }).hosts as [Host, Host];
  lab.ip(h2.netns, [`address add ${OUTSIDER}/24 dev eth0`, 'route add 224.0.0.0/4 dev eth0']);
  lab.ip(
    h1.netns,
    count(INTERFACES / 2).map((index) => `link add a${index} type veth peer name b${index}`),
  );
  startUpstreamResolver(lab, h2);
  const resolvConf = join(h1.folder, 'resolv.conf');
  writeFileSync(resolvConf, `nameserver ${H2}\n`);
  const range = ['--ipalloc-range', '10.36.0.0/16'];
  const listeners = [
    ...[`--metrics-addr=:${METRICS_PORT}`, `--status-addr=:${STATUS_PORT}`],
    ...['--discovery=multicast', `--resolv-conf=${resolvConf}`, '--no-expose=false'],
  ];
  await h1.startRouter({ password: PASSWORD, args: [...range, ...listeners] });
  await waitFor('the overlay address', 20_000, async () =>
    (await h1.weaveOk('ps', '--legacy')).includes(`${GATEWAY}/16`),
  );
  await h2.startRouter({ password: PASSWORD, args: range, peers: [H1] });
  const attacker = await Workload.join(h1, 'attacker');
  const bystander = await Workload.join(h1, 'bystander');
  const remoteAttacker = await Workload.join(h2, 'remote');
  lab.ip(
    attacker.netns,
    ALIASES.map((address) => `address add ${address}/16 dev ethwe`),
  );
  await h1.weaveOk('dns-add', '10.36.8.1', '-h', 'db.weave.local');
  const form = { 'Content-Type': 'application/x-www-form-urlencoded' };
  for (const index of count(REPLICAS)) {
    const path = `/name/weave:extern/10.37.${index >> 8}.${index & 255}`;
    assert.equal((await h1.api('PUT', path, 'fqdn=many.weave.local', form)).status, 204);
  }
  const vm = new VirtualMachine(h1, 'vm', 1);
  const stoppedVm = new VirtualMachine(h1, 'stopped', 2);
  const otherVm = new VirtualMachine(h1, 'other', 3);
  await Promise.all([vm, stoppedVm, otherVm].map(waitForDhcpOffer));
  stoppedVm.switchOff();
  lab.ip(h1.netns, ['link set tap1 mtu 1500']);
  lab.ip(vm.netns, ['link set eth0 mtu 1500']);
  await waitFor('a reply from h1', 20_000, () => remoteAttacker.reaches(GATEWAY));
  return { h1, h2, attacker, remoteAttacker, bystander, vm, stoppedVm, otherVm };
}

/** Sends one query, without retrying, and asserts that it is answered with an address. */
async function assertResolves(
  client: Pick<Workload, 'netns' | 'address'>,
  name: string,
  transport: DnsTransport,
) {
  const server = { ip: parseIp(GATEWAY), port: 53 };
  const local = { ip: parseIp(client.address), port: 0 };
  const socketFd = withNetns(pathOf(client), () =>
    openInetSocket(transport, local, transport === 'tcp' ? server : undefined),
  );
  const { signal } = new AbortController();
  const timeoutMs = underLoad(5000);
  const options = { address: GATEWAY, port: 53, transport, timeoutMs, signal, socketFd };
  const response = await queryUpstream(query(name), options).catch((error: Error) =>
    assert.fail(`${name} over ${transport}: ${error.message}`),
  );
  assert.equal(decode(response).answers?.length, 1, `${name} over ${transport}`);
}

/** Connects to h1 from h2's own address, and asserts that the router replies. */
async function assertReplies(h2: Host, port: number, request: string, reply: RegExp) {
  const fd = withNetns(pathOf(h2), () =>
    openInetSocket('tcp', { ip: parseIp(H2), port: 0 }, { ip: parseIp(H1), port }),
  );
  const socket = new Socket({ fd });
  try {
    socket.write(request, 'latin1');
    const signal = AbortSignal.timeout(underLoad(10_000));
    const [data] = await Promise.race([once(socket, 'data', { signal }), once(socket, 'end')]);
    assert.match(`${data}`, reply, `the reply on port ${port}`);
  } finally {
    socket.destroy();
  }
}

interface Attack {
  readonly from: { readonly netns: string };
  readonly flood: Flood;
  /** Checks that the flooded listener serves another client. DNS is always checked. */
  readonly check?: () => Promise<void>;
}

/** Sends UDP queries in raw frames, which is several times as fast as a socket. */
function dnsFrames(
  { h1 }: Stage,
  from: Workload,
  name: string,
  sources = [from.address],
  sourceMacs: readonly string[] = [],
): Attack {
  const own = { from: macOf(from, 'ethwe'), to: macOf(h1, 'weave') };
  const frames = sources.map((source, index) => {
    const macs = { ...own, from: sourceMacs[index] ?? own.from };
    const ips = { from: source, to: GATEWAY };
    return ethernet(
      macs,
      EtherType.ipv4,
      ipv4(ips, Protocol.udp, udp(ips, [999, 53], query(name))),
    );
  });
  return { from, flood: { kind: 'frames', device: 'ethwe', frames } };
}

const dnsDatagrams = (from: Workload, payload: Buffer): Attack => ({
  from,
  flood: { kind: 'datagrams', address: GATEWAY, port: 53, payload },
});

type StreamFlood = Flood & { kind: 'streams' };

const dnsStreams = (
  from: Workload,
  payload: StreamFlood['payload'],
  more: Partial<StreamFlood> = {},
): Attack => ({
  from,
  flood: { kind: 'streams', address: GATEWAY, port: 53, connections: 64, payload, ...more },
});

const outsiderStreams = (port: number, payload: StreamFlood['payload']): StreamFlood => ({
  kind: 'streams',
  address: H1,
  port,
  sources: [OUTSIDER],
  connections: 64,
  payload,
});

const httpRequest = (line: string, headers = ''): string =>
  `${line} HTTP/1.1\r\nHost: h1\r\n${headers}\r\n`;
const repeatTo64Kb = (text: string): Buffer =>
  Buffer.from(text.repeat(Math.floor(65_536 / text.length)));

const httpStreams = ({ h2 }: Stage, port: number, repeated: string, opening = ''): Attack => ({
  from: h2,
  flood: { ...outsiderStreams(port, repeatTo64Kb(repeated)), opening: Buffer.from(opening) },
  check: () => assertReplies(h2, port, httpRequest('GET /metrics'), /^HTTP\/1.1 200/),
});

const MESH_HEADER = 'weave\x03\x03';

const meshStreams = ({ h2 }: Stage, more: Partial<StreamFlood>): Attack => ({
  from: h2,
  flood: { ...outsiderStreams(MESH_PORT, 'reset'), ...more },
  check: () => assertReplies(h2, MESH_PORT, MESH_HEADER, /^weave/),
});

/** Sends IGMPv3 reports that are full of records, and alternately join and leave the groups. */
function igmpReports({ attacker }: Stage): Attack {
  const records = 160;
  const macs = { from: macOf(attacker, 'ethwe'), to: '01:00:5e:00:00:16' };
  const ips = { from: attacker.address, to: '224.0.0.22' };
  const frames = [4, 3].flatMap((type) =>
    count(6).map((block) => {
      const groups = count(records).flatMap((group) => [type, 0, 0, 0, 239, 1, block, group]);
      const report = Buffer.from([0x22, 0, 0, 0, 0, 0, 0, records, ...groups]);
      report.writeUInt16BE(checksum(report), 2);
      return ethernet(macs, EtherType.ipv4, ipv4(ips, Protocol.igmp, report, { ttl: 1 }));
    }),
  );
  return { from: attacker, flood: { kind: 'frames', device: 'ethwe', frames } };
}

function udpFrames(from: { netns: string }, device: string, to: string, bytes: number): Attack {
  const macs = { from: macOf(from, device), to: '02:00:00:00:00:99' };
  const ips = { from: '10.36.6.6', to };
  const packet = ipv4(ips, Protocol.udp, udp(ips, [999, 999], Buffer.alloc(bytes)));
  return {
    from,
    flood: { kind: 'frames', device, frames: [ethernet(macs, EtherType.ipv4, packet)] },
  };
}

/** Sends requests to the bridge's MAC address, which avoids the limit on broadcasts. */
function dhcpFrames(stage: Stage, from: { netns: string }, device: string, mac: string): Attack {
  const frame = dhcpRequest({ type: DhcpMessageType.discover, mac });
  frame.set(macBytes(macOf(stage.h1, 'weave')));
  const check = () => waitForDhcpOffer(stage.otherVm);
  return { from, flood: { kind: 'frames', device, frames: [frame] }, check };
}

const UNUSED = count(20_000).map((index) => `10.36.${100 + (index >> 8)}.${index & 255}`);
/**
 * The router replies to these addresses, so each takes an entry in the kernel's neighbour table. All
 * namespaces share that table, and a router in a namespace cannot raise its limit of 1,024.
 */
const SPOOFED = UNUSED.slice(0, 150);

function arpFrames(from: { netns: string }, device: string): Attack {
  const frames = UNUSED.map((address) => {
    const macs = { from: `02:00:${ipBytes(address).toString('hex')}`, to: BROADCAST };
    const fields = { operation: 1, macs, ips: { from: address, to: '10.36.6.7' } };
    return ethernet(macs, EtherType.arp, arp(fields, Buffer.alloc(0)));
  });
  return { from, flood: { kind: 'frames', device, frames } };
}

/** Gives each alias its own MAC address, so that the limits see sixteen workloads. */
function dnsFramesOfManyWorkloads(stage: Stage): Attack {
  const macs = ALIASES.map((_, index) => `02:00:00:00:09:${10 + index}`);
  const check = async (): Promise<void> => {
    await waitFor('the warning', 5000, async () =>
      /drops some of those from .*10\.36\.9\./.test((await stage.h1.weave('status')).stdout),
    );
  };
  return { ...dnsFrames(stage, stage.attacker, 'db.weave.local', ALIASES, macs), check };
}

const MANY = 'many.weave.local';
const TEMPLATE = encodeURIComponent('{{json .}}'.repeat(400));

const ATTACKS: Readonly<Record<string, (stage: Stage) => Attack>> = {
  'DNS over UDP, from many workloads': dnsFramesOfManyWorkloads,
  'DNS over UDP, with compression pointers': ({ attacker }) =>
    dnsDatagrams(attacker, buildPointerQuery()),
  'DNS over UDP, with the largest datagrams': ({ attacker }) =>
    dnsDatagrams(attacker, Buffer.alloc(60_000)),
  'DNS over UDP, for a name with many replicas': (stage) => dnsFrames(stage, stage.attacker, MANY),
  'DNS over UDP, from another host': (stage) => dnsFrames(stage, stage.remoteAttacker, MANY),
  'DNS over UDP, from spoofed addresses': (stage) =>
    dnsFrames(stage, stage.attacker, MANY, SPOOFED),
  'DNS over UDP, for a name that the upstream resolver ignores': (stage) =>
    dnsFrames(stage, stage.attacker, 'slow.example', SPOOFED),
  'DNS over TCP, with compression pointers': ({ attacker }) =>
    dnsStreams(attacker, pipelineDnsQuery(buildPointerQuery())),
  'DNS over TCP, for a name with many replicas': ({ attacker }) =>
    dnsStreams(attacker, pipelineDnsQuery(query(MANY))),
  'DNS over TCP, with idle connections': ({ attacker }) =>
    dnsStreams(attacker, Buffer.alloc(0), { connections: 400, sources: ALIASES }),
  'DNS over TCP, with aborted connections': ({ attacker }) => dnsStreams(attacker, 'reset'),
  'DHCP, from a VM': (stage) => dhcpFrames(stage, stage.vm, 'eth0', stage.vm.mac),
  'DHCP, in the name of a stopped VM': (stage) =>
    dhcpFrames(stage, stage.attacker, 'ethwe', stage.stoppedVm.mac),
  'oversized packets from a VM': ({ vm }) => udpFrames(vm, 'eth0', '10.36.6.7', 1450),
  'IGMP reports': igmpReports,
  'ARP requests from new addresses, from a VM': ({ vm }) => arpFrames(vm, 'eth0'),
  'ARP requests from new addresses, from a container': ({ attacker }) =>
    arpFrames(attacker, 'ethwe'),
  'link changes': ({ attacker }) => ({
    from: attacker,
    flood: { kind: 'link-changes', device: 'ethwe' },
  }),
  'the metrics port, with pipelined requests': (stage) =>
    httpStreams(stage, METRICS_PORT, httpRequest('GET /metrics')),
  'the metrics port, with a body in one-byte chunks': (stage) =>
    httpStreams(
      stage,
      METRICS_PORT,
      '1\r\na\r\n',
      httpRequest('GET /metrics', 'Transfer-Encoding: chunked\r\n'),
    ),
  'the status port, with report templates': (stage) =>
    httpStreams(stage, STATUS_PORT, httpRequest(`GET /report?format=${TEMPLATE}`)),
  'the mesh port, with aborted connections': (stage) => meshStreams(stage, {}),
  'the mesh port, with handshakes': (stage) =>
    meshStreams(stage, {
      connections: 600,
      opening: Buffer.concat([Buffer.from(MESH_HEADER), Buffer.alloc(1500, 1)]),
      payload: Buffer.alloc(0),
    }),
  'the mesh port, with datagrams': ({ h2 }) => ({
    from: h2,
    flood: { kind: 'datagrams', address: H1, port: MESH_PORT, payload: Buffer.alloc(1400, 1) },
  }),
  'LAN discovery': ({ h2 }) => {
    const payload = Buffer.concat([Buffer.from('WvLA\x01'), Buffer.alloc(49)]);
    return {
      from: h2,
      flood: { kind: 'datagrams', address: '239.192.67.83', port: 6785, payload },
    };
  },
};

async function assertServesManyClients({ bystander }: Stage, lab: Lab): Promise<void> {
  const { netns } = bystander;
  const addresses = count(100).map((index) => `10.36.10.${index + 1}`);
  lab.ip(
    netns,
    addresses.map((address) => `address add ${address}/16 dev ethwe`),
  );
  for (let round = 0; round < 3; round++) {
    const ask = (address: string) => assertResolves({ netns, address }, 'db.weave.local', 'udp');
    await Promise.all([...addresses.map(ask), holdFor(1000)]);
  }
}

const withstands =
  (plan: (stage: Stage) => Attack) => async (stage: Stage, _lab: Lab, t: TestContext) => {
    const { h1, bystander } = stage;
    const { from, flood, check } = plan(stage);
    await assertWithstandsFlood(t, h1, { netnsPath: pathOf(from), flood }, () =>
      Promise.all([
        assertResolves(bystander, 'db.weave.local', 'udp'),
        assertResolves(bystander, 'db.weave.local', 'tcp'),
        ...count(10).map(() => assertResolves(bystander, 'www.example', 'udp')),
        h1.weave('status').then(({ stdout }) => assert.match(stdout, /Service: router/)),
        check?.(),
      ]),
    );
  };

e2eWithSharedFixture('no flood starves other clients', prepare, {
  ...Object.fromEntries(Object.entries(ATTACKS).map(([title, plan]) => [title, withstands(plan)])),
  'a hundred clients behind one MAC address are not mistaken for a flood': assertServesManyClients,
});
