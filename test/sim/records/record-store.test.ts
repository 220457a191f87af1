/**
 * Tests record store replication with random event sequences. Hosts publish records, restart, are
 * partitioned and lose 20% of their packets, while a malicious member forges records. All record
 * stores must eventually be identical.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { converge } from '../world/expect.ts';
import { MaliciousMember } from '../world/malicious-member.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const RECORD_TYPES = [1, 77] as const;

test('all hosts converge on the genuine replicated records despite restarts, partitions and forged records', () => {
  forSeeds(8600, searchSize(8, 100), (random) => {
    const network = new SimNetwork(random, { blockProbability: 0 });
    /** The latest content that each host published, keyed by record type and number. */
    const published = new Map<PeerName, Map<string, string>>();
    const received = new Map<PeerName, Map<PeerName, readonly string[]>>();
    const start = (name: PeerName): SimNode => {
      published.set(name, new Map());
      const records = new Map<PeerName, readonly string[]>();
      received.set(name, records);
      const node = network.addNode({ name, channels: [] });
      node.mesh.records.subscribe(RECORD_TYPES[0], {
        decode: decodeUtf8,
        onRecords: (author, texts) => void records.set(author, texts),
      });
      return node;
    };
    const nodes = Array.from({ length: 6 }, (_, i) => start((i + 1) as PeerName));
    // Without a password, peer name claims are unsigned, so a forged claim can make a host change
    // its name. impersonation.test.ts forges such claims in a network that has a password.
    const attacker = new MaliciousMember(network, 9 as PeerName, ['peer-names']);
    for (const node of [...nodes.slice(1), attacker.node]) node.connect([nodes[0] as SimNode]);
    network.run(MINUTE);
    for (let step = 0; step < 60; step++) {
      network.loss = random.pick([0, 0.2]);
      const at = random.below(nodes.length);
      const node = nodes[at] as SimNode;
      const roll = random.float();
      if (roll < 0.6) {
        const subject = random.pick(RECORD_TYPES);
        const number = random.below(3);
        const text = random.chance(0.2) ? '' : `${node.name} ${step}`;
        node.input(() => node.mesh.records.publish(subject, number, encodeUtf8(text)));
        published.get(node.name)?.set(`${subject} ${number}`, text);
      } else if (roll < 0.8) attacker.impersonate(node.name);
      else if (roll < 0.87) {
        node.kill();
        const again = start(node.name);
        again.connect(nodes.filter((other) => other !== node));
        nodes[at] = again;
      } else if (roll < 0.94) network.partition(nodes.slice(0, 3), nodes.slice(3));
      else network.heal();
      network.run(random.below(20_000));
    }
    network.loss = 0;
    network.heal();
    attacker.node.kill();
    converge(network, nodes, 10 * MINUTE);
    const digestsOf = ({ mesh }: SimNode) =>
      [...mesh.records.digestSync.digests()].sort(([a], [b]) => a - b);
    const [first] = nodes as [SimNode];
    const isEqual = (): boolean =>
      nodes.every((node) => `${digestsOf(node)}` === `${digestsOf(first)}`);
    network.runUntil(isEqual, 5 * MINUTE, 'equal record stores');
    for (const { name } of nodes) {
      for (const author of nodes.map((node) => node.name)) {
        if (author === name) continue;
        const own = [...(published.get(author) ?? [])];
        const wanted = own.filter(([place, text]) => place.startsWith('1 ') && text !== '');
        const texts = [...(received.get(name)?.get(author) ?? [])];
        assert.deepEqual(texts.sort(), wanted.map(([, text]) => text).sort());
      }
    }
    network.run(3 * MINUTE);
    assert.ok(isEqual(), 'the record stores stay equal');
  });
});
