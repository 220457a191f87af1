/**
 * Tests that a change is complete when it is acknowledged: afterwards, the firewall and the state
 * files no longer change. Every endpoint that is not a GET runs with `nft` and the disk slow, and
 * then failing. A new endpoint fails the first test until it is in `listSteps` or `NOT_RUN`.
 *
 *   db, client, late, pod ── [h1] ── switch ── [h2] ── LAN          h3 is a stopped worker
 */

import assert from 'node:assert/strict';
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { BRIDGE_PORT_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import { ROUTE_PURPOSES } from '../../../scripts/reference/route-purposes.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { demoteOtherAdmins, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { runSync } from '../../support/shell.ts';
import { waitFor } from '../../support/wait.ts';

/** How long a slow boundary takes. It must exceed the time in which the test takes a snapshot. */
const STALL_MS = 400;
/** How long the test watches for late changes. The router polls for some twice a second. */
const WATCH_MS = 700;
const LAN = '172.30.0.0/24';

const FAULTS = ['slow-nft', 'slow-disk', 'failing-nft', 'failing-disk'] as const;
type Fault = (typeof FAULTS)[number];

/** The endpoints that this test does not call, under the reason. */
const NOT_RUN: Readonly<Record<string, readonly string[]>> = {
  'it only reads, or removes its probe before it replies': [
    'POST /packet-filter',
    'POST /vms/check',
    'POST /settings',
    'POST /rules/probe',
    'POST /publications/check',
  ],
  'it ends or restarts the router, and bypasses the barrier or changes nothing before that': [
    'POST /stop',
    'POST /hand-over',
    'POST /reset',
    'DELETE /peer',
    'POST /join',
  ],
  'it needs a new network, and saves before it acts; mesh/hand-over kills the router during it': [
    'POST /join/hand-over',
  ],
};

interface Step {
  readonly endpoint: string;
  /** The values of the path's parameters, in order. */
  readonly values?: readonly string[];
  readonly query?: string;
  readonly body?: object | (() => object);
  /**
   * Whether the endpoint bypasses the barrier, and promises only the workload's own port security.
   * Under access rules, a pod's port stays blocked until the rules have caught up.
   */
  readonly skipsBarrier?: boolean;
}

interface Names {
  /** The network namespaces that are attached and detached in each round. */
  readonly late: string;
  readonly pod: string;
  /** The peer name of a stopped worker, which the round removes. */
  readonly stopped: string;
  readonly tokenId: () => string;
}

const DB = '10.36.0.201';
const CLIENT = '10.36.0.202';

/** Lists the requests of one round, which leaves h1 able to run the next round. */
function listSteps({ late, pod, stopped, tokenId }: Names): Step[] {
  const name = (method: string, path: string, values: string[], query: string): Step => ({
    endpoint: `${method} /name${path}`,
    values,
    query,
  });
  const post = (path: string, body: NonNullable<Step['body']>): Step => ({
    endpoint: `POST ${path}`,
    body,
  });
  const cni = (command: string): Step => ({
    ...post('/cni', {
      ...{ plugin: 'weave-net', command, containerId: 'pod', ifName: 'eth0' },
      netns: `/run/netns/${pod}`,
      config: { cniVersion: '1.1.0', name: 'weave', type: 'weave-net' },
    }),
    skipsBarrier: true,
  });
  const vault = 'fqdn=vault.weave.local';
  const admin = 'fqdn=admin.weave.local';
  const rules = 'admin vault\nhost2 vault\nadmin host1:22\n';
  const h1 = '7a:00:00:00:00:01';
  return [
    name('PUT', '/:container/:ip', ['weave:extern', DB], vault),
    name('PUT', '/:container', ['weave:extern'], `${admin}&type=A&data=${CLIENT}`),
    name('DELETE', '/:container/:ip', ['weave:extern', CLIENT], admin),
    name('PUT', '/:container/:ip', ['other', CLIENT], admin),
    name('DELETE', '/:container', ['other'], admin),
    name('DELETE', '', [], vault),
    post('/rules', { from: 'client', to: 'db', action: 'add' }),
    post('/rules', { from: 'client', to: 'db', action: 'remove' }),
    post('/rules/file', { text: '', mode: 'apply' }),
    post('/rules/file', { text: `${rules}${LAN} vault\n`, mode: 'apply' }),
    post('/grants', { host: 'host2', subjects: ['*'], action: 'remove' }),
    post('/grants', { host: 'host2', subjects: ['*'], action: 'add' }),
    post('/publications', { from: 'host1:25', to: 'host2:25', action: 'add' }),
    post('/publications', { from: 'host1:25', action: 'remove' }),
    post('/placements', { project: 'shop', sign: [{ host: 'host2', services: ['db'] }] }),
    post('/placements', { project: 'shop', sign: [] }),
    post('/attach', { target: late, addresses: [], options: { names: ['vault'], gateway: true } }),
    post('/routes', { network: LAN, action: 'approve', gateway: 'host2' }),
    post('/exit-node', { host: 'host2' }),
    post('/routes', { network: LAN, action: 'revoke', gateway: 'host2' }),
    post('/exit-node', { host: 'none' }),
    post('/detach', { target: late, addresses: [] }),
    post('/expose', { addresses: ['10.99.0.1/24'] }),
    post('/hide', { addresses: ['10.99.0.1/24'] }),
    { endpoint: 'POST /expose/:ip/:length', values: ['10.98.0.1', '24'] },
    { endpoint: 'DELETE /expose/:ip/:length', values: ['10.98.0.1', '24'] },
    cni('ADD'),
    cni('DEL'),
    { endpoint: 'POST /ip/:id', values: ['a'] },
    { endpoint: 'POST /ip/:id/:ip/:length', values: ['a', '10.36.0.0', '25'] },
    { endpoint: 'PUT /ip/:id/:ip/:length', values: ['b', '10.36.0.20', '24'] },
    { endpoint: 'DELETE /ip/:id/:ip', values: ['b', '10.36.0.20'] },
    { endpoint: 'DELETE /ip/:id', values: ['a'] },
    { endpoint: 'POST /connect', query: 'peer=192.0.2.77' },
    { endpoint: 'POST /forget', query: 'peer=192.0.2.77' },
    post('/join-token', { seconds: 600, uses: 1, isAdmin: false }),
    post('/join-token/revoke', () => ({ id: tokenId() })),
    post('/members/rename', { peer: h1, name: 'other', force: true }),
    post('/members/rename', { peer: h1, name: 'host1', force: true }),
    { endpoint: 'DELETE /peer/:name', values: [stopped], query: 'force=true' },
    post('/members', { remove: [stopped] }),
  ];
}

test('every endpoint that can change something is checked, or is exempt for a stated reason', () => {
  // `npm run check` compares this list with the routes in the code.
  const declared = Object.values(ROUTE_PURPOSES).flatMap((group) => Object.keys(group));
  const steps = listSteps({ late: '', pod: '', stopped: '', tokenId: () => '' });
  assert.deepEqual(
    new Set([...steps.map(({ endpoint }) => endpoint), ...Object.values(NOT_RUN).flat()]),
    new Set(declared.filter((endpoint) => !endpoint.startsWith('GET '))),
  );
});

function send(host: Host, { endpoint, values = [], query = '', body }: Step) {
  const [method = '', pattern = ''] = endpoint.split(' ');
  const remaining = [...values];
  const path = pattern.replace(/:\w+/g, () => remaining.shift() ?? '');
  const json = JSON.stringify(typeof body === 'function' ? body() : body);
  return host.api(method, `${path}?${query}`, json, { 'Content-Type': 'application/json' });
}

/** The keys that traffic and time change. */
const VOLATILE = new Set([
  'handle',
  'counter',
  'expires',
  'sha256',
  'eventLog',
  'neighbours',
  'newForMs',
]);
/** Matches the ICMP rules that list the current neighbours, which follow the mesh. */
const NEIGHBOUR_RULE = /"comment":"about a peer"/;
const parseStable = (text: string) =>
  JSON.parse(text, (key, value) => (VOLATILE.has(key) ? undefined : value));

/** Returns the host's nftables objects as lines, without the sets that packets fill. */
function readFirewall({ netns }: Host): string[] {
  const text = runSync(['ip', 'netns', 'exec', netns, 'nft', '-j', 'list', 'ruleset']);
  const objects: { set?: { flags?: string[] } }[] = parseStable(text).nftables;
  return objects
    .filter(({ set }) => !/dynamic|timeout/.test(`${set?.flags}`))
    .map((object) => JSON.stringify(object))
    .filter((line) => !NEIGHBOUR_RULE.test(line));
}

/** Whether a list element is a pod or a detached workload, whose entry expires on a timer. */
const mayExpire = (item: { id?: unknown; spec?: unknown } | null): boolean =>
  item?.spec === null || `${item?.id}`.startsWith('cni:');

/** Returns one line for each top-level key of each state file. */
function readStateFiles({ folder }: Host): string[] {
  return readdirSync(folder)
    .filter((name) => /^db(?!ipam|exit-reason).*\.json$/.test(name))
    .flatMap((name) =>
      Object.entries(parseStable(readFileSync(join(folder, name), 'utf8')).state).map(
        ([key, value]) =>
          `${name} ${key} ${JSON.stringify(Array.isArray(value) ? value.filter((item) => !mayExpire(item)) : value)}`,
      ),
    );
}

function diffLines(before: readonly string[], after: readonly string[]): string[] {
  return [
    ...before.filter((line) => !after.includes(line)).map((line) => `- ${line}`),
    ...after.filter((line) => !before.includes(line)).map((line) => `+ ${line}`),
  ].map((line) => line.slice(0, 2000));
}

/** Returns the environment in which a router obeys the fault files in `directory`. */
function prepareFaults(directory: string): Record<string, string> {
  mkdirSync(directory);
  const script = `#!/bin/sh
if [ "$1" = -f ]; then
  [ -e ${directory}/slow-nft ] && sleep ${STALL_MS / 1000}
  [ -e ${directory}/failing-nft ] && { echo 'Error: Cannot allocate memory' >&2; exit 1; }
fi
exec ${runSync(['sh', '-c', 'command -v nft']).trim()} "$@"
`;
  writeFileSync(join(directory, 'nft'), script, { mode: 0o755 });
  return {
    PATH: `${directory}:${process.env['PATH']}`,
    NODE_OPTIONS: `--import=${new URL('../../support/lab/faulty-boundaries.ts', import.meta.url)}`,
    WEAVE_FAULTS: directory,
    WEAVE_STALL_MS: `${STALL_MS}`,
  };
}

/** Starts the hosts, and leaves one stopped worker for each fault. */
async function prepareHosts(lab: Lab, faults: string): Promise<[Host, ...Host[]]> {
  lab.hasDns = true;
  const [h1, h2, ...others] = switchedHosts(lab, 2 + FAULTS.length).hosts as [Host, Host];
  const options = { password: PASSWORD, args: NAMED_ARGS };
  // Placements need the Docker feature, but no running engine.
  const args = [
    ...NAMED_ARGS,
    '--docker-api',
    `unix://${faults}/engine.sock`,
    '--plugin-socket=',
    '--plugin-mesh-socket=',
  ];
  await h1.startRouter({ ...options, args, env: prepareFaults(faults) });
  await h1.weaveOk('attach', '--name', 'db', `${DB}/24`, lab.addNetns('db'));
  await h1.weaveOk('attach', '--name', 'client', `${CLIENT}/24`, lab.addNetns('client'));
  await h1.weaveOk('expose', '--closed');
  const peers = [h1.address];
  await h2.startRouter({ ...options, peers });
  await Promise.all(
    others.map((host: Host) =>
      host.startRouter({ ...options, peers, args: [...NAMED_ARGS, '--no-expose'] }),
    ),
  );
  for (const host of [h2, ...others]) await h1.waitEstablished(host);
  await demoteOtherAdmins(h1, [h2, ...others]);
  await Promise.all(others.map((host: Host) => host.stopRouter()));
  lab.ip(h2.netns, ['link add lan up type bridge', 'addr add 172.30.0.1/24 dev lan']);
  for (const network of [LAN, 'default'])
    await waitFor(`h2 to offer ${network}`, 20_000, () =>
      h2.weaveOk('route', 'add', network).then(() => true),
    );
  await h1.weaveOk('allow', '--yes', 'admin', 'vault');
  return [h1, ...others];
}

e2e('an acknowledged change is in the firewall and on disk', [], async (lab, t) => {
  const faults = join(lab.folder, 'faults');
  const [h1, ...stopped] = await prepareHosts(lab, faults);
  const namespaces = { late: lab.addNetns('late'), pod: lab.addNetns('pod') };
  let tokenId = '';

  async function check(step: Step, fault: Fault): Promise<string[]> {
    const read = (): string[] => {
      const lines = fault.endsWith('nft') ? readFirewall(h1) : readStateFiles(h1);
      return step.skipsBarrier
        ? lines.filter(
            (line) => line.includes(`"${BRIDGE_PORT_NFT_TABLE}"`) && line.includes('"bridge"'),
          )
        : lines;
    };
    writeFileSync(join(faults, fault), '');
    let reply = await send(h1, step);
    // A repeated request finds its change in memory, and must not mistake that for success.
    if (reply.status >= 300) reply = await send(h1, step);
    const acknowledged = reply.status < 300 ? read() : null;
    rmSync(join(faults, fault));
    if (acknowledged === null) {
      assert.match(`${fault} ${reply.body}`, /^failing.*(ENOSPC|allocate memory)/, step.endpoint);
      reply = await send(h1, step);
      assert.ok(reply.status < 300, `${step.endpoint} after the repair: ${reply.body}`);
    }
    assert.doesNotMatch(reply.body, /"error":\{/, step.endpoint);
    if (step.endpoint === 'POST /join-token') tokenId = JSON.parse(reply.body).id;
    // The slow rounds have shown that a successful repetition is complete.
    if (acknowledged === null) return [];
    await delay(WATCH_MS);
    return diffLines(acknowledged, read());
  }

  for (const [round, fault] of FAULTS.entries()) {
    await t.test(fault, async () => {
      const names = { ...namespaces, stopped: stopped[round]?.name ?? '', tokenId: () => tokenId };
      const late: string[] = [];
      for (const step of listSteps(names)) {
        const changes = await check(step, fault);
        if (changes.length > 0) late.push(JSON.stringify(step), ...changes);
      }
      assert.ok(late.length === 0, `changes after the acknowledgement:\n${late.join('\n')}`);
    });
  }
});
