/** Tests renumbering each kind of workload when its address turns out to belong to another host. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { AttachedWorkload } from '../../../host/linux/link-state.ts';
import { EXPOSED_HOST_OWNER_ID } from '../../../ipam/allocator-types.ts';
import { type Ip, parseIp, parseCidr as parseIpv6 } from '../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { EMPTY_ATTACH_SPEC } from '../../../workloads/registry/workload-registry.ts';
import { WorkloadRenumberer } from '../../../workloads/workload-renumberer.ts';
import { testContext } from '../../support/context.ts';
import { testEnv } from '../../support/env.ts';

const CONTAINER = 'c'.repeat(64);

interface Case {
  readonly ident: string;
  readonly attachment?: Partial<AttachedWorkload>;
  readonly isExposed?: boolean;
  readonly isTaken?: boolean;
  readonly byEngine?: string | Error;
  readonly fails?: boolean;
  /** Number of identical workloads. Defaults to 1. */
  readonly count?: number;
}

async function replace(given: Case) {
  const cidr = parseIpv4Cidr('10.32.0.5/12');
  const done: string[] = [];
  const note = (text: string): void => void done.push(text);
  const answer = (): readonly string[] => {
    if (given.fails === true) throw new Error('no free address');
    return ['10.40.0.3/12'];
  };
  const attachment = { ident: given.ident, target: 'blue', cidrs: ['10.32.0.5/12'] };
  const context = testContext({
    attachments: {
      attach: async (target, addresses, { names }) => {
        note(`attach ${target} ${addresses.join(' ')} ${names === null ? 'nameless' : ''}`.trim());
        return { changed: true, addresses: await answer() };
      },
      detach: async (target, addresses) => {
        note(`detach ${target} ${addresses.join(' ')}`);
        return { changed: true, addresses };
      },
      expose: async (addresses, { masquerade }) => {
        note(`expose ${addresses.join(' ')} ${masquerade}`);
        return { changed: true, addresses: await answer() };
      },
      hide: async (addresses) => {
        note(`hide ${addresses.join(' ')}`);
        return { changed: true, addresses };
      },
    },
    host: {
      attachments: async () =>
        given.attachment === undefined ? [] : [{ ...attachment, ...given.attachment }],
      exposures: () => [
        { cidr: '10.32.0.1/12', masquerade: true, automatic: false, open: false },
        ...(given.isExposed === true
          ? [{ cidr: '10.32.0.5/12', masquerade: false, automatic: true, open: false }]
          : []),
      ],
    },
    hostDeps: {
      engines: { listNames: async () => new Map([[CONTAINER, 'web']]) },
      ipv6Mapping: new Ipv4ToIpv6Mapping(parseIpv6('fd00::/96')),
    },
    ipam: {
      client: {
        freeIfOwnedBy: async (ident, address: Ip) => note(`free ${ident.slice(0, 5)} ${address}`),
      },
    },
    workloads: {
      renumberInEngine: async () => {
        if (given.byEngine instanceof Error) throw given.byEngine;
        return given.byEngine ?? null;
      },
      registry: {
        ports: () => new Map([['port-of-web', CONTAINER]]),
        getSpec: (id) =>
          id === CONTAINER ? { ...EMPTY_ATTACH_SPEC, cidrsWithoutDns: ['10.32.0.5/12'] } : null,
      },
    },
    names: { copyNames: (before, after) => note(`follow ${before} ${after}`) },
    env: testEnv({ clock: { nowMs: () => 0, wallMs: () => 0 } }),
  });
  const renumbering = new WorkloadRenumberer({
    ...context,
    cni: { discardAttachment: async (ident) => note(`discard ${ident}`) },
  });
  const { ident, count = 1 } = given;
  const taken = new Set(given.isTaken === false ? [] : [parseIp('10.32.0.5')]);
  await renumbering.replaceAddresses(
    Array(count).fill({ ident, cidr, owner: 7 as PeerName }),
    taken,
  );
  return { done, said: renumbering.recentlyRenumbered };
}

test('renumbering a workload adds the new address and updates its DNS names before removing the old address', async () => {
  const { done, said } = await replace({ ident: 'blue', attachment: {} });
  assert.deepEqual(done, [
    'free blue 10.32.0.5',
    'attach blue net:10.32.0.0/12',
    'follow 10.32.0.5/12 10.40.0.3/12',
    'detach blue 10.32.0.5/12',
  ]);
  assert.deepEqual(said, ['blue: 10.32.0.5 -> 10.40.0.3']);
});

test("a container's address is replaced either with its original attach options or through its container engine", async () => {
  const attached = await replace({ ident: CONTAINER, attachment: {} });
  assert.equal(attached.done[1], `attach ${CONTAINER} net:10.32.0.0/12 nameless`);
  assert.deepEqual(attached.said, ['web: 10.32.0.5 -> 10.40.0.3']);
  const attachment = { ident: CONTAINER };
  const onNetwork = await replace({ ident: '10.32.0.5', attachment, byEngine: '10.40.0.9/12' });
  assert.deepEqual(onNetwork, { done: [], said: ['web: 10.32.0.5 -> 10.40.0.9'] });
});

test('a container that was renamed after its attach is renumbered by its ID', async () => {
  // Podman's containers are found under the name of their network namespace.
  for (const ident of [CONTAINER, 'netns-1']) {
    const attachment = { ident, target: 'former-name', portName: 'port-of-web' };
    const { done } = await replace({ ident: CONTAINER, attachment });
    assert.doesNotMatch(done.join(), /former-name/);
    assert.equal(done.at(-1), `detach ${CONTAINER} 10.32.0.5/12`);
  }
});

test('renumbering an exposed host address keeps its masquerade setting', async () => {
  const { done, said } = await replace({ ident: EXPOSED_HOST_OWNER_ID, isExposed: true });
  assert.deepEqual(done, [
    'free weave 10.32.0.5',
    'expose net:10.32.0.0/12 false',
    'follow 10.32.0.5/12 10.40.0.3/12',
    'hide 10.32.0.5/12',
  ]);
  assert.deepEqual(said, ['this host: 10.32.0.5 -> 10.40.0.3']);
});

test('a pod is disconnected only if its address is confirmed to be in use elsewhere', async () => {
  const pod = { ident: 'cni:weave:0123456789abcdef:eth0', attachment: {} };
  assert.deepEqual((await replace({ ...pod, isTaken: false })).done, []);
  const { done, said } = await replace(pod);
  assert.deepEqual(done, [`discard ${pod.ident}`]);
  assert.match(said.join(), /^pod 0123456789ab: 10\.32\.0\.5 -> none/);
});

test('a conflicting address is detached and reported even if no replacement address is available', async () => {
  const { done, said } = await replace({ ident: 'blue', attachment: {}, fails: true });
  assert.equal(done.at(-1), 'detach blue 10.32.0.5/12');
  assert.match(said.join(), /^blue: 10\.32\.0\.5 -> none/);
  assert.deepEqual(await replace({ ident: 'elsewhere' }), { done: [], said: [] });
});

test('if no address is free, renumbering waits 30 s for the first workload and only 1 s for each of the others', async (t) => {
  const limits: number[] = [];
  t.mock.method(AbortSignal, 'timeout', (limitMs: number) => {
    limits.push(limitMs);
    return AbortSignal.abort();
  });
  await replace({ ident: 'blue', attachment: {}, fails: true, count: 3 });
  assert.deepEqual(limits, [30_000, 1_000, 1_000]);
});

test('an IPv6-only workload stays IPv6-only after renumbering', async () => {
  const attachment = { cidrs: ['10.2.1.7/24', 'fd00::a02:107/120', 'fd00::a20:5/108'] };
  const { done } = await replace({ ident: 'blue', attachment });
  assert.deepEqual(done, [
    'free blue 10.32.0.5',
    'attach blue net:fd00::a20:0/108',
    'follow fd00::a20:5/108 10.40.0.3/12',
    'detach blue fd00::a20:5/108',
  ]);
});

test('an address that could not be replaced stays allocated, so that its conflict is still reported', async () => {
  const byEngine = new Error('the engine is not responding');
  assert.deepEqual((await replace({ ident: '10.32.0.5', attachment: {}, byEngine })).done, []);
});
