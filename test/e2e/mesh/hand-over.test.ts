/**
 * Tests that the first join hands the network over, and that only the founder prints tokens.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import { bootClones, findTokens, NPM_START, roleOf } from '../../support/lab/clones.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 20_000;

/** Fails if any file of the router contains the password, as text or in hex. */
async function assertForgotten(host: WholeHost, password: string): Promise<void> {
  const patterns = `-e ${password} -e ${Buffer.from(password).toString('hex')}`;
  assert.equal(await host.ok(`grep -rlF ${patterns} /etc/weave /var/lib/weave; true`), '');
}

/** Lists the grants of all workers. */
const listGrants = async (admin: WholeHost): Promise<string[]> =>
  JSON.parse(await admin.ok("weave report -f '{{json .WeaveNet.members.hosts}}'")).flatMap(
    ({ grants }: { grants: string[] | null }) => grants ?? [],
  );

const readPassword = async (host: WholeHost): Promise<string> =>
  (await host.ok('cat /etc/weave/password')).trim();

e2e('the first join leaves the home as the only admin', ['unshare'], async (lab) => {
  const [server, home] = await bootClones(lab, 2, '192.0.2.');
  const [token, ...others] = findTokens(await server.ok(NPM_START));
  assert.deepEqual(others, []);
  const again = await server.ok(NPM_START);
  assert.match(again, /weave join-token --hand-over/);
  const password = await readPassword(server);

  const joined = await home.ok(`echo ${token} | ${NPM_START} join 192.0.2.1 2>&1`);
  await assertForgotten(server, password);
  await assertForgotten(server, await readPassword(home));
  assert.match(joined, /This host is now the only admin, and host1 is a worker.*\n\n.* tar -czf /);
  assert.deepEqual(findTokens(again + joined), []);
  assert.deepEqual([await roleOf(server), await roleOf(home)], ['worker', 'admin']);
  assert.deepEqual(await listGrants(home), []);
  assert.match((await server.type('weave allow --yes any host2:22')).output, /host1 is a worker/);
});

e2e('repeating an interrupted join finishes the hand-over, once', ['unshare'], async (lab) => {
  const [server, home] = await bootClones(lab, 2, '192.0.2.');
  await server.ok(NPM_START);
  const [token] = findTokens(await server.ok('weave join-token --hand-over'));
  const join = `echo ${token} | weave join 192.0.2.1`;
  const password = await readPassword(server);

  const unsaved = await home.type(`${join} --password-file /dev/null/password`);
  assert.match(unsaved.output, /failed to complete the join/);
  const unstarted = await home.type(`${join} --log-file /dev/null/log`);
  assert.match(unstarted.output, /This host has joined the network/);
  assert.equal(await roleOf(server), 'admin');

  // The founder starts a workload after it has admitted the home, and a rule gives its name access.
  const web = await server.ok('ip netns add web && weave attach --name web web');
  await server.ok('weave allow --yes any web');

  // A mount point cannot be replaced, so the founder cannot empty the file, and must not confirm.
  await server.ok('mount --bind /etc/weave/password /etc/weave/password');
  const unconfirmed = home.type(join);
  await waitFor('the rotation', DEADLINE_MS, async () =>
    (await server.ok('cat /var/log/weave.log')).includes('failed to hand the network over'),
  );
  await home.ok("kill -KILL $(weave report -f '{{.WeaveNet.pid}}')");
  assert.notEqual((await unconfirmed).code, 0);
  await server.ok('umount /etc/weave/password');

  assert.match(await home.ok(`${join} 2>&1`), /This host is now the only admin/);
  await assertForgotten(server, password);
  assert.deepEqual(await listGrants(home), ['web']);
  await waitFor('the workload of the founder', DEADLINE_MS, async () =>
    (await home.ok('weave dns-lookup web')).includes(web.trim()),
  );
  await home.ok(`ping -c 1 -w 10 ${web.trim()}`);

  const [promotion] = findTokens(await home.ok('weave join-token --admin'));
  await server.ok(`echo ${promotion} | weave join 192.0.2.2`);
  assert.match(await home.ok(`${join} 2>&1`), /nothing was changed/);
  assert.deepEqual([await roleOf(server), await roleOf(home)], ['admin', 'admin']);
});

e2e('a founder behind NAT prints two tokens, of which one works', ['unshare'], async (lab) => {
  const [home, server, stranger] = await bootClones(lab, 3, '192.168.1.');
  const [worker, handOver] = findTokens(await home.ok(NPM_START));
  await server.ok(`echo ${worker} | weave join 192.168.1.1`);
  const refused = await stranger.type(`echo ${handOver} | weave join 192.168.1.1`);
  assert.match(refused.output, /refused to let this host join: the token is no longer valid/);
  assert.deepEqual([await roleOf(home), await roleOf(server)], ['admin', 'worker']);
  const restarted = await home.type('weave stop && weave launch');
  assert.match(restarted.output, /To add a host, run 'weave join-token'/);
  assert.deepEqual(findTokens(restarted.output), []);
});
