/** Tests that what an admin has signed is in force when its command returns, and stays so. */
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const listRules = async ({ lab, netns }: Host): Promise<string> =>
  (await lab.exec(netns, ['nft', 'list', 'ruleset'])).stdout;

e2e('weave allow waits for each host, and names one that does not answer', [], async (lab) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  await startNamed([h1, h2], { password: PASSWORD });
  await Member.attach(h2, ['db'], []);
  const pid = h2.router?.pid as number;
  for (const port of [5001, 5002, 5003]) {
    process.kill(pid, 'SIGSTOP');
    const command = h1.weave('allow', '--yes', 'host1', `db.weave.local:${port}`);
    await waitFor('the signature', 20_000, async () =>
      (await h1.weaveOk('allow')).includes(`tcp/${port}`),
    );
    process.kill(pid, 'SIGCONT');
    const { code, stderr } = await command;
    assert.match(await listRules(h2), new RegExp(`dport ${port}`));
    assert.equal(code, 0, stderr);
  }
  process.kill(pid, 'SIGSTOP');
  const allow = () => h1.weave('allow', '--yes', 'host1', 'db.weave.local:5004');
  const [first, repeated] = [await allow(), await allow()];
  process.kill(pid, 'SIGCONT');
  assert.match(first.stderr, /no other host has confirmed this change/);
  for (const { stderr } of [first, repeated]) assert.match(stderr, /as in force.*: host2/);
});

e2e('a publication outlasts a password that is set by hand, with a warning', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  await startNamed(hosts, { password: PASSWORD });
  await h1.weave('publish', 'host2:2525', 'host1:25');
  await waitFor('the publication', 20_000, async () => /2525/.test(await listRules(h2)));
  await Promise.all(hosts.map((host) => host.stopRouter()));
  for (const { folder, netns } of hosts) {
    for (const name of readdirSync(folder))
      if (name.includes('members.json')) rmSync(join(folder, name));
    await lab.exec(netns, ['nft', 'flush', 'ruleset']);
  }
  const options = { args: NAMED_ARGS, password: `another ${PASSWORD}`, peers: [h1.address] };
  await Promise.all(hosts.map((host) => host.startRouter(options)));
  await waitFor('the warning', 20_000, async () =>
    /publication of host2:2525\S* is not signed/.test((await h2.weave('status')).stdout),
  );
  await waitFor('its rules', 20_000, async () => /dport 2525 .*dnat/.test(await listRules(h2)));
});
