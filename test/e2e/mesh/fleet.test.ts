/**
 * Tests an autoscaled fleet: workers join with one ephemeral token, use an address and a name, and
 * lose power. The admin must clean up without help. `--thorough` runs sixty workers.
 *
 *   [admin] ── switch ── [worker], [worker], …
 */
import assert from 'node:assert/strict';
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { listStateFiles } from '../../../lib/api/io/state-files.ts';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { e2e } from '../../support/e2e.ts';
import { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { addAddresses, underlayAddresses } from '../../support/lab/underlay.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { waitFor } from '../../support/wait.ts';

const WORKERS = searchSize(3, 60);
const DEADLINE_MS = 25_000;
/** Sixty workers need twice this range, unless their blocks are reused. */
const RANGE = '10.50.0.0/19';

interface Worker {
  readonly host: Host;
  readonly peer: string;
  readonly workload: Workload;
}

/** Creates a machine with an empty disk. As in a cloud, addresses and host names are reused. */
function bootMachine(admin: Host, switchNetns: string, index: number): Host {
  const { lab } = admin;
  const netns = lab.addNetns(`h${index}`);
  const addresses = underlayAddresses(index % 3 === 2 ? 200 : index);
  lab.addVethPair({ netns: switchNetns, device: `h${index}` }, { netns, device: 'eth0' }, 1500);
  lab.ip(switchNetns, [`link set h${index} master br0`]);
  lab.ip(netns, addAddresses(addresses, 'eth0'));
  // The first packet of a booting machine replaces the neighbour entry of its predecessor.
  lab.ip(admin.netns, ['neigh flush dev eth0']);
  return new Host(lab, index, netns, addresses);
}

async function joinFleet(host: Host, admin: Host, token: string, name: string): Promise<Worker> {
  await host.weaveOk(
    ...['join', admin.address, token, '--socket', host.socketPath, '--nickname', name],
    ...['--docker-api=', '--plugin-mesh-socket=', '--plugin-socket=', '--lanes=0'],
    ...['--config', join(host.lab.folder, 'empty.yaml'), '--db-prefix', join(host.folder, 'db')],
    ...['--password-file', join(host.folder, 'password'), '--log-file', join(host.folder, 'log')],
  );
  const workload = await Workload.join(host, `w${host.label}`);
  await host.weaveOk('dns-add', workload.netns, '-h', `job-${host.label}.weave.local`);
  return { host, peer: (await host.report()).Router.Name, workload };
}

/** Removes the link first, so that the admin receives neither a FIN nor a RST. */
function losePower({ host, workload }: Worker, switchNetns: string): void {
  host.lab.ip(switchNetns, [`link del ${host.label}`]);
  host.lab.removeNetns(host.netns);
  host.lab.removeNetns(workload.netns);
}

async function measure(admin: Host): Promise<string> {
  const files = listStateFiles(join(admin.folder, 'db'));
  // A temporary file may have been renamed since it was listed.
  const sizeOf = (path: string) => statSync(path, { throwIfNoEntry: false })?.size;
  return JSON.stringify({
    ringEntries: (await admin.report()).IPAM?.Entries?.length,
    residentMiB: Math.round(admin.residentBytes() / 2 ** 20),
    fileBytes: Object.fromEntries(files.map((path) => [basename(path), sizeOf(path)])),
  });
}

e2e('workers that join with one token and lose power leave nothing behind', [], async (lab, t) => {
  lab.hasDns = true;
  const { hosts, switchNetns } = switchedHosts(lab, 1);
  const admin = hosts[0] as Host;
  const passwordFile = join(admin.folder, 'password');
  writeFileSync(join(lab.folder, 'empty.yaml'), '');
  writeFileSync(passwordFile, generateNetworkPassword(systemRandom), { mode: 0o600 });
  const options = { args: ['--password-file', passwordFile, '--ipalloc-range', RANGE] };
  await admin.startRouter(options);
  const client = await Workload.join(admin, 'client');
  const flags = ['--ephemeral', '--remove-after=5s', '--uses=100', '--ttl=2h'];
  const token = /weave-\S+/.exec(await admin.weaveOk('join-token', ...flags))?.[0] ?? '';
  t.diagnostic(`before: ${await measure(admin)}`);

  const workers: Worker[] = [];
  const running: Worker[] = [];
  for (let count = 1; count <= WORKERS; count++) {
    const host = bootMachine(admin, switchNetns, count + 1);
    const worker = await joinFleet(host, admin, token, count % 2 ? 'runner' : `runner-${count}`);
    workers.push(worker);
    running.push(worker);
    const addresses = [client, ...running.map(({ workload }) => workload)].map((w) => w.address);
    assert.equal(
      new Set(addresses).size,
      addresses.length,
      `${SAFETY_VIOLATION}: an address is in use twice`,
    );
    const { address } = worker.workload;
    await waitFor(`a reply from worker ${count}`, DEADLINE_MS, () => client.reaches(address));
    await waitFor(`the name of worker ${count}`, DEADLINE_MS, async () =>
      (await admin.weaveOk('status', 'dns')).includes(`job-${host.label} `),
    );
    if (count === Math.floor(WORKERS / 2)) {
      await admin.stopRouter('SIGKILL');
      await admin.startRouter(options);
    }
    // Every fourth worker overlaps with the next one.
    if (count % 4 === 1 && count < WORKERS) continue;
    for (const dying of running.splice(0)) losePower(dying, switchNetns);
  }

  await waitFor('the removal of all workers', 4 * DEADLINE_MS, async () => {
    // `weave status` tests the links. Without it, the last sessions take a minute to time out.
    if (WORKERS < 60) await admin.weave('status');
    const { ipam, problems } = (await admin.report()).WeaveNet ?? {};
    const owners = ipam?.owners.map(({ peer }) => peer);
    assert.deepEqual({ owners, problems }, { owners: [admin.name], problems: [] });
    return true;
  });
  t.diagnostic(`after: ${await measure(admin)}`);
  assert.match(await admin.weaveOk('doctor'), /\nNo faults found\.\n$/);
  // The event log and the latest revocations, with their host names, are kept on purpose.
  const traces = new RegExp(['runner', 'job-', ...workers.map(({ peer }) => peer)].join('|'));
  await waitFor('the end of all traces', DEADLINE_MS, async () => {
    for (const view of ['--full', 'peers', 'connections', 'targets', 'dns', 'ipam', 'members'])
      assert.doesNotMatch(await admin.weaveOk('status', view), traces);
    assert.doesNotMatch((await admin.api('GET', '/metrics')).body, traces);
    const { Router, WeaveNet } = await admin.report();
    assert.doesNotMatch(JSON.stringify([Router, WeaveNet?.dns, WeaveNet?.dataPlane]), traces);
    const { state } = JSON.parse(readFileSync(join(admin.folder, 'dbstate.json'), 'utf8'));
    assert.deepEqual([state.targets, state.neighbours], [[], []]);
    return true;
  });
  for (const address of new Set(workers.map(({ workload }) => workload.address))) {
    const { status, body } = await admin.api('PUT', `/ip/reused/${address}/19`);
    assert.equal(status, 204, body);
  }
});
