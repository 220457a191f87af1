/**
 * Tests that `weave reset --force` removes Weave Net's rules, interfaces and state while the router
 * is down, and leaves everything else intact.
 */
import assert from 'node:assert/strict';
import { WEAVE } from '../../support/bundles.ts';
import { attachWorkloadPerHost, e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';

/** Runs the reset over a private /var/lib, to protect any router on the test machine. */
const RESET = `
  mount -t tmpfs none /var/lib && mkdir /var/lib/weave && cd /var/lib/weave || exit 70
  touch weavestate.json weavestate.json.damaged-7 weavedata.db other.txt
  "$0" "$1" reset --force && ls`;

e2e(
  "weave reset --force removes only Weave Net's state after the router has crashed",
  ['unshare', 'mount'],
  async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    lab.nft(
      host.netns,
      'table ip filter {\n' +
        'chain FORWARD { type filter hook forward priority 0; policy drop; }\n' +
        '}',
    );
    const ruleset = async (): Promise<string> =>
      (await lab.exec(host.netns, ['nft', 'list', 'ruleset'])).stdout;
    const before = await ruleset();
    await host.startRouter();
    const [w1] = (await attachWorkloadPerHost([host])) as [Workload];
    await host.weaveOk('expose', '10.40.1.1/16');
    assert.match(await ruleset(), /10\.40\.0\.0\/16 accept/);
    await host.stopRouter('SIGKILL');
    // A table left by a policy controller that is no longer running.
    lab.nft(host.netns, 'add table inet weave-npc');
    // Add the routing rule and route that an automatic address uses, and one unrelated rule.
    const ip = async (...words: string[]): Promise<string> =>
      (await lab.exec(host.netns, ['ip', ...words])).stdout;
    await ip('rule', 'add', 'to', '10.32.0.0/12', 'table', '22350', 'protocol', '87');
    await ip('route', 'add', 'default', 'dev', 'lo', 'table', '22350');
    await ip('rule', 'add', 'from', '10.1.0.1', 'to', '10.2.0.0/16', 'table', 'main');
    assert.equal((await host.weave('reset')).code, 1);
    const argv = ['unshare', '-m', 'sh', '-c', RESET, process.execPath, WEAVE];
    const env = { WEAVE_SOCKET: host.socketPath };
    const result = await lab.exec(host.netns, argv, { env });
    assert.deepEqual([result.code, result.stdout], [0, 'other.txt\n']);
    assert.match(result.stderr, /^Note: no router was running .*'weave rmpeer HOST'.*\n$/);
    assert.equal(await ruleset(), before);
    assert.doesNotMatch(await ip('rule'), /22350/);
    assert.match(await ip('rule'), /from 10\.1\.0\.1 to 10\.2/);
    assert.equal(await ip('route', 'show', 'table', '22350'), '');
    const links = (await lab.exec(host.netns, ['ip', '-o', 'link', 'show'])).stdout;
    assert.doesNotMatch(links, /weave|vethwe/);
    assert.doesNotMatch((await w1.exec(['ip', '-o', 'link', 'show'])).stdout, /ethwe/);
  },
);
