/**
 * Tests an address range shared between v3 peers and legacy peers. Requires the Weave Net 2
 * `weaver` binary:
 *
 *   WEAVE_REAL_ROUTER=/path/to/weaver npm test -- interop
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch            which host runs which router varies
 *   [h3] ──┘
 *
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../support/lab/host.ts';
import {
  allocate,
  allocateMany,
  assertDistinct,
  findings,
  getAddressOwners,
  getRangeShares,
  ipamSummary,
  startAllocation,
} from '../support/lab/ipam.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const v3 = ownRouter;
const legacy = legacyRouter(binary, { allocates: true });
const RANGE = ['--ipalloc-range', '10.36.0.0/24'];
const RANGE_ADDRESSES = 256;
/** Long enough for several retries by Weave Net 2, which retries every five seconds. */
const DEADLINE_MS = 30_000;

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  e2e(name, ['iptables', 'unshare'], async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    await body(lab);
  });
}

async function startAll(lab: Lab, kinds: readonly RouterKind[], init: string): Promise<Host[]> {
  const { hosts } = switchedHosts(lab, kinds.length, { kinds });
  const args = [...RANGE, '--ipalloc-init', init];
  await startMesh(hosts, { password: PASSWORD, args });
  return hosts;
}

/** Waits until the host reports exactly these owners, and their shares cover the whole range. */
async function assertShares(host: Host, owners: readonly Host[]): Promise<void> {
  await waitFor(`${owners.length} owners on ${host.label}`, DEADLINE_MS, async () => {
    const shares = await getRangeShares(host);
    const total = shares.reduce((sum, { addresses }) => sum + addresses, 0);
    const names = new Set(shares.map(({ peer }) => peer));
    const complete = owners.every(({ name }) => names.has(name)) && names.size === owners.length;
    if (complete && total === RANGE_ADDRESSES) return true;
    const reasons = host.kind === v3 ? await findings(host) : [];
    throw new Error(`shares ${JSON.stringify(shares)} ${reasons.join(' ')}`);
  });
}

const kindName = (kind: RouterKind): string => (kind === v3 ? 'v3' : 'legacy');

for (const kinds of [[v3, legacy] as const, [legacy, v3] as const]) {
  const order = kinds.map(kindName).join(', ');
  interop(`peers agree on a ring and transfer space to each other (${order})`, async (lab) => {
    const hosts = (await startAll(lab, kinds, 'consensus=2')) as [Host, Host];
    const [h1, h2] = hosts;
    const first = await Promise.all([allocate(h1, 'first'), allocate(h2, 'first')]);
    for (const host of hosts) await assertShares(host, hosts);
    // h1 allocates more than half of the range, so it must request space from h2. Then h2 allocates
    // almost all of the remaining addresses.
    const many = await allocateMany(h1, 170, 4, 'many');
    const rest = await allocateMany(h2, 80, 4, 'rest');
    assertDistinct([...first, ...many, ...rest]);
    assert.equal((await getAddressOwners(...hosts)).size, 252);
    for (const host of hosts) {
      assert.ok(host.router?.running());
      await assertShares(host, hosts);
      await waitFor('ready', DEADLINE_MS, async () => (await ipamSummary(host)) === 'ready');
    }
    // Claiming an address in the other peer's range succeeds only if the address is free.
    assert.equal((await h1.api('DELETE', '/ip/first')).status, 204);
    const [address = ''] = (first[0] as string).split('/');
    const claim = (ident: string) => h2.api('PUT', `/ip/${ident}/${address}/24`);
    assert.equal((await claim('claimer')).status, 204);
    const taken = (many.at(-1) as string).split('/')[0];
    const refused = await h2.api('PUT', `/ip/claimer/${taken}/24`);
    assert.equal(refused.status, 400);
    assert.match(refused.body, /is owned by other peer|already owned by/);
    assert.equal((await getAddressOwners(...hosts)).size, 252);
  });

  interop(`a peer takes over the range of a crashed peer (${order})`, async (lab) => {
    const hosts = (await startAll(lab, kinds, 'consensus=2')) as [Host, Host];
    const [h1, h2] = hosts;
    await Promise.all(hosts.map((host) => allocate(host, 'first')));
    await assertShares(h1, hosts);
    await h2.stopRouter('SIGKILL');
    await waitFor('unreachable owner', 90_000, async () =>
      (await getRangeShares(h1)).some(({ unreachable }) => unreachable),
    );
    const answer = await waitFor('take-over', DEADLINE_MS, async () => {
      const { status, body } = await h1.api(
        'DELETE',
        `/peer/${h2.nickname}?force=true&deleted=true`,
      );
      return status === 200 ? body : null;
    });
    assert.match(answer, /^\d+ IPs taken over from host2\n$/);
    await assertShares(h1, [h1]);
    assertDistinct(await allocateMany(h1, 252, 4, 'many'));
    // Restart h2 with its stale ring. A v3 peer must stay connected and report that its range was
    // taken over.
    const args = [...RANGE, '--ipalloc-init', 'consensus=2'];
    await h2.startRouter({ password: PASSWORD, args, peers: [h1.address] });
    if (h2.kind === v3) {
      await h1.waitEstablished(h2);
      await waitFor('a finding about the range', DEADLINE_MS, async () =>
        (await findings(h2)).some((finding) => finding.includes('10.36.0.128')),
      );
      const { Connections } = (await h1.report()).Router;
      assert.equal(Connections?.filter(({ State }) => State === 'established').length, 1);
    }
    assert.ok(h1.router?.running());
  });

  interop(`a peer hands over its range when it leaves (${order})`, async (lab) => {
    const hosts = (await startAll(lab, kinds, 'consensus=2')) as [Host, Host];
    const [h1, h2] = hosts;
    await Promise.all(hosts.map((host) => allocate(host, 'first')));
    await assertShares(h2, hosts);
    assert.equal((await h2.api('DELETE', '/peer')).status, 204);
    for (const host of hosts) await assertShares(host, [h1]);
    assert.deepEqual(await h2.api('POST', '/ip/late'), { status: 200, body: 'cancelled' });
    assertDistinct(await allocateMany(h1, 250, 4, 'many'));
  });
}

interop(
  'v3 and legacy IPAM observers get addresses once a legacy peer creates the ring',
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { kinds: [v3, legacy, legacy] });
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    const start = (host: Host, init: string, ...peers: Host[]) =>
      host.startRouter({
        password: PASSWORD,
        args: [...RANGE, '--ipalloc-init', init],
        peers: peers.map(({ address }) => address),
      });
    await start(h1, 'observer');
    await start(h2, 'observer', h1);
    const waiting = [startAllocation(h1, 'c1'), startAllocation(h2, 'c2')];
    await waitFor('priming', DEADLINE_MS, async () => (await ipamSummary(h1)) === 'priming');
    await start(h3, 'consensus=1', h1, h2);
    assertDistinct([...(await Promise.all(waiting)), await allocate(h3, 'c3')]);
  },
);

interop(
  'with conflicting IPAM seeds, a v3 peer adopts the legacy ring and reports duplicates',
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { kinds: [v3, legacy] });
    const [h1, h2] = hosts as [Host, Host];
    const start = (host: Host, ...peers: string[]) =>
      host.startRouter({
        password: PASSWORD,
        args: [...RANGE, '--ipalloc-init', `seed=${host.name}`],
        peers,
      });
    await start(h1);
    const first = await allocate(h1, 'c1');
    await start(h2, h1.address);
    assert.equal(await allocate(h2, 'c2'), first);
    await waitFor('the duplicate', DEADLINE_MS, async () =>
      (await findings(h1)).some((finding) => finding.includes('in use twice')),
    );
    assertDistinct([await allocate(h1, 'c3'), await allocate(h2, 'c4'), await allocate(h2, 'c5')]);
    for (const host of hosts) assert.ok(host.router?.running());
  },
);

interop(
  'removing a dead legacy peer releases its range, and legacy peers get blocks of it',
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { kinds: [v3, legacy, legacy] });
    const [admin, survivor, dead] = hosts as [Host, Host, Host];
    const args = [...RANGE, '--ipalloc-init', `seed=${dead.name}`];
    const file = join(admin.folder, 'password');
    writeFileSync(file, `${PASSWORD}\n`, { mode: 0o600 });
    await admin.startRouter({ args: [...args, '--password-file', file] });
    const peers = [admin.address];
    for (const host of [survivor, dead])
      await host.startRouter({ password: PASSWORD, args, peers });
    await waitFullMesh(hosts);
    const first = [await allocate(admin, 'first')];
    const block = (await getRangeShares(admin)).find(({ peer }) => peer === admin.name);
    assert.equal(block?.addresses, 16);
    // A legacy peer chooses its donor at random, so this may split the admin's block.
    first.push(await allocate(survivor, 'first'));
    await assertShares(admin, hosts);

    await dead.stopRouter('SIGKILL');
    await admin.weaveOk('remove', '--yes', dead.name);
    await assertShares(admin, [admin, survivor]);
    await survivor.stopRouter('SIGKILL');
    await survivor.startRouter({ password: readFileSync(file, 'utf8').trimEnd(), args, peers });
    await admin.waitEstablished(survivor);
    await assertShares(survivor, [admin, survivor]);
    assertDistinct([...first, ...(await allocateMany(survivor, 252, 4, 'many'))]);
  },
);
