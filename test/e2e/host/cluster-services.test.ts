/**
 * Tests the translation of Kubernetes Services in the kernel. Runs without a router or a cluster.
 *
 *   lan ── eth0 [host] weave ── pod
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { parseCidr, parseIp } from '../../../core/ip.js';
import { ServiceProxy } from '../../../gateway/cluster-services/service-proxy.js';
import type { ServicePort } from '../../../gateway/cluster-services/service-record.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { problemLines } from '../../support/problems.js';
import { requireNetns, requireTool } from '../../support/requirements.js';
import { waitFor } from '../../support/wait.js';
import { HostFixture, run } from './rig.js';

const HOST = '10.32.0.1';
const POD = '10.32.0.5';
const FORGED = '10.32.0.9';
const SERVICE = '10.96.0.7';

const service = (address: string, pods: readonly string[]): ServicePort => ({
  address: parseIp(address),
  protocol: 'UDP',
  port: 80,
  hasAffinity: false,
  endpoints: pods.map((pod) => [parseIp(pod), 8080]),
});

async function createFixture(t: TestContext) {
  const rig = await HostFixture.create(t);
  const pod = await rig.addNetns('pod');
  const lan = await rig.addNetns('lan');
  const sh = (netns: string, script: string) => rig.inside(netns, 'bash', '-ec', script);
  await sh(
    rig.host,
    `ip link add weave up type bridge; ip addr add ${HOST}/16 dev weave
    ip link add port up master weave type veth peer eth0 netns ${pod}
    ip link add eth0 up type veth peer eth0 netns ${lan}; ip addr add 192.0.2.1/24 dev eth0
    ip route add 10.96.0.0/12 dev weave
    cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/{all,eth0}/rp_filter`,
  );
  await sh(
    pod,
    `ip link set eth0 up; ip addr add ${POD}/16 dev eth0
    nft 'add table ip seen; add chain ip seen input { type filter hook input priority 0; }
      add rule ip seen input udp dport 8080 counter drop'`,
  );
  await sh(
    lan,
    `ip link set eth0 up; ip addr add ${FORGED}/32 dev eth0
    ip route add default via 192.0.2.1 dev eth0 onlink`,
  );
  /** Returns a function that applies Service ports, as a newly started router would. */
  const startRouter = async () => {
    await rig.end();
    let deps!: HostDeps;
    const { nftTables } = rig.network({}, [], (given) => {
      deps = given;
      return given;
    });
    const proxy = new ServiceProxy('weave', nftTables, deps);
    // ServiceCIDRs may overlap.
    return async (ports: ServicePort[] | null, ranges = ['10.96.0.0/12', '10.96.0.0/16']) => {
      const overlayCidrs = [parseCidr(`${HOST}/16`)];
      const input = { overlayCidrs, clientNetworks: overlayCidrs, bridges: ['weave'], ports };
      await proxy.apply({ ...input, serviceRanges: ranges.map(parseCidr) }, true);
      assert.doesNotMatch(problemLines(rig.health).join(), /failed/);
    };
  };
  /** Sends a datagram to the Service, and returns how many datagrams the pod has received. */
  const send = async (netns: string): Promise<number> => {
    const listing = `sleep 0.2; ip netns exec ${pod} nft list table ip seen`;
    const output = await sh(netns, `echo >/dev/udp/${SERVICE}/80; ${listing}`);
    return Number(/packets (\d+)/.exec(output)?.[1]);
  };
  const list = () => sh(rig.host, 'nft --handle list ruleset');
  const waitForRules = (pattern: RegExp) =>
    waitFor(`${pattern} in the ruleset`, 10_000, async () => pattern.test(await list()));
  const deleteTable = () => sh(rig.host, 'nft delete table ip weave-services');
  return { host: rig.host, lan, startRouter, send, list, waitForRules, deleteTable };
}

const canRun = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

test('Service DNAT applies to packets from the host and its workloads, but not to spoofed packets from the LAN', async (t) => {
  if (!canRun(t)) return;
  const { host, lan, startRouter, send } = await createFixture(t);
  await (await startRouter())([service(SERVICE, [POD])]);
  assert.equal(await send(host), 1);
  assert.equal(await send(lan), 1);
  await run('ip', '-n', host, 'link', 'set', 'eth0', 'master', 'weave');
  await run('ip', '-n', lan, 'route', 'replace', 'default', 'via', HOST, 'dev', 'eth0', 'onlink');
  assert.equal(await send(lan), 2);
});

test("the Service proxy ignores endpoints on the host itself or outside the host's subnets", async (t) => {
  if (!canRun(t)) return;
  const { startRouter, list } = await createFixture(t);
  await (await startRouter())([service(SERVICE, [HOST, POD, '10.33.0.5'])]);
  assert.deepEqual((await list()).match(/(?<=dnat to )[\d.]+/g), [POD]);
});

test('the Service proxy updates only changed Services, and restores its nftables table if it is deleted', async (t) => {
  if (!canRun(t)) return;
  const { startRouter, list, waitForRules, deleteTable } = await createFixture(t);
  const apply = await startRouter();
  const kept = service(SERVICE, [POD]);
  const handles = async () => (await list()).match(/^table .*|dnat to 10\.32\.0\.5:.*/gm);
  await apply([kept, service('10.96.0.8', ['10.32.0.6']), service('10.96.0.9', ['10.32.0.6'])]);
  const before = await handles();
  await apply([kept, { ...service('10.96.0.9', ['10.32.0.7', '10.32.0.8']), hasAffinity: true }]);
  assert.deepEqual(await handles(), before);
  assert.doesNotMatch(await list(), /10\.96\.0\.8|10\.32\.0\.6/);
  await deleteTable();
  await waitForRules(/dnat to 10\.32\.0\.7/);
});

test('a restarted router keeps the existing DNAT rules until it receives the list of Services', async (t) => {
  if (!canRun(t)) return;
  const { host, startRouter, send, list, waitForRules, deleteTable } = await createFixture(t);
  await (await startRouter())([service(SERVICE, [POD])]);
  const apply = await startRouter();
  await apply(null);
  assert.equal(await send(host), 1);
  await deleteTable();
  await waitForRules(/reject/);
  await apply([service(SERVICE, [POD])]);
  assert.equal(await send(host), 2);
  await (await startRouter())(null, []);
  assert.doesNotMatch(await list(), /weave-services/);
});
