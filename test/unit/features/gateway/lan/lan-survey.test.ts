/** Tests how a gateway notices that its LAN has stopped answering. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LanSurvey, SILENCE_MS } from '../../../../../features/gateway/lan/offer-prober.ts';
import { findRouteProblems } from '../../../../../features/gateway/lan/route-diagnostics.ts';
import type { LanProber } from '../../../../../host/linux/lan-prober.ts';
import { type Ip, parseCidr } from '../../../../../lib/core/ip.ts';
import { fc } from '../../../../support/fast-check.ts';

const NETWORK = '192.168.1.0/24';
const PRINTER = '192.168.1.9' as Ip;
const LINK = { name: 'eth1', addresses: [parseCidr('192.168.1.2/16')] };

test('a LAN is silent while no ARP request is answered, and is probed until it answers', async () => {
  const lan = { isWorking: true, cache: [] as { address: Ip; isResolved: boolean }[] };
  const prober: LanProber = {
    neighbours: () => lan.cache,
    async ping(addresses) {
      lan.cache = addresses.map((address) => ({ address, isResolved: lan.isWorking }));
      return lan.isWorking ? [...addresses] : [];
    },
    openArp: () => assert.fail('the survey uses the kernel for ARP'),
  };
  let nowMs = 0;
  const survey = new LanSurvey(prober, () => nowMs);
  const isSilentAfter = async (durationMs: number): Promise<boolean> => {
    for (const endMs = nowMs + durationMs; nowMs < endMs; nowMs += 1000) {
      const before = lan.cache;
      await survey.run(NETWORK, LINK, [], null);
      if (lan.cache.length === 0) lan.cache = before;
    }
    return survey.isSilent(NETWORK);
  };
  assert.equal(await isSilentAfter(60_000), false, 'nobody has asked for a machine');
  lan.cache = [{ address: PRINTER, isResolved: true }];
  assert.equal(await isSilentAfter(60_000), false);
  lan.isWorking = false;
  assert.equal(await isSilentAfter(31_000 + SILENCE_MS), true);
  lan.cache = [];
  assert.equal(await isSilentAfter(1000), true, 'the kernel has deleted the failed entry');
  lan.isWorking = true;
  assert.equal(await isSilentAfter(32_000), false);
  lan.isWorking = false;
  assert.equal(await isSilentAfter(31_000 + SILENCE_MS), true);
  survey.forget(NETWORK);
  assert.equal(survey.isSilent(NETWORK), false, 'a route that is offered again starts afresh');
});

test('a LAN is silent although a lost gateway still has a stale ARP entry', async () => {
  const nic = { address: '192.168.1.1' as Ip, mac: '02:00:00:00:01:01' };
  const prober: LanProber = {
    neighbours: () => [
      { address: nic.address, isResolved: true },
      { address: PRINTER, isResolved: false },
    ],
    ping: async () => [],
    openArp: () => assert.fail('the survey uses the kernel for ARP'),
  };
  let nowMs = 0;
  const survey = new LanSurvey(prober, () => nowMs);
  const isSilentWith = async (suggested: Ip[] | null): Promise<boolean> => {
    await survey.run(NETWORK, LINK, [{ offer: { nic } }], suggested);
    nowMs += SILENCE_MS;
    return survey.isSilent(NETWORK);
  };
  assert.equal(await isSilentWith(null), false, 'the other gateway answers');
  assert.equal(await isSilentWith([PRINTER]), true);
});

test('a broken LAN is silent and a working one is not, whatever the ARP cache held', async () => {
  const [outsideNetwork, offLink] = ['192.168.7.9', '172.16.0.9'] as [Ip, Ip];
  const lans = fc.record({
    others: fc.subarray([outsideNetwork, offLink]),
    isWorking: fc.boolean(),
    /** The second at which the kernel collects its entries. */
    flushAt: fc.nat(70),
    /** The second at which a workload sends a packet to the printer. */
    trafficAt: fc.option(fc.nat(70)),
  });
  const check = fc.property(lans, async ({ others, isWorking, flushAt, trafficAt }) => {
    // An entry stays resolved until it is used, and packets for an off-link address go elsewhere.
    const cache = new Map([PRINTER, ...others].map((address) => [address, true]));
    let second = -60;
    const answers = (address: Ip): boolean => {
      assert.notEqual(address, offLink);
      cache.set(address, isWorking || second < 0);
      return isWorking || second < 0;
    };
    const prober: LanProber = {
      neighbours: () => [...cache].map(([address, isResolved]) => ({ address, isResolved })),
      ping: async (addresses) => addresses.filter(answers),
      openArp: () => assert.fail('the survey uses the kernel for ARP'),
    };
    const survey = new LanSurvey(prober, () => second * 1000);
    for (; second < 120; second++) {
      if (second === flushAt) cache.clear();
      if (second === trafficAt) answers(PRINTER);
      await survey.run(NETWORK, LINK, [], null);
      if (isWorking) assert.equal(survey.isSilent(NETWORK), false);
    }
    assert.equal(survey.isSilent(NETWORK), !isWorking);
    assert.deepEqual(survey.probeTargets(NETWORK), isWorking ? [PRINTER] : []);
  });
  await fc.assert(check, { numRuns: 200 });
});

test('a host warns if no machine answers the gateway that it uses', () => {
  const route = { network: NETWORK, otherSites: [], gateway: 'gw', via: '10.32.0.1' as Ip };
  const codesFor = (isSilent: boolean) =>
    findRouteProblems({
      ...route,
      kind: 'routed',
      probeTargets: [],
      returnRoute: null,
      forwardingFix: null,
      isSilent,
    }).map(({ code }) => code);
  assert.deepEqual([codesFor(false), codesFor(true)], [[], ['lan-silent']]);
});
