/**
 * Checks that CA-signed access rules reach every host, and that no target opens silently when the
 * CA key changes or the membership records are lost.
 *
 * @suite short
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RuleDiagnostics } from '../../../features/access/explain/rule-diagnostics.ts';
import { RuleSource } from '../../../features/access/rules/rule-source.ts';
import { listEnforcedRules } from '../../../features/access/rules/saved-rules.ts';
import { accessStateSchema } from '../../../features/access/state.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { testEnv } from '../../support/env.ts';
import { authorityOf, MemoryState, POLICY_PASSWORD } from '../../support/policy-authority.ts';
import { problemLines } from '../../support/problems.ts';
import { fakeEnforcement, rulesContext } from '../../support/rules-context.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const NEW_PASSWORD = encodeUtf8('another password of the policy tests');

/** A host whose `state.json` survives restarts, while its membership records do not. */
class Host {
  readonly store = new MemoryState(accessStateSchema.parse({}));
  readonly logged: string[] = [];
  /** Every rule set that the host has enforced since its last start. */
  readonly history = new Set<string>();
  readonly env = testEnv({
    log: {
      ...silentLogger,
      warn: (text, fields) => this.logged.push(`${text}: ${fields?.['rule']}`),
    },
  });
  readonly #network: SimNetwork;
  readonly #name: PeerName;
  node!: SimNode;
  source!: RuleSource;

  constructor(network: SimNetwork, number: number) {
    this.#network = network;
    this.#name = number as PeerName;
  }

  get members(): NetworkMembership {
    return this.node.members as NetworkMembership;
  }

  get rules(): string {
    return [...listEnforcedRules(this.store.state.signedRules)].sort().join(', ');
  }

  get warnings(): string {
    return problemLines(this.env.health).join('\n');
  }

  start(password: Uint8Array, peers: readonly Host[] = []): void {
    this.node?.kill();
    this.node = this.#network.addNode({ name: this.#name, channels: [], password });
    const { mesh } = this.node;
    const authority = authorityOf(this.members, () => mesh.isMembershipSynced());
    const { store } = this;
    const update: typeof store.update = (change) => {
      store.update(change);
      this.history.add(this.rules);
    };
    const recorded = {
      update,
      get state() {
        return store.state;
      },
    };
    this.history.clear();
    this.history.add(this.rules);
    this.env.scheduler.stop();
    this.source = new RuleSource(rulesContext({ store: recorded, env: this.env }), authority);
    this.node.connect(peers.map(({ node }) => node));
  }

  set(text: string, isActive = true): void {
    if (!this.source.isNeeded({ text, isActive })) return;
    this.node.input(() => this.source.set([{ text, isActive }]));
  }
}

/** Runs a scenario on two admins that both enforce `app [db]` and `web [db]`. */
function scenario(
  title: string,
  body: (h1: Host, h2: Host, run: (seconds?: number) => void) => void,
): void {
  test(title, () => {
    forSeeds(5600, 1, (random: SeededRandom) => {
      const network = new SimNetwork(random);
      const h1 = new Host(network, 1);
      const h2 = new Host(network, 2);
      const run = (seconds = 90): void => {
        for (let count = 0; count < seconds; count++) {
          network.run(1000);
          for (const { node, env } of [h1, h2])
            if (node.alive) node.input(() => env.scheduler.catchUp());
        }
      };
      h1.start(POLICY_PASSWORD);
      h2.start(POLICY_PASSWORD, [h1]);
      run(5);
      for (const text of ['web [db]', 'app [db]']) h1.set(text);
      run(5);
      assert.deepEqual([h1.rules, h2.rules], [BOTH, BOTH]);
      body(h1, h2, run);
    });
  });
}
const BOTH = 'app [db], web [db]';

scenario('a worker cannot change rules', (h1, h2, run) => {
  h1.node.input(() => h1.members.prepareRotation().apply());
  run(10);
  assert.throws(() => h2.set('any [db]'), { code: 'not-admin' });
  assert.throws(() => h2.set('web [db]', false), { code: 'not-admin' });
  run();
  assert.deepEqual([h1.rules, h2.rules, h2.warnings], [BOTH, BOTH, '']);
  assert.equal(h2.source.describeOrigins()['web -> db'], 'added by host1');
});

scenario(
  'an access rule dropped by a password rotation is logged but raises no health warning',
  (h1, h2, run) => {
    const keepsPolicy = ({ text }: { text: string }): boolean => text !== 'app [db]';
    h1.node.input(() => h1.members.prepareRotation({ keepsPolicy }).apply());
    run(10);
    for (const host of [h1, h2]) {
      assert.deepEqual([host.rules, host.warnings], ['web [db]', '']);
      assert.deepEqual(host.logged, ['policy entry dropped by a password rotation: app [db]']);
    }
  },
);

scenario(
  'a host keeps enforcing access rules after losing its membership records',
  (h1, h2, run) => {
    h2.start(POLICY_PASSWORD);
    h2.env.scheduler.catchUp();
    assert.match(h2.warnings, /web -> db is not signed .* still enforces it/);
    h2.node.connect([h1.node]);
    run();
    assert.deepEqual([[...h2.history], h2.warnings], [[BOTH], '']);
  },
);

scenario(
  'after the password is replaced on all hosts, access rules stay in force until an admin changes them',
  (h1, h2, run) => {
    h1.set('nobody [nas]');
    run(5);
    h1.start(NEW_PASSWORD);
    h2.start(NEW_PASSWORD, [h1]);
    run();
    assert.ok(h2.node.mesh.isMembershipSynced());
    assert.deepEqual([...h2.history], ['app [db], nobody [nas], web [db]']);
    assert.match(h2.warnings, /restore it on an admin with 'weave allow web db'/);

    // A rule for another target leaves the kept rules alone.
    h1.set('any [www]');
    run();
    assert.equal(h2.rules, 'any [www], app [db], nobody [nas], web [db]');
    h1.set('web [db]');
    h1.set('nobody [nas]', false);
    run();
    assert.equal(h2.rules, 'any [www], web [db]');
    assert.match(h2.warnings, /^the rule app -> db was lost .* 'weave allow app db'[^\n]*$/);
    h1.set('app [db]');
    run();
    assert.deepEqual([h1.warnings, h2.warnings], ['', '']);
  },
);

scenario("a host that joins another network adopts that network's rules", (h1, h2, run) => {
  h1.store.update(accessStateSchema.parse({}));
  h1.start(NEW_PASSWORD);
  h1.set('nobody [nas]');
  h2.start(NEW_PASSWORD);
  run();
  assert.equal(h2.rules, BOTH);
  h2.node.connect([h1.node]);
  run();
  assert.deepEqual([h1.rules, h2.rules], ['nobody [nas]', 'nobody [nas]']);
  assert.ok(h2.logged.includes('policy entry lost in a CA key change: web [db]'));
  assert.match(h2.warnings, /web -> db was lost/);
  for (const text of ['web [db]', 'app [db]']) h2.set(text, false);
  run(1);
  assert.equal(h2.warnings, '');
});

scenario(
  'an unparsable access rule from a newer release is reported until it is removed',
  (h1, h2, run) => {
    for (const isActive of [true, false]) {
      const text = 'web [b] on Mondays';
      h1.node.input(() => h1.members.setPolicies([{ type: 'rule', text, isActive }]));
      run(5);
      assert.deepEqual(
        [h2.source.hasUnparsableRules, h2.rules],
        [isActive, isActive ? 'app [db], nobody [b], web [db]' : BOTH],
      );
    }
  },
);

scenario(
  'a host with an unparsable rule does not claim to know whether traffic is allowed',
  (h1, h2, run) => {
    const text = 'web [b] on Mondays';
    h1.node.input(() => h1.members.setPolicies([{ type: 'rule', text, isActive: true }]));
    run(5);
    const diagnostics = new RuleDiagnostics(
      rulesContext({ source: h2.source, enforcement: fakeEnforcement([]) }),
    );
    const lines = ['unknown: some rules require a newer version; upgrade Weave Net on this host'];
    assert.deepEqual(diagnostics.explain('10.32.0.1', '10.32.0.2', '80'), { allowed: null, lines });
  },
);

scenario('an upgrade ends the closure for a record that it can read', (h1, h2, run) => {
  const [id] = h2.members.store.records.keys();
  const { caKey, entries } = h2.store.state.signedRules;
  const standIn = { text: `record:${id}`, author: 1, version: 0, status: 'signed' as const };
  h2.store.update({ signedRules: { caKey, entries: [...entries, standIn] } });
  h2.start(POLICY_PASSWORD);
  assert.ok(h2.source.hasUnparsableRules);
  h2.node.connect([h1.node]);
  run();
  assert.deepEqual([h2.rules, h2.warnings], ['app [db], web [db]', '']);
});

scenario(
  'an admin that has lost its membership records can remove a rule before it synchronises',
  (h1, h2, run) => {
    // Raise the rule's version above the first version that an empty trust store would sign.
    h1.set('web [db]');
    run(5);
    h1.start(POLICY_PASSWORD);
    h1.set('web [db]', false);
    assert.equal(h1.rules, 'app [db]');
    h1.node.connect([h2.node]);
    run();
    assert.deepEqual([h1.rules, h2.rules], ['app [db]', 'app [db]']);
  },
);
