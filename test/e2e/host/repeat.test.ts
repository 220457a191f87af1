/**
 * Runs each command that changes state twice, as a configuration management tool would.
 *
 *   workload ── [h1] ── switch ── [h2], [h3]          h2 and h3 start later
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Member, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import {
  ADMIN_COMMANDS,
  NAMED_HOST_COMMANDS,
  SECOND_HOST_COMMANDS,
  SINGLE_HOST_COMMANDS,
} from '../../support/repeated-commands.ts';
import { waitFor } from '../../support/wait.ts';

/** Returns the state that other hosts would receive again if a command rewrote it. */
async function readReplicatedState(host: Host): Promise<unknown> {
  const path = join(host.folder, `db${StateFileName.router}`);
  const { signedRules, routeApprovals, routes } = JSON.parse(readFileSync(path, 'utf8')).state;
  assert.notEqual(signedRules, undefined);
  const names = host.router?.running() ? ((await host.report()).DNS?.Entries ?? []) : [];
  const own = names.filter(({ Origin }) => Origin === host.name);
  return { signedRules, routeApprovals, routes, own };
}

async function readCaKey(host: Host): Promise<unknown> {
  const path = join(host.folder, `db${StateFileName.members}`);
  const { caKey } = JSON.parse(readFileSync(path, 'utf8')).state;
  assert.notEqual(caKey, undefined);
  return caKey;
}

async function runTwice(
  host: Host,
  words: readonly string[],
  read = readReplicatedState,
): Promise<void> {
  const run = async () => JSON.parse(await host.weaveOk(...words, '--output=json'));
  const first = await run();
  // The router closes its API before the lab learns that the process has ended.
  if (words[0] === 'stop') await host.router?.ended;
  const state = await read(host);
  const second = await run();
  const title = words.join(' ');
  assert.deepEqual([title, first.changed, second.changed], [title, true, false]);
  assert.deepEqual(Object.keys(second), Object.keys(first), title);
  assert.deepEqual(await read(host), state, title);
}

e2e('a repeated command succeeds and changes nothing', [], async (lab) => {
  lab.hasDns = true;
  const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const options = { password: PASSWORD, args: ['--ipalloc-range', '10.36.0.0/16'] };
  await h1.startRouter(options);
  // The router saves this key shortly after it has started, which would look like a change. The
  // rules and the route approvals each save their own copy.
  await waitFor('every copy of the CA key', 20_000, async () => {
    const state = JSON.stringify(await readReplicatedState(h1));
    return state.includes('"caKey":"') && !state.includes('"caKey":null');
  });
  lab.ip(h1.netns, [
    'link add lan type veth peer name lan-peer',
    ...['link set lan up', 'link set lan-peer up'],
    ...['addr add 192.168.7.1/24 dev lan', 'addr add 192.168.8.1/24 dev lan'],
  ]);
  h1.givesGateway = true;
  const workload = lab.addNetns('w1');
  const rules = join(lab.folder, 'rules');
  writeFileSync(rules, 'web db:5432\nmail db:25\n');
  const split = (line: string): string[] =>
    line.replace('$WORKLOAD', workload).replace('$RULES', rules).split(' ');

  for (const line of SINGLE_HOST_COMMANDS) await runTwice(h1, split(line));

  // Something that is missing again is restored, and counts as a change.
  await runTwice(h1, split('attach 10.98.0.1/24 $WORKLOAD'));
  lab.ip(workload, ['route del 224.0.0.0/4']);
  await runTwice(h1, split('attach 10.98.0.1/24 $WORKLOAD'));

  await h2.startRouter({ ...options, peers: [h1.address] });
  // host2 gets no address range, because `weave rmpeer` would then wait for five minutes.
  await h1.weaveOk('expose', '10.97.0.1/24');
  await h2.weaveOk('expose', '10.97.0.2/24');
  await waitFor(
    'the exit node',
    20_000,
    async () => (await h2.report()).WeaveNet?.exitNodes !== undefined,
  );
  for (const line of SECOND_HOST_COMMANDS) await runTwice(h2, split(line));
  await waitFor(
    'host2 to be gone',
    20_000,
    async () => (await h1.report()).Router.Peers?.length === 1,
  );
  await h3.startRouter({ ...options, peers: [h1.address] });
  await h1.waitEstablished(h3);
  for (const line of ADMIN_COMMANDS) await runTwice(h1, split(line), readCaKey);

  // What the router has removed is still known after a restart.
  await h1.stopRouter();
  await h1.startRouter(options);
  for (const line of ['remove spare', 'rmpeer spare', 'route remove 192.168.8.0/24']) {
    const { changed } = JSON.parse(await h1.weaveOk(...split(line), '--output=json'));
    assert.equal(changed, false, line);
  }

  // A typo must not pass for a repetition.
  for (const [line, error] of Object.entries({
    'allow --yes --remove mail db:26': /no such rule/,
    'route remove 192.168.9.0/24': /does not advertise/,
    'route revoke 192.168.9.0/24 host1': /is not approved/,
    'detach 10.98.0.1/16 $WORKLOAD': /is not attached/,
    'detach nowhere': /nowhere/,
    'rename host9 host1': /no host host9/,
    'rmpeer host9': /host9 owns no addresses/,
    'remove --yes host9': /no host host9/,
  })) {
    const { code, stdout, stderr } = await h1.weave(...split(line), '--output=json');
    const { exitCode, error: message, ...rest } = JSON.parse(stderr);
    assert.deepEqual([code === 0, exitCode, stdout, rest], [false, code, '', {}], line);
    assert.match(message, error);
  }
  const { stderr } = await h1.weave('detach', workload);
  assert.match(stderr, /it is still attached with 10\.98\.0\.1\/24/);
});

e2e('a repeated command that needs the names of hosts changes nothing', [], async (lab) => {
  lab.hasDns = true;
  const { hosts } = switchedHosts(lab, 2);
  await startNamed(hosts, { password: PASSWORD });
  // `weave publish` fails unless the port works.
  Member.of(hosts[1] as Host, [25]);
  for (const line of NAMED_HOST_COMMANDS) await runTwice(hosts[0] as Host, line.split(' '));
});
