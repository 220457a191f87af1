/** Tests the commands that help shells and scripts use Docker with Weave Net. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fixture } from './fixture.ts';

test('weave env and weave config fail, name the replacement of the proxy, and are not in the help', async (t) => {
  const { weave } = await fixture(t);
  for (const words of [['env'], ['env', '--restore'], ['config']]) {
    const { code, stdout, stderr } = await weave(words, { DOCKER_HOST: 'tcp://192.0.2.9:12375' });
    // Shells evaluate the standard output of these commands.
    assert.deepEqual([code, stdout], [1, '']);
    assert.match(stderr, /^weave \w+: .*proxy was removed; use .*--net=weave.*'weave attach'\n$/);
  }
  assert.doesNotMatch((await weave(['help', '--all'])).stdout, /^ *(weave )?(env|config)\b/m);
});

test('docker-bridge-ip and bridge-type print the format that scripts expect', async (t) => {
  const { weave } = await fixture(t);
  assert.equal((await weave(['docker-bridge-ip'])).stdout, '172.17.0.1');
  const named = await weave(['docker-bridge-ip'], { DOCKER_BRIDGE: 'mybr0,br1' });
  assert.equal(named.stdout, '172.18.0.1');
  assert.equal((await weave(['bridge-type'])).stdout, 'bridge\n');
});
