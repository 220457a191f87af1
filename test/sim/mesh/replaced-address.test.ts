/** Checks that hosts forget the configured address of a replaced member, and no other address. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { formatNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { hostKeyOf } from '../../support/members.ts';
import { converge } from '../world/expect.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const NEW_IP = '10.0.0.9';
const password = encodeUtf8(
  formatNetworkPassword(new Uint8Array(16).fill(1), new Uint8Array(32).fill(2)),
);

/** Starts an admin and a laptop, which know only the address of a server, and kills the server. */
function loseServer(dnsName?: string) {
  const network = new SimNetwork(new SeededRandom(1), { password });
  const [admin, laptop, server] = network.addNodes(3) as [SimNode, SimNode, SimNode];
  const target = { text: dnsName ?? server.ip, ips: [server.ip], port: null };
  for (const node of [admin, laptop])
    node.input((nowMs) => node.mesh.connect([target], false, nowMs));
  network.run(MINUTE);
  server.kill();
  network.run(MINUTE);
  /** Certifies another key for the server's name, and starts its host. */
  const replace = (ip: string): SimNode => {
    const { name } = server;
    const hostKey = hostKeyOf(9 as PeerName);
    const host = { name, publicKey: hostKey.publicKey };
    const grant = admin.members?.admit(host, { isAdmin: false, tokenId: null }) ?? assert.fail();
    const deps = { random: new SeededRandom(9), wallMs: () => 0 };
    const members = new NetworkMembership({ name, hostKey, password: null, grant }, deps);
    return network.addNode({ name, members }, ip);
  };
  return { network, admin, laptop, server, replace };
}

const listTargets = (...nodes: SimNode[]): string[] =>
  nodes.flatMap((node) => node.status().targets);

test('hosts stop dialling a dead address once its replacement has connected', () => {
  const { network, admin, laptop, server, replace } = loseServer();
  admin.connect([server]);
  const heir = replace(NEW_IP);
  network.run(MINUTE);
  assert.deepEqual(listTargets(admin, laptop), [server.ip, server.ip], 'it may return there');
  heir.connect([admin]);
  network.run(MINUTE);
  assert.deepEqual([admin.targets, laptop.targets], [[], []]);
  heir.kill();
  network.journal = [];
  network.run(10 * MINUTE);
  const dials = network.journal.filter((line) => line.includes(' dial ')).join('\n');
  assert.ok(dials.includes(NEW_IP) && !dials.includes(server.ip), dials);
});

test('a host that reaches the replacement only through others forgets the address too', () => {
  const { network, admin, laptop, replace } = loseServer();
  const heir = replace(NEW_IP);
  network.cut(laptop, heir);
  heir.connect([admin]);
  network.run(2 * MINUTE);
  assert.deepEqual(listTargets(laptop), []);
});

test('a host that was stopped during the replacement forgets the address when it returns', () => {
  const { network, admin, laptop, server, replace } = loseServer();
  laptop.kill();
  const heir = replace(NEW_IP);
  heir.connect([admin]);
  network.run(MINUTE);
  const restarted = network.restart(laptop, { members: laptop.members });
  restarted.mesh.rememberNeighbours(laptop.savedNeighbours);
  restarted.connect([server]);
  converge(network, [admin, restarted, heir], MINUTE);
  network.run(MINUTE);
  assert.deepEqual(listTargets(restarted), []);
});

test('hosts keep the address if the replacement has it too', () => {
  const { network, admin, laptop, server, replace } = loseServer();
  const heir = replace(server.ip);
  heir.connect([admin]);
  converge(network, [admin, laptop, heir], MINUTE);
  network.run(MINUTE);
  assert.deepEqual(listTargets(admin, laptop), [server.ip, server.ip]);
});

test('hosts keep the address of a member that has only moved', () => {
  const { network, admin, laptop, server } = loseServer();
  const moved = network.addNode({ name: server.name, members: server.members }, NEW_IP);
  moved.connect([admin]);
  converge(network, [admin, laptop, moved], MINUTE);
  network.run(MINUTE);
  assert.deepEqual(listTargets(admin, laptop), [server.ip, server.ip]);
});

test('a host keeps a DNS name, which the user can point to the replacement', () => {
  const { network, admin, replace } = loseServer('server.example');
  replace(NEW_IP).connect([admin]);
  network.run(MINUTE);
  assert.deepEqual(listTargets(admin), ['server.example']);
});
