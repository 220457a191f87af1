/**
 * Checks that unsigned access rules reach every host and survive partitions, restarts and the loss
 * of the host that created them.
 *
 * @suite short
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../core/peer-name.js';
import { NOOP_GOSSIP_SENDER } from '../../mesh/gossip-channel.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/record.js';
import { RecordStore } from '../../mesh/records/record-store.js';
import { formatAllowRule, parseAndSortRules } from '../../policy/allow/rule.js';
import { RuleService } from '../../policy/allow/rule-service.js';
import type { RuleChange } from '../../policy/allow/rule-source.js';
import {
  AllowRuleReplicator,
  encodeRuleRecords,
  type RuleRecord,
} from '../../policy/allow/shared-rules.js';
import { allowRulesStateSchema } from '../../policy/allow/state.js';
import { searchSize } from '../support/thoroughness.js';
import { converge } from './world/expect.js';
import { forSeeds, type SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import type { SimNode } from './world/sim-node.js';

const shown = (records: readonly RuleRecord[] = []): string =>
  parseAndSortRules(records.flatMap(({ text, isActive }) => (isActive ? text : [])))
    .map(formatAllowRule)
    .join(', ');

/** A simulated mesh in which every host replicates access rules. */
class Hosts {
  readonly network: SimNetwork;
  readonly disks = new Map<PeerName, readonly RuleRecord[]>();
  /** Every rule set that any host has stored. */
  readonly history: string[] = [];
  readonly #rules = new Map<SimNode, AllowRuleReplicator>();

  constructor(random: SeededRandom) {
    this.network = new SimNetwork(random);
  }

  get nodes(): SimNode[] {
    return [...this.#rules.keys()].filter(({ alive }) => alive);
  }

  start(number: number, peers = this.nodes.slice(-1)): SimNode {
    const self = number as PeerName;
    const node = this.network.addNode({ name: self, channels: [], eager: 10 });
    const { records: recordStore, topology } = node.mesh;
    const rules = new AllowRuleReplicator(this.disks.get(self) ?? [], {
      self,
      recordStore,
      wallMs: () => this.network.nowMs,
      rank: () => [...topology.peers.keys()].filter((one) => one < self).length,
      onChange: (records) => {
        this.disks.set(self, records);
        this.history.push(shown(records));
      },
    });
    this.#rules.set(node, rules);
    node.connect(peers);
    return node;
  }

  set(node: SimNode, to: string, isActive: boolean): void {
    node.input(() => this.#rules.get(node)?.set([{ text: `web [${to}]`, isActive }]));
  }

  change(node: SimNode, changes: readonly RuleChange[]): void {
    node.input(() => this.#rules.get(node)?.set(changes));
  }

  hasUnparsableRules(node: SimNode): boolean | undefined {
    return this.#rules.get(node)?.hasUnparsableRules;
  }

  run(seconds: number): void {
    for (let count = 0; count < seconds; count++) {
      for (const node of this.nodes) node.input((nowMs) => this.#rules.get(node)?.check(nowMs));
      this.network.run(1000);
    }
  }

  expect(text: string): void {
    for (const { name } of this.nodes)
      assert.equal(shown(this.disks.get(name)), text, `host ${name}`);
  }
}

test('access rules stay consistent across a partition, even if the hosts that created them fail', () => {
  forSeeds(5300, searchSize(1, 3), (random) => {
    const hosts = new Hosts(random);
    const count = searchSize(12, 60);
    for (let number = 1; number <= count; number++) hosts.start(number);
    converge(hosts.network, hosts.nodes, 600_000);
    hosts.run(60);
    const [first, second, ...others] = hosts.nodes as [SimNode, SimNode, ...SimNode[]];
    const last = others.at(-1) as SimNode;
    for (const to of ['a', 'b']) hosts.set(last, to, true);
    hosts.run(5);
    hosts.expect('web -> a, web -> b');
    second.kill();

    hosts.network.partition(hosts.nodes.slice(0, 5), hosts.nodes.slice(5));
    hosts.set(first, 'a', false);
    hosts.set(last, 'c', true);
    hosts.run(120);
    for (const author of [first, last]) author.kill();
    hosts.run(60);
    hosts.network.heal();
    others[0]?.connect(others.slice(5, 6));
    hosts.run(180);
    hosts.expect('web -> b, web -> c');

    hosts.start(second.name);
    hosts.start(count + 1);
    hosts.run(60);
    hosts.expect('web -> b, web -> c');
    const pages = hosts.nodes.flatMap(({ name, mesh }) =>
      mesh.records.recordsFrom(name, HOST_RECORD_TYPE.rules),
    );
    const bytes = pages.reduce((sum, { content }) => sum + content.length, 0);
    assert.equal(
      bytes,
      encodeRuleRecords(hosts.disks.get(second.name) ?? []).length,
      'each rule is stored once',
    );
  });
});

test('no host sees a partial change when several unsigned rules are replaced together', () => {
  forSeeds(5350, 1, (random) => {
    const hosts = new Hosts(random);
    const [author] = [hosts.start(1), hosts.start(2), hosts.start(3)];
    hosts.run(10);
    const texts = Array.from({ length: 250 }, (_, at) => `web [db${at}]`);
    hosts.change(
      author,
      texts.map((text) => ({ text, isActive: true })),
    );
    hosts.run(10);
    hosts.history.length = 0;
    hosts.change(author, [
      { text: 'web [db0]', isActive: false },
      { text: 'app [db0]', isActive: true },
    ]);
    hosts.run(10);
    assert.deepEqual([hosts.history.length, new Set(hosts.history).size], [3, 1]);
    const batches = author.mesh.records
      .recordsFrom(author.name, HOST_RECORD_TYPE.rules)
      .filter(({ content }) => Buffer.from(content).includes('[db0]'));
    assert.equal(batches.length, 1, 'both changes travel in one record');
    const added = hosts.disks.get(3 as PeerName)?.find(({ text }) => text === 'app [db0]');
    assert.equal(added?.author, author.name);
  });
});

test('a malicious member cannot create an access rule that is impossible to remove', () => {
  forSeeds(5400, 1, (random) => {
    const hosts = new Hosts(random);
    const [honest, attacker] = [hosts.start(1), hosts.start(2)];
    hosts.run(10);
    const century = 100 * 365 * 24 * 3600_000;
    const versions = {
      'web [a]': 2 ** 48 - 1,
      'web [b]': Math.floor(hosts.network.nowMs) + century,
    };
    const records = Object.entries(versions).map(([text, version]) => ({
      text,
      version,
      isActive: true,
    }));
    attacker.input(() =>
      attacker.mesh.records.publish(HOST_RECORD_TYPE.rules, 9, encodeRuleRecords(records)),
    );
    hosts.run(2);
    assert.equal(shown(hosts.disks.get(honest.name)), 'web -> b');
    hosts.set(honest, 'b', false);
    hosts.start(3);
    hosts.run(10);
    hosts.expect('');
  });
});

test('a host warns about an access rule written by a newer release until the rule is removed', () => {
  forSeeds(5450, 1, (random) => {
    const hosts = new Hosts(random);
    const [older, newer] = [hosts.start(1), hosts.start(2)];
    hosts.run(10);
    const faults = [true, false].map((isActive, version) => {
      const records = ['web [a]', 'web [b] on Mondays'].map((text) => ({
        text,
        version,
        isActive,
      }));
      newer.input(() =>
        newer.mesh.records.publish(HOST_RECORD_TYPE.rules, 9, encodeRuleRecords(records)),
      );
      hosts.run(2);
      assert.equal(shown(hosts.disks.get(older.name)), isActive ? 'web -> a' : '');
      return hosts.hasUnparsableRules(older);
    });
    assert.deepEqual(faults, [true, false]);
  });
});

test('a host that cannot parse any access rule reports that it does not know whether traffic is allowed', () => {
  forSeeds(5460, 1, (random) => {
    const network = new SimNetwork(random);
    const older = network.addNode({ name: 1 as PeerName, channels: [] });
    const newer = network.addNode({ name: 2 as PeerName, channels: [] });
    // The service needs no real host dependencies, because it applies nothing without a parsable
    // rule.
    const env = {
      clock: { wallMs: () => network.nowMs, nowMs: () => network.nowMs },
      scheduler: { every: () => {} },
    };
    const store = { state: allowRulesStateSchema.parse({}) };
    const service = new RuleService({} as never, { env, store } as never);
    const deps = {
      mesh: older.mesh,
      authority: null,
      isGatewayFor: () => false,
      listOffers: () => new Map(),
      listRouted: () => [],
      range: null,
    };
    service.connect({ ...deps, hasRemoteNames: () => true }, { names: { table: {} } } as never);
    const explain = () => service.explain('10.32.0.1', '10.32.0.2', '80');
    newer.connect([older]);
    network.run(10_000);
    assert.deepEqual([service.report(), explain()], [null, null]);
    const page = encodeRuleRecords([{ text: 'web [b] on Mondays', version: 1, isActive: true }]);
    newer.input(() => newer.mesh.records.publish(HOST_RECORD_TYPE.rules, 0, page));
    network.run(2_000);
    assert.deepEqual(service.report()?.Rules, []);
    const lines = ['unknown: some rules require a newer version; upgrade Weave Net on this host'];
    assert.deepEqual(explain(), { allowed: null, lines });
  });
});

/**
 * Simulating a full mesh of this size would take hours, so this test connects the record stores
 * directly. A broadcast takes up to 2 s, the equivalent of ten hops of 200 ms.
 */
test('when the host that created an access rule leaves a 1,000-host network, only a few hosts republish the rule', () => {
  forSeeds(5500, 1, (random) => {
    let [nowMs, written] = [0, 0];
    let inFlight: { atMs: number; deliver: () => void }[] = [];
    const present = new Set(Array.from({ length: 1000 }, (_, at) => (at + 1) as PeerName));
    const clock = { nowMs: () => nowMs, wallMs: () => nowMs };
    const hosts = [...present].map((self) => {
      const isPresent = (host: PeerName): boolean => present.has(host);
      const recordStore = new RecordStore({
        self,
        keys: null,
        isPresent,
        count: () => {},
        ...clock,
      });
      const disk = { text: '' };
      const onChange = (records: readonly RuleRecord[]) =>
        Object.assign(disk, { text: shown(records) });
      const rules = new AllowRuleReplicator([], {
        self,
        recordStore,
        rank: () => self - 1,
        onChange,
        ...clock,
      });
      return { self, recordStore, rules, disk };
    });
    for (const { self, recordStore } of hosts) {
      const broadcast: typeof NOOP_GOSSIP_SENDER.broadcast = (data) => {
        written += 1;
        const [payload = new Uint8Array(0)] = data.encode();
        for (const other of hosts.filter((one) => one.self !== self)) {
          const deliver = () => other.recordStore.onGossipBroadcast(payload, self, nowMs);
          inFlight.push({ atMs: nowMs + random.below(2000), deliver });
        }
      };
      recordStore.sender = { ...NOOP_GOSSIP_SENDER, broadcast };
    }
    /** Advances time. The first `asleep` hosts stay in the mesh but do not republish rules. */
    const run = (seconds: number, asleep = 0): void => {
      for (const endMs = nowMs + seconds * 1000; nowMs < endMs; nowMs += 500) {
        const due = inFlight.filter(({ atMs }) => atMs <= nowMs);
        inFlight = inFlight.filter(({ atMs }) => atMs > nowMs);
        for (const { deliver } of due) deliver();
        for (const { self, recordStore, rules } of hosts.slice(asleep)) {
          recordStore.handleTimeout(nowMs);
          if (present.has(self)) rules.check(nowMs);
        }
      }
    };
    hosts.at(-1)?.rules.set([{ text: 'web [db]', isActive: true }]);
    run(3);
    assert.deepEqual(
      [new Set(hosts.map(({ disk }) => disk.text)), written],
      [new Set(['web -> db']), 1],
    );
    present.delete(1000 as PeerName);
    for (const { recordStore } of hosts) recordStore.reviewSoon();
    run(30, 3);
    const holders = hosts.filter(({ self, recordStore }) =>
      recordStore
        .recordsFrom(self, HOST_RECORD_TYPE.rules)
        .some(({ content }) => content.length > 0),
    );
    assert.deepEqual(
      holders.map(({ self }) => self),
      [4, 1000],
    );
    assert.ok(written < 20, `${written} records written`);
  });
});
