/** Tests the commands that help shells and scripts use Docker with Weave Net. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fixture } from './fixture.js';

test('weave env and weave config point Docker clients at the proxy, and weave env --restore undoes this', async (t) => {
  const { control, weave } = await fixture(t);
  const none = await weave(['env']);
  assert.deepEqual([none.code, none.stdout], [0, '']);
  assert.equal((await weave(['config'])).code, 1);
  const proxy = 'unix:///run/weave/docker.sock';
  const serve = (...Addresses: string[]): void => {
    control.reporter.base = { ...control.reporter.base, Proxy: { Addresses } };
  };
  serve(proxy);
  assert.equal((await weave(['env'])).stdout, `export DOCKER_HOST=${proxy} ORIG_DOCKER_HOST=\n`);
  assert.equal((await weave(['config'])).stdout, `-H=${proxy}\n`);
  const before = { DOCKER_HOST: 'tcp://10.0.0.1:2375' };
  const expected = `export DOCKER_HOST=${proxy} ORIG_DOCKER_HOST=${before.DOCKER_HOST}\n`;
  assert.equal((await weave(['env'], before)).stdout, expected);
  // Run `weave env` again in the same shell.
  const now = { DOCKER_HOST: proxy, ORIG_DOCKER_HOST: before.DOCKER_HOST };
  assert.equal((await weave(['env'], now)).stdout, expected);
  assert.equal(
    (await weave(['env', '--restore'], now)).stdout,
    `DOCKER_HOST=${before.DOCKER_HOST}\n`,
  );
  assert.equal((await weave(['env', '--restore'])).code, 1);
  const evil = await weave(['env', '--restore'], { ORIG_DOCKER_HOST: "a;b'c" });
  assert.equal(evil.stdout, "DOCKER_HOST='a;b'\\''c'\n");
});

test('docker-bridge-ip and bridge-type print the format that scripts expect', async (t) => {
  const { weave } = await fixture(t);
  assert.equal((await weave(['docker-bridge-ip'])).stdout, '172.17.0.1');
  const named = await weave(['docker-bridge-ip'], { DOCKER_BRIDGE: 'mybr0,br1' });
  assert.equal(named.stdout, '172.18.0.1');
  assert.equal((await weave(['bridge-type'])).stdout, 'bridge\n');
});
