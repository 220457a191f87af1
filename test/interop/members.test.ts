/**
 * Tests membership in networks that contain Weave Net 2 routers, which have the password but no
 * certificate. Requires the Weave Net 2 `weaver` binary:
 *
 *   WEAVE_REAL_ROUTER=/path/to/weaver npm test -- interop
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { holdFor, waitFor } from '../support/wait.ts';

type ThreeHosts = [Host, Host, Host];

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const v3 = ownRouter;
const legacy = legacyRouter(binary);
const DEADLINE_MS = 30_000;
/** How long a refused peer is given to reconnect. Its first retries fall within this time. */
const RETRY_MS = 4_000;

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  e2e(name, ['ethtool', 'iptables'], async (lab, t) => {
    if (binary !== '') await body(lab);
    else t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
  });
}

/** Starts an admin that has a password file. Returns a function that rotates the password. */
async function startAdmin(host: Host): Promise<() => Promise<string>> {
  const file = join(host.folder, 'password');
  writeFileSync(file, `${PASSWORD}\n`, { mode: 0o600 });
  await host.startRouter({ args: ['--password-file', file] });
  return async () => {
    await host.weaveOk('password', 'rotate', '--yes');
    return readFileSync(file, 'utf8').trimEnd();
  };
}

async function restart(host: Host, password: string, ...peers: Host[]): Promise<void> {
  await host.stopRouter();
  await host.startRouter({ password, peers: peers.map(({ address }) => address) });
}

async function isConnected(host: Host, other: Host): Promise<boolean> {
  const connections = await host.connections();
  return connections.some(
    ({ State, Info }) => State === 'established' && Info.includes(other.name),
  );
}

const plug = (host: Host, number: number): Workload =>
  Workload.plug(host, `w${number}`, `10.40.0.${number}/16`, 1376);

const waitForReply = (from: Workload, to: Workload): Promise<boolean> =>
  waitFor(`a reply from ${to.label} to ${from.label}`, DEADLINE_MS, () => from.reaches(to.address));

/** Adds a rule on one host, and waits until another host has it. */
async function assertRuleSpreads(from: Host, to: Host, target: string): Promise<void> {
  await from.weaveOk('allow', '--yes', '10.50.0.0/24', target);
  await waitForRule(to, target);
}

const waitForRule = (host: Host, target: string): Promise<boolean> =>
  waitFor(`the rule for ${target} on ${host.label}`, DEADLINE_MS, async () =>
    (await host.weaveOk('allow')).includes(target),
  );

/** Returns the fingerprints of the unrevoked keys that `observer` has for the member's name. */
async function keysOf(member: Host, observer: Host): Promise<string[]> {
  const hosts = (await observer.report()).WeaveNet?.members?.hosts ?? [];
  return hosts.flatMap((host) => (host.peer === member.name ? host.fingerprint : []));
}

interop(
  'after a rotation, a legacy peer needs the new password, and a worker reaches it through an admin',
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { kinds: [v3, v3, legacy] });
    const [admin, worker, old] = hosts as ThreeHosts;
    const rotate = await startAdmin(admin);
    for (const host of [worker, old]) await restart(host, PASSWORD, admin);
    await waitFullMesh(hosts);
    const w1 = plug(admin, 1);
    const w2 = plug(worker, 2);
    const w3 = plug(old, 3);
    await waitForReply(w2, w3);

    // The rotation turns the second admin into a worker.
    const password = await rotate();
    await holdFor(RETRY_MS);
    for (const host of [admin, worker])
      assert.equal(await isConnected(host, old), false, SAFETY_VIOLATION);
    assert.equal(await w3.reaches(w1.address), false, SAFETY_VIOLATION);
    await waitForReply(w2, w1);

    await restart(old, password, admin, worker);
    await admin.waitEstablished(old);
    await waitForReply(w2, w3);
    await waitForReply(w3, w2);
    assert.equal(await isConnected(worker, old), false);
    assert.match(readFileSync(worker.router?.logPath ?? '', 'utf8'), /legacy-needs-admin/);
  },
);

interop(
  'a legacy peer relays certificates, access rules and password rotations between v3 peers',
  async (lab) => {
    const [h1, relay, h3] = switchedHosts(lab, 3, { kinds: [v3, legacy, v3] }).hosts as ThreeHosts;
    h1.block(h3);
    h3.block(h1);
    const rotate = await startAdmin(h1);
    await restart(relay, PASSWORD, h1);
    await restart(h3, PASSWORD, relay);
    const w1 = plug(h1, 1);
    const w3 = plug(h3, 3);
    await waitFor('both certificates', DEADLINE_MS, async () => {
      const keys = await Promise.all([keysOf(h1, h3), keysOf(h3, h1)]);
      return keys.every(({ length }) => length === 1);
    });
    await waitForReply(w1, w3);
    await assertRuleSpreads(h1, h3, '10.51.0.0/24');

    // h3 is stopped, so it can learn the second rule only from the snapshot.
    await h3.stopRouter();
    await h1.weaveOk('allow', '--yes', '10.50.0.0/24', '10.52.0.0/24');
    const password = await rotate();
    await restart(relay, password, h1);
    await h1.waitEstablished(relay);
    await restart(h3, password, relay);
    await waitForRule(h3, '10.52.0.0/24');
    await waitForReply(w3, w1);
  },
);

interop('a host can be rolled back to Weave Net 2 and upgraded again', async (lab) => {
  let current = v3;
  const switchable: RouterKind = {
    argv: (host, options) => current.argv(host, options),
    env: (host, options) => current.env(host, options),
  };
  const { hosts } = switchedHosts(lab, 3, { kinds: [v3, v3, switchable] });
  const [h1, h2, h3] = hosts as ThreeHosts;
  await startMesh(hosts, { password: PASSWORD });
  const w1 = plug(h1, 1);
  const w3 = plug(h3, 3);
  const [firstKey] = await keysOf(h3, h1);
  assert.ok(firstKey);

  current = legacy;
  await restart(h3, PASSWORD, h1, h2);
  await waitFullMesh(hosts, DEADLINE_MS);
  await waitForReply(w1, w3);
  for (const host of [h1, h2]) assert.deepEqual(await keysOf(h3, host), []);

  current = v3;
  await restart(h3, PASSWORD, h1, h2);
  // The host finds its former key revoked, and takes a new key under the same peer name.
  await waitFullMesh(hosts, DEADLINE_MS);
  await waitForReply(w1, w3);
  const keys = await keysOf(h3, h1);
  assert.equal(keys.length, 1);
  assert.notEqual(keys[0], firstKey);
  await assertRuleSpreads(h3, h2, '10.51.0.0/24');
});
