/**
 * Networks with an original router among them that are founded while everybody asks for addresses,
 * or formed apart and connected. Needs a binary, see ipam.test.ts. `IPAM_STARTS` repeats them.
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../support/e2e.js';
import { type Host, ownRouter, type RouterKind } from '../support/lab/host.js';
import {
  allocate,
  allocateFromStart,
  assertDistinct,
  findings,
  keepAllocating,
  sharesOn,
} from '../support/lab/ipam.js';
import type { Lab } from '../support/lab/lab.js';
import { REAL_ROUTER_VARIABLE, realRouter } from '../support/lab/real-router.js';
import { switchedHosts } from '../support/lab/topologies.js';
import { waitFor } from '../support/wait.js';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const STARTS = Number(process.env['IPAM_STARTS'] ?? 1);
const ours = ownRouter;
const theirs = realRouter(binary, { allocates: true });
const args = ['--ipalloc-range', '10.36.0.0/16'];
const EACH = 50;

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  for (let round = 1; round <= STARTS; round++) {
    e2e(`${name}, round ${round}`, ['iptables', 'unshare'], async (lab, t) => {
      if (binary === '') {
        t.skip(`needs ${REAL_ROUTER_VARIABLE}, the path of the original's weaver`);
        return;
      }
      await body(lab);
    });
  }
}

const isOneRing = async (hosts: readonly Host[]): Promise<boolean> => {
  const views = await Promise.all(hosts.map(sharesOn));
  const texts = views.map((shares) =>
    shares
      .map(({ peer, addresses }) => `${peer} ${addresses}`)
      .sort()
      .join(),
  );
  return texts[0] !== '' && new Set(texts).size === 1;
};

for (const kinds of [
  [theirs, ours, ours],
  [ours, theirs, ours],
] as RouterKind[][]) {
  const who = kinds.map((kind) => (kind === ours ? 'ours' : 'original')).join(', ');
  interop(`${who}: start and ask for ${EACH} addresses each at once`, async (lab) => {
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

interop('a network of ours meets an original with a ring of its own, under load', async (lab) => {
  const { hosts } = switchedHosts(lab, 3, { kinds: [ours, ours, theirs] });
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  await h1.startRouter({ args });
  await h2.startRouter({ args, peers: [h1.address] });
  await h3.startRouter({ args });
  await Promise.all([h1.waitEstablished(h2), h2.waitEstablished(h1)]);
  const before = await Promise.all(hosts.map((host) => allocate(host, `before-${host.label}`)));
  assert.notEqual(before[0], before[1]);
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
  // The original has the lowest address, too, and can't tell by what.
  const holder = h1.label === hosts.find((_, i) => before[i] === before[2])?.label ? h1 : h2;
  await waitFor('the duplicate', 60_000, async () =>
    (await findings(holder)).some((finding) => finding.includes('is in use twice')),
  );
});
