/**
 * Tests migrating Weave Net 2 hosts one at a time while keeping their peer names, ranges and
 * addresses. Requires the Weave Net 2 `weaver` binary:
 *
 *   WEAVE_REAL_ROUTER=/path/to/weaver npm test -- interop
 *
 *   [h1] ──┐
 *          ├── switch            h1 is migrated, then h2, then both are rolled back
 *   [h2] ──┘
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh } from '../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../support/lab/host.ts';
import {
  allocate,
  allocateMany,
  assertDistinct,
  getAddressOwners,
  getRangeShares,
  startAllocation,
} from '../support/lab/ipam.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const RANGE = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=2'];
const DEADLINE_MS = 60_000;
/** How long it takes for IPAM to forget a peer that has disconnected. */
const FORGOTTEN_MS = 6_000;

/**
 * The v3 router on a host that ran Weave Net 2. It uses the same database prefix and has no
 * `--name` option, so it must import its peer name.
 */
const successor: RouterKind = {
  ...ownRouter,
  argv: (host, options) => {
    const argv = [...ownRouter.argv(host, options)];
    argv.splice(argv.indexOf('--name'), 2);
    argv[argv.indexOf('--db-prefix') + 1] = `${host.folder}/real`;
    return argv;
  },
};

const held = async (host: Host): Promise<string[]> =>
  [...(await getAddressOwners(host)).keys()].sort();

e2e(
  'Weave Net 2 hosts can be migrated one at a time and rolled back',
  ['iptables', 'unshare'],
  async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const legacy = legacyRouter(binary, { allocates: true });
    const replaced = new Set<Host>();
    const current = (host: Host): RouterKind => (replaced.has(host) ? successor : legacy);
    const kind: RouterKind = {
      argv: (host, options) => current(host).argv(host, options),
      env: (host, options) => current(host).env(host, options),
    };
    const [h1, h2] = switchedHosts(lab, 2, { kinds: [kind, kind] }).hosts as [Host, Host];
    await startMesh([h1, h2], { password: PASSWORD, args: RANGE });
    const given = await Promise.all([h1, h2].map((host) => allocate(host, 'first')));
    given.push(...(await allocateMany(h1, 20, 4, 'one')));
    given.push(...(await allocateMany(h2, 20, 4, 'two')));
    for (const host of [h1, h2]) {
      const before = await held(host);
      await host.stopRouter('SIGKILL');
      replaced.add(host);
      await host.startRouter({ password: PASSWORD, args: RANGE });
      const { Name, Targets } = (await host.report()).Router;
      assert.equal(Name, host.name);
      // Only h2 dialled a peer, so only its database contains a connection target.
      assert.deepEqual(Targets ?? [], host === h2 ? [h1.address] : []);
      assert.deepEqual(await held(host), before);
      await host.waitEstablished(host === h1 ? h2 : h1, DEADLINE_MS);
      await waitFor('one ring', DEADLINE_MS, async () => {
        const shares = await getRangeShares(host);
        return shares.length === 2 && shares.every(({ unreachable }) => !unreachable);
      });
      // A router that restores its ranges from disk pauses allocation for a few seconds. See
      // ipam/allocation-pause-tracker.ts.
      given.push(await startAllocation(host, 'late'));
      given.push(...(await allocateMany(host, 10, 2, `after-${host.label}`)));
    }
    assertDistinct(given);
    // Roll back. Weave Net 2 finds its database as it was before the migration.
    for (const [host, other] of [[h1, h2] as const, [h2, h1] as const]) {
      await host.stopRouter();
      // Wait for the other host to forget that this was a v3 peer. Otherwise it would send messages
      // that Weave Net 2 does not understand.
      await holdFor(FORGOTTEN_MS);
      replaced.delete(host);
      await host.startRouter({ password: PASSWORD, args: RANGE, peers: [other.address] });
      await Promise.all([
        host.waitEstablished(other, DEADLINE_MS),
        other.waitEstablished(host, DEADLINE_MS),
      ]);
    }
  },
);
