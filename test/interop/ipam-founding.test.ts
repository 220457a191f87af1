/**
 * Tests IPAM in networks that include a legacy peer and either start up or merge while hosts are
 * allocating addresses. Requires the Weave Net 2 binary; see ipam.test.ts. Set `IPAM_STARTS` to
 * repeat each test.
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../support/lab/host.ts';
import {
  allocate,
  allocateFromStart,
  assertDistinct,
  findings,
  getRangeShares,
  keepAllocating,
} from '../support/lab/ipam.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const STARTS = Number(process.env['IPAM_STARTS'] ?? 1);
const v3 = ownRouter;
const legacy = legacyRouter(binary, { allocates: true });
const args = ['--ipalloc-range', '10.36.0.0/16'];
const EACH = 50;

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  for (let round = 1; round <= STARTS; round++) {
    e2e(`${name}, round ${round}`, ['iptables', 'unshare'], async (lab, t) => {
      if (binary === '') {
        t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
        return;
      }
      await body(lab);
    });
  }
}

const isOneRing = async (hosts: readonly Host[]): Promise<boolean> => {
  const views = await Promise.all(hosts.map(getRangeShares));
  const texts = views.map((shares) =>
    shares
      .map(({ peer, addresses }) => `${peer} ${addresses}`)
      .sort()
      .join(),
  );
  return texts[0] !== '' && new Set(texts).size === 1;
};

for (const kinds of [
  [legacy, v3, v3],
  [v3, legacy, v3],
] as RouterKind[][]) {
  const who = kinds.map((kind) => (kind === v3 ? 'v3' : 'legacy')).join(', ');
  interop(`peers that allocate during startup get unique addresses (${who})`, async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { kinds });
    const [first] = hosts as [Host];
    for (const host of hosts) {
      host.spawnRouter({ args, peers: host === first ? [] : [first.address] });
    }
    const given = await Promise.all(hosts.map((host) => allocateFromStart(host, EACH)));
    assertDistinct(given.flat());
    await waitFor('one ring', 60_000, () => isOneRing(hosts));
  });
}

interop('a v3 network merges rings with a legacy peer while allocating addresses', async (lab) => {
  const { hosts } = switchedHosts(lab, 3, { kinds: [v3, v3, legacy] });
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  await h1.startRouter({ args });
  await h2.startRouter({ args, peers: [h1.address] });
  await h3.startRouter({ args });
  await Promise.all([h1.waitEstablished(h2), h2.waitEstablished(h1)]);
  const before = await Promise.all(hosts.map((host) => allocate(host, `before-${host.label}`)));
  assert.notEqual(before[0], before[1], SAFETY_VIOLATION);
  const load = keepAllocating([h1, h2]);
  await h1.weaveOk('connect', h3.address);
  await waitFor('one ring', 60_000, () => isOneRing(hosts));
  const metMs = performance.now();
  const more = await allocateFromStart(h3, EACH);
  await waitFor('more addresses', 60_000, async () => {
    return load.given.filter(({ askedMs }) => askedMs > metMs).length >= EACH;
  });
  await load.stop();
  const late = load.given.filter(({ askedMs }) => askedMs > metMs).map(({ cidr }) => cidr);
  assertDistinct([...late, ...more]);
  const early = load.given.filter(({ askedMs }) => askedMs <= metMs).map(({ cidr }) => cidr);
  assertDistinct([...before.slice(0, 2), ...early, ...late]);
  // The legacy peer also allocated the lowest address. Only the v3 peer can report the duplicate.
  const owner = h1.label === hosts.find((_, i) => before[i] === before[2])?.label ? h1 : h2;
  await waitFor('the duplicate', 60_000, async () =>
    (await findings(owner)).some((finding) => finding.includes('is in use twice')),
  );
});
