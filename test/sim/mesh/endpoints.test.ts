/** Tests which of each other's endpoints the hosts in two homes and a cloud dial. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ip } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { DialAction } from '../../../mesh/dial/dial-types.ts';
import { selectEndpoints } from '../../../mesh/pair/host-endpoints.ts';
import { encodeNatCandidates } from '../../../mesh/pair/nat-candidates.ts';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { type Route, SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';
import type { SimHost } from '../world/sim-world.ts';

/** Each host's site, interface address and public address. Only the cloud has 1:1 NAT. */
const HOSTS = [
  ['cloud', '10.128.0.1', '198.51.100.1'],
  ['cloud', '10.128.9.2', '198.51.100.2'],
  ['home', '192.168.1.10', '198.51.100.20'],
  ['home', '192.168.1.11', '198.51.100.20'],
  ['other home', '192.168.1.10', '198.51.100.40'],
  ['other home', '192.168.1.12', '198.51.100.40'],
] as const;
const hostOf = (name: number) => HOSTS[name - 1] ?? assert.fail();

class Sites extends SimNetwork {
  readonly dials: { readonly from: SimHost; readonly address: string }[] = [];
  /** Replacements for the addresses in HOSTS, as other hosts see them. */
  readonly seenAs = new Map<string, string>();

  constructor() {
    super(new SeededRandom(1), { password: new Uint8Array(32).fill(97) });
  }

  join(name: number, at = '198.51.100.1', before?: SimNode): SimNode {
    before?.kill();
    const node = this.addNode({
      name: name as PeerName,
      listLocalIps: () => [hostOf(name)[1] as Ip],
      ...(before && { members: before.members }),
    });
    node.mesh.rememberNeighbours(before?.savedNeighbours ?? []);
    const targets = name === 1 ? [] : [{ text: at, ips: [at as Ip], port: null }];
    node.input((nowMs) => node.mesh.connect(targets, false, nowMs));
    this.run(5_000);
    return node;
  }

  override dial(from: SimHost, action: DialAction): void {
    for (const address of action.addresses) this.dials.push({ from, address });
    super.dial(from, action);
  }

  override route(from: SimHost, ip: string): Route | null {
    const [ownSite, ownLocal, ownPublic] = hostOf(from.mesh.topology.self.name);
    const seen = (address: string): string => this.seenAs.get(address) ?? address;
    for (const { name, ip: nodeIp } of this.closed.has(ip) ? [] : this.nodes) {
      const [site, local, publicIp] = hostOf(name);
      if (site === ownSite && ip === local) return { nodeIp, sourceIp: ownLocal };
      if (site === 'cloud' && ip === seen(publicIp)) return { nodeIp, sourceIp: seen(ownPublic) };
    }
    return null;
  }

  /** Delivers a heartbeat to whichever host has its connection. */
  override sendDatagram(from: string, _to: string, overlay: string, uid: bigint): void {
    for (const { ip } of this.nodes) if (ip !== from) super.sendDatagram(from, ip, overlay, uid);
  }
}

const isConnected = (a: SimNode, b: SimNode): boolean =>
  a.mesh.topology.self.connections.get(b.name)?.established === true;

test('hosts on one LAN connect, and find each other after restarts without the Internet', () => {
  const sites = new Sites();
  const [cloud, a, b] = [sites.join(1), sites.join(3), sites.join(4)];
  assert.ok(isConnected(a, b));
  sites.partition([cloud], [a, b]);
  b.kill();
  assert.ok(isConnected(sites.join(3, undefined, a), sites.join(4, undefined, b)));
});

test('a home reaches a cloud host that joined privately, and survives the first one', () => {
  const sites = new Sites();
  const [first, second, home] = [sites.join(1), sites.join(2, '10.128.0.1'), sites.join(3)];
  assert.ok(isConnected(home, second));
  assert.equal(first.status().terminationCount, 0, 'the probe replaced no session');
  first.kill();
  assert.ok(isConnected(sites.join(3, undefined, home), second));
});

test('a cloud host that joined privately learns its new public address when it loses the homes', () => {
  const sites = new Sites();
  const [, second, home] = [sites.join(1), sites.join(2, '10.128.0.1'), sites.join(3)];
  sites.seenAs.set('198.51.100.2', '198.51.100.99');
  assert.ok(isConnected(sites.join(3, undefined, home), second));
});

test('a member cannot make a server try private addresses by forging a link or a common NAT', () => {
  const sites = new Sites();
  const [server] = [sites.join(1), sites.join(3)];
  // The member reports that it has reached the server at a private address.
  sites.seenAs.set('198.51.100.1', '172.16.0.1');
  const hostile = sites.join(5, '172.16.0.1');
  assert.ok(isConnected(server, hostile));
  const claimed = ['198.51.100.1', '172.16.0.2'].map((ip) => ({
    ip: ip as Ip,
    port: 22,
    isObserved: true,
  }));
  const { endpoints } = server.mesh;
  assert.doesNotMatch(
    JSON.stringify([endpoints.usable(hostile.name, claimed), endpoints.own]),
    /172\.16\./,
  );
});

test('a restarted host dials the saved endpoints of a neighbour whose last address fails', () => {
  const sites = new Sites();
  const [first, second, home] = [sites.join(1), sites.join(2, '10.128.0.1'), sites.join(3)];
  home.kill();
  for (const ip of ['10.128.0.1', '10.128.9.2', '198.51.100.2']) sites.closed.add(ip);
  assert.ok(isConnected(sites.join(2, '10.128.0.1', second), first));
});

test('identical LANs cause no reports or reconnections, and the cloud never probes them', () => {
  const sites = new Sites();
  const cloud = [sites.join(1), sites.join(2, '10.128.0.1')];
  const homes = [3, 4, 5, 6].map((name) => sites.join(name));
  const countHandshakes = () => homes.map((node) => node.status().counters['connections-accepted']);
  const before = countHandshakes();
  sites.run(300_000);
  assert.deepEqual(countHandshakes(), before);
  for (const node of homes) {
    const onLan = node.status().connections.filter(({ address }) => address.startsWith('192.168.'));
    assert.deepEqual(
      onLan.map(({ state }) => state),
      ['established'],
    );
  }
  cloud.push(sites.join(1, undefined, cloud[0]));
  sites.partition(cloud, homes);
  sites.run(120_000);
  const dialled = sites.dials.filter(({ from }) => cloud.includes(from as SimNode));
  assert.doesNotMatch(dialled.map(({ address }) => address).join(), /192\.168\./);
});

test('a member that keeps changing its endpoints makes others dial only a few of them', () => {
  const sites = new Sites();
  const [, , hostile] = [sites.join(1), sites.join(3), sites.join(5)];
  for (let index = 1; index <= 100; index++) {
    const list = encodeNatCandidates([
      { ip: `203.0.113.${index}` as Ip, port: 22, isObserved: true },
    ]);
    hostile.input(() => hostile.mesh.records.publish(HOST_RECORD_TYPE.endpoints, 0, list));
    sites.run(500);
  }
  const { size } = new Set(
    sites.dials.map(({ address }) => address).filter((to) => /:22$/.test(to)),
  );
  assert.ok(size > 0 && size <= 12, `${size} addresses`);
});

test('a private address is selected only if it is nearby', () => {
  /** Parses addresses, of which the observed ones start with `@`. */
  const parse = (text: string) =>
    text
      .split(' ')
      .map((word) => ({ ip: word.replace('@', '') as Ip, port: 1, isObserved: word[0] === '@' }));
  const select = (theirs: string, ours: string, isLinked = false) =>
    selectEndpoints(parse(theirs), parse(ours), isLinked, (ip) => ip === '10.32.0.1')
      .map(({ ip }) => ip)
      .join(' ');
  assert.equal(select('@192.0.2.1 10.2.0.1', '@192.0.2.1 10.1.0.1'), '10.2.0.1 192.0.2.1');
  assert.equal(select('@192.0.2.1 10.2.0.1', '@192.0.2.1 192.0.2.1'), '', 'a forged common NAT');
  assert.equal(select('@10.2.0.1 10.3.0.1', '10.1.0.1'), '');
  assert.equal(select('@10.2.0.1 10.3.0.1', '10.1.0.1', true), '10.2.0.1');
  assert.equal(select('@10.32.0.1 127.0.0.1 169.254.169.254 10.1.0.1', '10.1.0.1', true), '');
  assert.equal(select('192.0.2.1 2001:db8::1', '10.1.0.1'), '2001:db8::1 192.0.2.1');
});
