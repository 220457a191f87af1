/** Tests when missing host port rules are reported. cluster/pod-settings uses the real portmap. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { HostPortCheck } from '../../../../../features/kubernetes/node/host-port-check.ts';

const ID = 'c0ffee';
const NETNS = '/run/netns/cni-1';

/** Creates a node with one pod that has a host port. `outputs` has the programs that succeed. */
function createNode(t: TestContext, outputs: Record<string, string>, second = 'portmap') {
  const root = mkdtempSync(join(tmpdir(), 'weave-host-ports-'));
  t.after(() => rmSync(root, { recursive: true }));
  const cache = join(root, 'var/lib/cni/results');
  mkdirSync(cache, { recursive: true });
  const plugins = [{ type: 'weave-net' }, { type: second }];
  const attachment = {
    containerId: ID,
    ifName: 'eth0',
    config: btoa(JSON.stringify({ cniVersion: '1.0.0', name: 'weave', plugins })),
    cniArgs: Object.entries({ K8S_POD_NAMESPACE: 'shop', K8S_POD_NAME: 'web' }),
    capabilityArgs: { portMappings: [{ HostPort: 80 }] },
    // As with containerd 1.6 and 1.7, only the result names the namespace.
    result: { interfaces: [{ name: 'vethwepl1' }, { name: 'eth0', sandbox: NETNS }] },
  };
  writeFileSync(join(cache, 'web'), JSON.stringify(attachment));
  writeFileSync(join(cache, 'truncated'), '{');
  const run = async ([program = '', , path]: readonly string[]) => {
    if (program === 'test') assert.equal(path, NETNS);
    return outputs[program] ?? assert.fail();
  };
  const check = new HostPortCheck({ root, run });
  return async (): Promise<boolean[]> => {
    const problems = [await check.run(), await check.run()];
    return problems.map((problem) => problem?.message.endsWith(': shop/web') ?? false);
  };
}

test('rules that are missing twice are reported, also after a restart of the router', async (t) => {
  const outputs = { iptables: '', test: '' };
  const checkTwice = createNode(t, outputs);
  assert.deepEqual(await checkTwice(), [false, true]);
  outputs.iptables = `-A CNI-HOSTPORT-DNAT -m comment --comment "id: ${ID}"`;
  assert.deepEqual(await checkTwice(), [false, false]);
});

test('on a host without iptables, only rules that were seen before are reported', async (t) => {
  const outputs = { nft: '', test: '' };
  const checkTwice = createNode(t, outputs);
  assert.deepEqual(await checkTwice(), [false, false]);
  outputs.nft = `tcp dport 80 dnat to 10.32.0.2:80 comment "${ID}"`;
  assert.deepEqual(await checkTwice(), [false, false]);
  outputs.nft = '';
  assert.deepEqual(await checkTwice(), [false, true]);
});

test('pods from before a reboot, and pods without portmap, are not reported', async (t) => {
  assert.deepEqual(await createNode(t, { iptables: '' })(), [false, false]);
  assert.deepEqual(await createNode(t, { iptables: '', test: '' }, 'tuning')(), [false, false]);
});
