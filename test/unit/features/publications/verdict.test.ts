/** Tests what the observations of a publication's test mean, and when a test is repeated. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Publication, parseEnds } from '../../../../features/publications/publication.ts';
import { TestScheduler } from '../../../../features/publications/test-scheduler.ts';
import {
  type Finding,
  type InsideObservations,
  judgeInside,
  judgeOutside,
  verdictOf,
} from '../../../../features/publications/verdict.ts';

const TCP = { protocol: 'tcp', first: 25, last: 25 } as const;
const UDP = { ...TCP, protocol: 'udp' } as const;
const NOWHERE = { program: false, container: false };
const holder = (number: number): string => `00:00:00:00:00:0${number} ${`${number}`.repeat(32)}`;
const TEXT = `${holder(1)} 25/tcp ${holder(2)} 25`;

test('the inside part names the first step that fails', () => {
  const healthy: InsideObservations = {
    ...{ ports: TCP, access: 'open', listener: 'service', probe: 'open', hasOverflowed: false },
    delivered: { program: true, container: false },
  };
  const toContainer = { program: false, container: true };
  const cases: [Partial<InsideObservations>, Finding][] = [
    [{}, 'connected'],
    [{ access: 'closed', probe: null }, 'no-rule'],
    [{ access: 'narrowed', probe: null }, 'narrowed'],
    [{ access: 'narrowed', probe: null, listener: 'none' }, 'not-listening'],
    [{ listener: 'loopback', probe: 'refused' }, 'loopback-only'],
    [{ listener: 'rootless-proxy' }, 'rootless-proxy'],
    [{ listener: 'docker-proxy', probe: 'refused' }, 'docker-proxy'],
    [{ listener: 'docker-proxy', delivered: toContainer }, 'connected'],
    [{ listener: 'docker-proxy', delivered: toContainer, probe: 'refused' }, 'not-listening'],
    [{ probe: 'refused', delivered: NOWHERE }, 'target-firewall'],
    [{ ports: UDP, probe: 'silent' }, 'forwarded'],
    [{ ports: UDP, probe: 'silent', listener: 'none' }, 'not-listening'],
    [{ ports: UDP, probe: 'silent', delivered: NOWHERE }, 'target-firewall'],
    [{ ports: UDP, hasOverflowed: true }, 'too-many-flows'],
    [{ ports: { ...UDP, last: 30 }, probe: 'refused', listener: 'none' }, 'forwarded'],
  ];
  for (const [change, finding] of cases)
    assert.equal(judgeInside({ ...healthy, ...change }), finding, JSON.stringify(change));
});

test("the outside part trusts the server's counters, and real clients", () => {
  const before = { arrived: 5, forwarded: 5 };
  const silent = { before, after: before, hasOwnLine: true, hasClients: false };
  assert.equal(judgeOutside(silent), 'port-blocked');
  assert.equal(judgeOutside({ ...silent, hasOwnLine: false }), 'no-outside-path');
  assert.equal(judgeOutside({ ...silent, hasClients: true }), null);
  assert.equal(judgeOutside({ ...silent, after: { arrived: 6, forwarded: 5 } }), 'server-firewall');
  assert.equal(judgeOutside({ ...silent, after: { arrived: 6, forwarded: 6 } }), null);
});

test('a publication without options has neither IPv6 nor a rule of its own', () => {
  const describe = (text: string) => {
    const ends = parseEnds(text);
    return ends && [ends.isDualStack, ends.target.workload, ends.ruleTarget];
  };
  assert.deepEqual(describe(TEXT), [false, undefined, undefined]);
  assert.deepEqual(describe(`${TEXT} dual in=mail.shop rule=mail`), [true, 'mail.shop', 'mail']);
  assert.equal(describe(`${TEXT} dual future`), null);
});

function createScheduler() {
  const publication: Publication = { text: TEXT, ...(parseEnds(TEXT) ?? assert.fail()) };
  const world = {
    ...{ nowMs: 0, inputs: 0, tests: 0, list: [publication] },
    finding: 'connected' as Finding,
    published: [] as Finding[],
  };
  const scheduler = new TestScheduler({
    clock: { nowMs: () => world.nowMs },
    list: () => world.list,
    describeInputs: (all) => all.map(() => world.inputs),
    async test(all) {
      world.tests += 1;
      return all.map(() => verdictOf(world.finding));
    },
    publish: (verdicts) => {
      world.published = verdicts.map(([, verdict]) => verdict[4]);
    },
    forget: () => {},
  });
  const checkAfter = async (ms: number): Promise<Finding[]> => {
    world.nowMs += ms;
    await scheduler.check();
    return world.published;
  };
  return { world, scheduler, publication, checkAfter };
}

test('a working port is tested once a minute, and fails only after two lost probes', async () => {
  const { world, checkAfter } = createScheduler();
  assert.deepEqual(await checkAfter(0), ['connected']);
  world.finding = 'port-blocked';
  await checkAfter(59_000);
  assert.equal(world.tests, 1);
  assert.deepEqual(await checkAfter(1_000), ['connected']);
  assert.deepEqual(await checkAfter(2_500), ['port-blocked']);
  world.list = [];
  assert.deepEqual(await checkAfter(2_500), []);
});

test('a changed input or a command gets its verdict from one test', async () => {
  const { world, scheduler, publication, checkAfter } = createScheduler();
  await checkAfter(0);
  Object.assign(world, { inputs: 1, finding: 'not-listening' });
  assert.deepEqual(await checkAfter(2_500), ['not-listening']);
  world.finding = 'connected';
  await Promise.all(Array.from({ length: 50 }, () => scheduler.testNow([publication])));
  assert.equal(world.tests, 3);
  world.finding = 'port-blocked';
  assert.deepEqual(await scheduler.testNow([publication]), [verdictOf('port-blocked')]);
});
