/**
 * Tests IPAM on a single host: allocation, release, persistence across crashes, and reclaiming the
 * addresses of deleted workloads.
 *
 *   w1, w2, … ── [h1]
 *
 * @suite ci
 */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer, type ServerResponse } from 'node:http';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { listStateFiles } from '../../../lib/api/io/state-files.ts';
import { WEAVE } from '../../support/bundles.ts';
import { e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocate, getAddressOwners, ipamSummary } from '../../support/lab/ipam.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/24'];

const allocatedAddresses = async (host: Host): Promise<string[]> =>
  [...(await getAddressOwners(host)).keys()].sort();

const addressesIn = async (lab: Lab, netns: string): Promise<string> =>
  (await lab.exec(netns, ['ip', '-o', '-4', 'addr', 'show'])).stdout;

e2e(
  'addresses allocated by weave attach and weave expose are released by weave detach and weave hide',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await startMesh([h1, h2], { args: ARGS });
    const w1 = await Workload.join(h1, 'w1');
    assert.equal(w1.cidr, '10.36.0.1/24');
    // Referring to the same namespace by path returns the same address.
    assert.equal(await h1.weaveOk('attach', `/run/netns/${w1.netns}`), '10.36.0.1\n');
    assert.equal(await h1.weaveOk('attach', 'net:10.36.9.0/24', w1.netns), '10.36.9.1\n');
    assert.equal(
      await h1.weaveOk('attach', 'ip:10.99.0.7/24', '10.36.0.50/24', w1.netns),
      '10.99.0.7 10.36.0.50\n',
    );
    const w2 = await Workload.join(h2, 'w2');
    await waitFor('reply across hosts', 5_000, () => w1.reaches(w2.address));
    const exposed = (await h1.weaveOk('expose')).trim();
    assert.equal(exposed, '10.36.0.2');
    assert.equal(
      (await h1.weaveOk('expose')).trim(),
      exposed,
      'a repeated expose returns the same address',
    );
    await waitFor('reply from the host', 5_000, () => w1.reaches(exposed));
    // The address stays allocated while it is still exposed with another prefix length.
    await h1.weaveOk('expose', `${exposed}/16`);
    await h1.weaveOk('hide', `${exposed}/16`);
    assert.deepEqual(await allocatedAddresses(h1), [
      ...['10.36.0.1', '10.36.0.2', '10.36.0.50', '10.36.9.1', '10.99.0.7'],
    ]);
    const listed = await h1.weaveOk('ps', w1.netns);
    assert.match(listed, /10\.36\.0\.1\/24 10\.36\.9\.1\/24 10\.99\.0\.7\/24 10\.36\.0\.50\/24/);

    assert.equal(await h1.weaveOk('detach', 'net:10.36.9.0/24', w1.netns), '10.36.9.1\n');
    assert.equal(await h1.weaveOk('detach', '10.99.0.7/24', w1.netns), '10.99.0.7\n');
    // Without an address argument, detach removes all addresses in the default subnet.
    assert.equal(await h1.weaveOk('detach', w1.netns), '10.36.0.1 10.36.0.50\n');
    assert.doesNotMatch(await addressesIn(lab, w1.netns), /ethwe/);
    assert.equal(await h1.weaveOk('detach', w1.netns), '\n');
    // Detach also cleans up after a router that was killed partway through an attach.
    const last = await h1.weaveOk('attach', w1.netns);
    lab.ip(w1.netns, ['addr flush dev ethwe']);
    assert.equal(await h1.weaveOk('detach', w1.netns), last);
    assert.doesNotMatch((await lab.exec(w1.netns, ['ip', 'link'])).stdout, /ethwe/);
    assert.equal(await h1.weaveOk('hide'), `${exposed}\n`);
    assert.equal(await h1.weaveOk('hide'), '\n');
    assert.deepEqual(await allocatedAddresses(h1), []);
  },
);

e2e("weave hide and weave detach never release another owner's address", [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ args: ARGS });
  const db = await Workload.join(h1, 'db');
  const exposed = `${(await h1.weaveOk('expose')).trim()}/24`;
  const reserved = await allocate(h1, 'reserved');
  const owners = await getAddressOwners(h1);
  const assertRefused = async (error: RegExp, ...args: string[]): Promise<void> => {
    const before = await getAddressOwners(h1);
    const { code, stderr } = await h1.weave(...args);
    assert.deepEqual(await getAddressOwners(h1), before, args.join(' '));
    assert.notEqual(code, 0);
    assert.match(stderr, error);
  };
  await assertRefused(/belongs to ".*db"/, 'hide', exposed, db.cidr);

  // The attacker replaces its address, so that its interface looks like another workload's.
  const { netns } = await Workload.join(h1, 'attacker');
  const stolen = [db.cidr, exposed, reserved].map((cidr) => `addr add ${cidr} dev ethwe`);
  lab.ip(netns, ['addr flush dev ethwe', ...stolen]);
  await assertRefused(/belongs to ".*db"/, 'detach', db.cidr, netns);
  await h1.stopRouter();
  await h1.startRouter({ args: ARGS });
  await h1.weaveOk('detach', netns);
  assert.deepEqual(await getAddressOwners(h1), owners);
  assert.doesNotMatch(await addressesIn(lab, netns), /ethwe/);

  // A new namespace takes the name of one that a process keeps alive.
  const { logPath } = lab.start(db.netns, ['sh', '-c', 'echo $$; exec sleep 600'], { label: 'db' });
  await waitFor('the process', 10_000, () => readFileSync(logPath, 'utf8') !== '');
  for (const verb of ['delete', 'add']) execFileSync('ip', ['netns', verb, db.netns]);
  for (const verb of ['detach', 'attach']) await assertRefused(/still attached/, verb, db.netns);
  const advice = /"weave detach (\S+)"/.exec((await h1.weave('attach', db.netns)).stderr);
  assert.equal(await h1.weaveOk('detach', advice?.[1] ?? ''), `${db.address}\n`);
  await h1.weaveOk('attach', db.netns);
});

e2e('a failed attach leaves no address allocated', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ args: ARGS });
  const w1 = await Workload.join(h1, 'w1');
  const taken = lab.addNetns('taken');
  // An existing interface named ethwe makes the attach fail after the address has been allocated.
  lab.ip(taken, ['link add ethwe type veth peer name other']);
  for (const words of [[], ['10.36.0.60/24'], ['net:default', '10.36.0.61/24']]) {
    assert.notEqual((await h1.weave('attach', ...words, taken)).code, 0, words.join(' '));
  }
  assert.notEqual((await h1.weave('attach', 'no-such-namespace')).code, 0);
  assert.deepEqual(await allocatedAddresses(h1), [w1.address]);
  const clash = await h1.weave('attach', w1.cidr, lab.addNetns('other'));
  assert.equal(clash.code, 2);
  assert.match(clash.stderr, /address 10\.36\.0\.1\/24 .*(in use|owned) by .*w1/);
  assert.deepEqual(await allocatedAddresses(h1), [w1.address]);
  // Allocate both usable addresses of a /30, then request a third.
  const small = ['net:10.36.7.0/30'];
  const a = await Workload.join(h1, 'a', ...small);
  const b = await Workload.join(h1, 'b', ...small);
  assert.deepEqual([a.address, b.address], ['10.36.7.1', '10.36.7.2']);
  const argv = [process.execPath, WEAVE, '--socket', h1.socketPath, 'attach', ...small];
  const late = lab.start(h1.netns, [...argv, lab.addNetns('c')], { label: 'late' });
  await waitFor('the "Waiting for an address" message', 10_000, () =>
    /Waiting for an address[\s\S]*10\.36\.7\.0\/30/.test(readFileSync(late.logPath, 'utf8')),
  );
  assert.equal(await ipamSummary(h1), 'waiting for IP(s) to become available');
  late.kill('SIGTERM');
  await late.ended;
  // The waiting request was cancelled, so the freed address goes to the next request.
  await h1.weaveOk('detach', ...small, a.netns);
  assert.equal((await Workload.join(h1, 'd', ...small)).address, '10.36.7.1');
});

e2e(
  'address allocations are recovered after SIGKILL, even if the state file is corrupt',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    const w1 = await Workload.join(h1, 'w1');
    const file = join(h1.folder, 'dbipam.json');
    // Each allocation is persisted before it is returned, so none is lost when the router is
    // killed.
    for (let round = 0; round < 2; round += 1) {
      const given = new Set<string>(await allocatedAddresses(h1));
      const asking = Array.from({ length: 24 }, async (_, index) => {
        given.add((await allocate(h1, `r${round}-${index}`)).split('/')[0] as string);
      });
      await Promise.race(asking);
      await h1.stopRouter('SIGKILL');
      await Promise.allSettled(asking);
      await h1.startRouter({ args: ARGS });
      const kept = new Set(await allocatedAddresses(h1));
      for (const address of given)
        assert.ok(kept.has(address), `${address} was allocated but not persisted`);
      for (let index = 0; index < 24; index += 1) await h1.api('DELETE', `/ip/r${round}-${index}`);
    }
    await h1.weaveOk('expose');
    await h1.stopRouter('SIGKILL');

    const damaged = readFileSync(file, 'utf8').replace('"owned"', '"owmed"');
    writeFileSync(file, damaged);
    await h1.startRouter({ args: ARGS });
    assert.match(
      readFileSync(h1.router?.logPath ?? '', 'utf8'),
      /stored state is damaged.*ipam\.json/,
    );
    assert.equal(readFileSync(`${file}.damaged-1`, 'utf8'), damaged);
    // Addresses in use are discovered on the bridge, and are not allocated again.
    await waitFor(
      'both addresses to be claimed',
      15_000,
      async () => (await allocatedAddresses(h1)).length === 2,
    );
    assert.deepEqual(await allocatedAddresses(h1), ['10.36.0.1', '10.36.0.2']);
    assert.equal((await Workload.join(h1, 'w2')).address, '10.36.0.3');
    assert.equal(
      await h1.weaveOk('attach', w1.netns),
      '10.36.0.1\n',
      'the workload keeps its address',
    );
    await h1.weaveOk('reset');
    assert.deepEqual(listStateFiles(join(h1.folder, 'db')), [], 'reset leaves no state');
  },
);

/** Serves a minimal Docker API. The returned `say` function emits a container event. */
async function fakeEngine(t: TestContext, lab: Lab, running: Map<string, number>) {
  const path = join(lab.folder, 'engine.sock');
  const streams: ServerResponse[] = [];
  const server = createServer((request, response) => {
    const [, name = ''] = /^\/containers\/([^/]+)\/json$/.exec(request.url ?? '') ?? [];
    if (request.url?.startsWith('/events') === true) {
      response.writeHead(200).flushHeaders();
      streams.push(response);
    } else if (request.url?.startsWith('/containers/json') === true) {
      response.end(JSON.stringify([...running.keys()].map((Id) => ({ Id }))));
    } else {
      const [id, pid] = [...running].find(([known]) => known.startsWith(name)) ?? [];
      response.statusCode = id === undefined ? 404 : 200;
      response.end(JSON.stringify({ Id: id, State: { Pid: pid }, Config: {} }));
    }
  });
  await new Promise<void>((resolve) => server.listen(path, resolve));
  t.after(() => {
    server.closeAllConnections();
    server.close();
  });
  const say = (Action: string, ID: string): void => {
    for (const stream of streams) stream.write(`${JSON.stringify({ Action, Actor: { ID } })}\n`);
  };
  return { path, say };
}

e2e('addresses of deleted workloads are released', [], async (lab, t) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  const inside = lab.addNetns('c1');
  const main = lab.start(inside, ['sleep', '600'], { label: 'container' });
  const id = 'c'.repeat(64);
  const running = new Map([[id, main.pid]]);
  const engine = await fakeEngine(t, lab, running);
  const args = [...ARGS, '--docker-api', `unix://${engine.path}`];
  await h1.startRouter({ args });
  const gone = await Workload.join(h1, 'gone');
  const stays = await Workload.join(h1, 'stays');
  assert.equal(await h1.weaveOk('attach', id.slice(0, 12)), '10.36.0.3\n');
  assert.equal((await h1.api('POST', `/ip/${id}?check-alive=true`)).body, '10.36.0.3/24');
  const dead = await h1.api('POST', `/ip/${'d'.repeat(64)}?check-alive=true`);
  assert.deepEqual(dead, { status: 200, body: 'cancelled' });
  // A PID resolves to the same named namespace, and therefore to the same workload.
  assert.equal(await h1.weaveOk('attach', `${main.pid}`), '10.36.0.3\n');
  assert.equal(await allocate(h1, 'unwatched'), '10.36.0.4/24');

  lab.removeNetns(gone.netns);
  // A container that restarts within 30 s keeps its address.
  engine.say('die', id);
  engine.say('start', id);
  await waitFor('release after 30 s', 50_000, async () =>
    (await allocatedAddresses(h1)).every((address) => address !== gone.address),
  );
  assert.deepEqual(await allocatedAddresses(h1), [stays.address, '10.36.0.3', '10.36.0.4']);
  // A destroyed container's address is released immediately.
  running.delete(id);
  main.kill('SIGKILL');
  lab.removeNetns(inside);
  engine.say('destroy', id);
  await waitFor(
    'immediate release of the address',
    3_000,
    async () => (await allocatedAddresses(h1)).length === 2,
  );
  // Freed addresses are not reused immediately, because other hosts may still cache their previous
  // owner.
  assert.equal(await allocate(h1, 'next'), '10.36.0.5/24');

  // A workload that is deleted while the router is down is detected at the next start.
  await h1.stopRouter('SIGKILL');
  lab.removeNetns(stays.netns);
  await h1.startRouter({ args });
  assert.deepEqual(await allocatedAddresses(h1), ['10.36.0.4', '10.36.0.5']);
});

e2e(
  'with IPAM disabled, static addresses work and automatic allocation fails with an explanation',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter();
    const w1 = await Workload.attach(h1, 'w1', '10.36.0.9/24');
    for (const words of [['attach', w1.netns], ['expose'], ['detach', 'net:default', w1.netns]]) {
      const { code, stderr } = await h1.weave(...words);
      assert.equal(code, 1);
      assert.match(stderr, /IP address allocation must be enabled to use 'net:'/);
    }
    assert.equal((await h1.weave('prime')).code, 4);
    assert.equal((await h1.weave('ipam', 'check')).code, 4);
    assert.equal(await ipamSummary(h1), 'off');
    assert.doesNotMatch((await h1.api('GET', '/metrics')).body, /ipam/);
    assert.equal(await h1.weaveOk('detach', w1.cidr, w1.netns), '10.36.0.9\n');
  },
);

e2e('invalid IPAM API requests return 400 and change nothing', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ args: ARGS });
  await allocate(h1, 'c1');
  const json = { 'Content-Type': 'application/json' };
  const calls: readonly (readonly [string, string, string, RegExp])[] = [
    [
      'POST',
      '/ip/c2/10.50.0.0/24',
      '',
      /^range 10\.50\.0\.0\/24 out of bounds: 10\.36\.0\.0\/16\n/,
    ],
    ['POST', '/ip/c2/10.36.0.1/24', '', /^invalid subnet/],
    ['POST', '/ip/c2/x/24', '', /^invalid CIDR address/],
    ['PUT', '/ip/c2/10.36.0.1/24', '', /^Unable to claim: address 10\.36\.0\.1\/24 is already own/],
    ['PUT', '/ip/c2/::1/24', '', /^invalid Non-IPv4 address/],
    ['DELETE', '/ip/c2', '', /^Delete: no addresses for c2\n/],
    ['DELETE', '/ip/c1/10.36.0.9', '', /^Unable to free: Free: address 10\.36\.0\.9 not found/],
    ['POST', '/attach', '{"target":"x","addresses":["net:x"]}', /^addresses\.0: expected/],
    ['POST', '/expose', '{"addresses":["10.36.0.255/24"]}', /broadcast address/],
    ['POST', '/expose', '{"addresses":"all"}', /^addresses: expected a list/],
    ['POST', '/hide', '{}', /^addresses: expected a list/],
  ];
  for (const [method, path, body, expected] of calls) {
    const answer = await h1.api(method, path, body, body === '' ? {} : json);
    assert.equal(answer.status, 400, `${method} ${path} ${answer.body}`);
    assert.match(answer.body, expected);
  }
  assert.deepEqual(await allocatedAddresses(h1), ['10.36.0.1']);
  assert.equal(await ipamSummary(h1), 'ready');
});
