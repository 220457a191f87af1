/**
 * Tests hosts created from another host's disk: clones, restored backups and replacements.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *                   |
 *                 [h3] ── w3, with the state of h1
 */
import assert from 'node:assert/strict';
import { cpSync, readFileSync } from 'node:fs';
import { basename } from 'node:path';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../../support/lab/host.ts';
import { assertDistinct, findings } from '../../support/lab/ipam.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 20_000;
const ARGS = ['--ipalloc-range', '10.36.0.0/20'];
const PINGS = { count: 600, intervalSeconds: 0.01 };

/** A router kind that chooses its own peer name and overlay address, as it does by default. */
const nameless: RouterKind = {
  ...ownRouter,
  argv: (host, options) => {
    const words = ownRouter.argv(host, options).filter((word) => word !== '--no-expose');
    return words.toSpliced(words.indexOf('--name'), 2);
  },
};

const logOf = (host: Host): string => readFileSync(host.router?.logPath ?? '', 'utf8');
const nameOf = async (host: Host): Promise<string> => (await host.report()).Router.Name;
const isConnected = async (host: Host, count: number): Promise<boolean> =>
  (await host.connections()).filter(({ State }) => State === 'established').length === count;

const exposedOn = async (host: Host): Promise<string[]> => {
  const { exposures } = JSON.parse((await host.api('GET', '/exposures')).body) as {
    exposures: { cidr: string }[];
  };
  return exposures.map(({ cidr }) => cidr);
};

/** Copies a host's current persistent state, as cloning its disk would. */
function copyState(from: Host, to: Host): void {
  const isState = (path: string): boolean =>
    path === from.folder || /^db(?!.*(lock|\.new|\.next)$)/.test(basename(path));
  cpSync(from.folder, to.folder, { recursive: true, filter: isState });
}

async function network(lab: Lab, count: number) {
  const kinds = Array.from({ length: count }, () => nameless);
  const hosts = switchedHosts(lab, count, { kinds }).hosts as [Host, Host, Host];
  const [h1, h2] = hosts;
  await h1.startRouter({ password: PASSWORD, args: ARGS });
  await h2.startRouter({ password: PASSWORD, args: ARGS, peers: [h1.address] });
  await waitFor('connection', DEADLINE_MS, () => isConnected(h1, 1));
  const w1 = await Workload.join(h1, 'w1');
  const w2 = await Workload.join(h2, 'w2');
  await waitFor('reply', DEADLINE_MS, () => w2.reaches(w1.address));
  return { hosts, w1, w2 };
}

e2e(
  'a clone of a running host takes a new peer name without causing packet loss',
  [],
  async (lab) => {
    const { hosts, w1, w2 } = await network(lab, 3);
    const [h1, h2, h3] = hosts;
    const name = await nameOf(h1);
    assert.notEqual(
      name,
      await nameOf(h2),
      'two new hosts on one machine get different peer names',
    );
    copyState(h1, h3);
    const later = await Workload.join(h1, 'later');

    const pings = Promise.all([w2.ping(w1.address, PINGS), w1.ping(w2.address, PINGS)]);
    const options = { password: PASSWORD, args: ARGS, peers: [h2.address] };
    await h3.startRouter(options);
    const w3 = await Workload.join(h3, 'w3');
    await waitFor('full mesh', DEADLINE_MS, () => isConnected(h3, 2));
    await waitFor('reply', DEADLINE_MS, () => w3.reaches(w1.address));
    for (const { sent, received, output } of await pings) assert.equal(received, sent, output);

    assert.equal(await nameOf(h1), name);
    const own = await nameOf(h3);
    assert.notEqual(own, name);
    const exposed = await waitFor('addresses of all hosts', DEADLINE_MS, async () => {
      const cidrs = (await Promise.all(hosts.map(exposedOn))).flat();
      return cidrs.length === hosts.length ? cidrs : null;
    });
    assertDistinct([...exposed, ...[w1, w2, w3, later].map(({ cidr }) => cidr)]);
    assert.match(logOf(h3), /probably from a cloned disk; switching to a new peer name/);
    const sentence = new RegExp(
      `peer name \\(${name}\\) as "host1" .* switched to the peer name ${own}`,
    );
    assert.match(await h3.weaveOk('status'), sentence);
    for (const host of hosts) assert.deepEqual(await findings(host), []);

    await h3.stopRouter();
    await h3.startRouter(options);
    assert.equal(await nameOf(h3), own, 'the new peer name is persistent');
  },
);

e2e("a host restored from a dead host's disk keeps its peer name", [], async (lab) => {
  const { hosts, w1, w2 } = await network(lab, 3);
  const [h1, h2, h3] = hosts;
  const name = await nameOf(h1);
  copyState(h1, h3);
  // Take the link down first, so that peers are not notified.
  lab.ip(h1.netns, ['link set eth0 down']);
  await h1.stopRouter('SIGKILL');
  await h3.startRouter({ password: PASSWORD, args: ARGS, peers: [h2.address] });
  assert.equal(await nameOf(h3), name);
  await waitFor('connection', DEADLINE_MS, () => isConnected(h3, 1));
  const w3 = await Workload.join(h3, 'w3');
  assertDistinct([w1, w2, w3].map(({ cidr }) => cidr));
  await waitFor('reply', DEADLINE_MS, () => w3.reaches(w2.address));
  assert.deepEqual(await findings(h2), []);
});

e2e(
  'a cloned host with an explicit --name refuses to run, even while the original host is down',
  [],
  async (lab) => {
    const { hosts } = await network(lab, 3);
    const [h1, , h3] = hosts;
    const name = await nameOf(h1);
    copyState(h1, h3);
    // The clone dials the host from which it was copied.
    const options = { password: PASSWORD, args: [...ARGS, '--name', name], peers: [h1.address] };
    const isOver = /belongs to the host \\"host1\\" \(.*Remove the option/;
    h3.block(h1);
    await h3.startRouter(options);
    h3.heal();
    assert.equal(await h3.router?.ended, 1, 'the router exits on a name collision at runtime');
    assert.match(logOf(h3), isOver);
    copyState(h1, h3);
    assert.equal(
      await h3.spawnRouter(options).ended,
      1,
      'the router exits on a name collision at startup',
    );
    assert.match(logOf(h3), isOver);
    await h1.stopRouter();
    assert.equal(await h3.spawnRouter(options).ended, 1);
    assert.match(logOf(h3), isOver);
    await h1.startRouter({ password: PASSWORD, args: ARGS });
    await waitFor('connection', DEADLINE_MS, () => isConnected(h1, 1));
    assert.equal(await nameOf(h1), name);
  },
);

e2e(
  'a cloned host that started in isolation renumbers its workloads when it joins the network',
  [],
  async (lab) => {
    const { hosts, w1, w2 } = await network(lab, 3);
    const [h1, h2, h3] = hosts;
    const name = await nameOf(h1);
    copyState(h1, h3);
    h3.block(h1, h2);
    await h3.startRouter({ password: PASSWORD, args: ARGS, peers: [h2.address] });
    assert.equal(await nameOf(h3), name, 'the clone has not detected the collision yet');
    const w3 = await Workload.join(h3, 'w3');
    const later = await Workload.join(h1, 'later');
    assert.ok([w1.cidr, later.cidr].includes(w3.cidr), 'the clone allocates a duplicate address');
    const pings = w2.ping(w1.address, PINGS);
    h3.heal();
    await waitFor(
      'the clone to change its peer name',
      DEADLINE_MS,
      async () => (await nameOf(h3)) !== name,
    );
    await waitFor('full mesh', DEADLINE_MS, () => isConnected(h3, 2));
    const { sent, received, output } = await pings;
    assert.equal(received, sent, output);
    const present = await lab.exec(w3.netns, ['ip', '-4', '-o', 'address', 'show', 'dev', 'ethwe']);
    const [cidr = ''] = /10\.36\.\d+\.\d+\/\d+/.exec(present.stdout) ?? [];
    assertDistinct([w1.cidr, w2.cidr, later.cidr, cidr]);
    await waitFor('a reply from the new address', DEADLINE_MS, () =>
      w2.reaches(cidr.split('/')[0] as string),
    );
  },
);
