/**
 * Compares mesh behaviour with the transcripts in `test/golden/mesh/`. A transcript lists every
 * message with its time, followed by each host's final status.
 */
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { assertGolden, showStatus } from '../../support/golden.ts';
import { formatTopologyView } from '../world/expect.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { WordSetGossip } from '../world/sim-channel.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;

const statusesOf = (nodes: readonly SimNode[]): string[] =>
  nodes.flatMap((node) => showStatus(`host${node.name}`, node.status()));

for (const [name, password, maxVersion] of [
  ['no-password', null, 3],
  ['protocol-2', encodeUtf8('secret'), 2],
  ['protocol-3', encodeUtf8('secret'), 3],
] as const) {
  test(`a simulation of connecting, gossiping and disconnecting matches the golden transcript for ${name}`, () => {
    const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0, cutsWrites: false });
    network.journal = [];
    const nodes = network.addNodes(2, { password, maxVersion });
    const [a, b] = nodes as [SimNode, SimNode];
    b.connect([a]);
    network.run(40 * SECOND);
    a.sender().sendToRandomNeighbours(new WordSetGossip(['alpha']));
    a.sender().broadcast(new WordSetGossip(['beta']));
    b.sender().unicast(a.name, encodeUtf8('gamma'));
    network.run(SECOND);
    const lines = statusesOf(nodes);
    network.breakConnection();
    network.run(10 * SECOND);
    b.kill();
    network.run(20 * SECOND);
    assertGolden(`mesh/${name}`, [...network.journal, ...lines, ...statusesOf([a])]);
  });
}

/**
 * Summarises the shared topology, followed by each host's connections, routes, counters and
 * warnings.
 */
function summarise(nodes: readonly SimNode[]): string[] {
  const [first] = nodes;
  const lines = first === undefined ? [] : formatTopologyView(first).split('\n');
  for (const node of nodes) {
    const { connections, routes, counters, warnings } = node.status();
    const own = connections.map(({ address, outbound, state, overlay, lastError, retryAt }) =>
      [outbound ? '->' : '<-', address, state, overlay, lastError?.code, retryAt].join(' '),
    );
    lines.push(...showStatus(`host${node.name}`, { own, routes, counters, warnings }));
  }
  return lines;
}

test('a seven-router simulation with a partition, a crash and a restart matches the golden transcript', () => {
  const network = new SimNetwork(new SeededRandom(2));
  const nodes = network.addNodes(7, { fullMeshLimit: 4, connLimit: 5 });
  const lines: string[] = [];
  const recordStatus = (what: string): void => void lines.push(`== ${what}`, ...summarise(nodes));
  for (const [i, node] of nodes.entries()) if (i > 0) node.connect([nodes[i >> 1] as SimNode]);
  network.run(3 * MINUTE);
  recordStatus('a mesh');
  network.partition(nodes.slice(0, 3), nodes.slice(3));
  network.run(3 * MINUTE);
  network.heal();
  nodes.splice(5, 1)[0]?.kill();
  network.run(SECOND);
  recordStatus('healed, without one');
  const again = network.restart(nodes[1] as SimNode, { fullMeshLimit: 4 });
  nodes[1] = again;
  again.connect([nodes[0] as SimNode, nodes[4] as SimNode]);
  network.run(12 * MINUTE);
  recordStatus('at rest');
  assertGolden('mesh/seven', lines);
});

test('a four-router simulation with user commands and host events matches the golden transcript', () => {
  const network = new SimNetwork(new SeededRandom(5), { blockProbability: 0, cutsWrites: false });
  const password = encodeUtf8('one');
  const nodes = network.addNodes(4, { password, overlays: ['fastdp', 'sleeve'] });
  const [a, b, c, d] = nodes as [SimNode, SimNode, SimNode, SimNode];
  for (const node of [b, c, d]) node.connect([a]);
  network.run(10 * SECOND);
  const lines: string[] = [];
  const act = (what: string, act: () => void, forMs = 5 * SECOND): void => {
    network.journal = [];
    act();
    network.run(forMs);
    const steps = network.journal.filter((line) => !line.includes(' write '));
    lines.push(`== ${what}`, ...steps, ...summarise(nodes.filter(({ alive }) => alive)));
  };
  act('a connection breaks, and one of its overlays', () => {
    a.sockets.values().next().value?.breakOff();
    const [connId = 0] = b.overlays[0]?.links.keys() ?? [];
    b.overlays[0]?.onEvent({ type: 'failed', connId, code: 'x', reason: 'no device' });
  });
  act('a connection breaks', () => void network.breakConnection());
  act('the network card of a has another address', () =>
    a.input((now) => a.mesh.handleNetworkChange(new Set([a.ip]), [], now)),
  );
  act('a workload of b talks to d', () => b.overlays[0]?.talk(d.name));
  const stop = (node: SimNode): void => {
    node.input((now) => node.mesh.stop(now));
    network.events.after(200, () => node.kill());
  };
  act('d is stopped', () => stop(d), 20 * SECOND);
  act('c leaves the network', () => {
    c.mesh.leave();
    stop(c);
  });
  act('d is removed, and a forgets what it was told', () => {
    a.input((now) => a.mesh.removePeer(d.name, now));
    b.input((now) => b.mesh.forget([a.ip], now));
  });
  act('a was copied', () => a.input((now) => a.mesh.handleCloned(now)), 70 * SECOND);
  assertGolden('mesh/commands', lines);
});

test('a two-day simulation of redialling unreachable neighbours matches the golden transcript', () => {
  const network = new SimNetwork(new SeededRandom(8), { blockProbability: 0, cutsWrites: false });
  const nodes = network.addNodes(3);
  const [a, b, c] = nodes as [SimNode, SimNode, SimNode];
  b.connect([a]);
  a.connect([c]);
  network.run(MINUTE);
  const lines: string[] = [];
  const note = (what: string, forMs: number): void => {
    network.journal = [];
    network.run(forMs);
    const steps = network.journal.filter((line) => !line.includes(' write '));
    lines.push(`== ${what}`, ...steps, ...summarise(nodes.filter(({ alive }) => alive)));
  };
  network.partition([a], [b, c]);
  note('a is cut off', 3 * MINUTE);
  network.heal();
  note('healed', 10 * MINUTE);
  c.kill();
  note('c dies', 3 * MINUTE);
  for (const what of ['almost a day later', 'more than a day later']) {
    network.journal = null;
    network.run(23 * HOUR);
    note(what, MINUTE);
  }
  assertGolden('mesh/silence', lines);
});
