/** Tests how `weave attach` and `weave detach` edit a container's /etc/hosts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fixture } from './fixture.ts';

const ENGINE = '127.0.0.1\tlocalhost\n172.17.0.2\tc1\n';

test("--rewrite-hosts maps the container's name to its overlay address until it is detached", async (t) => {
  const { host, weave } = await fixture(t);
  const line = (address: string): string => `${address}\tc1.weave.local c1\n`;
  const file = (...lines: string[]): string =>
    '127.0.0.1\tlocalhost\n# written by weave attach: begin\n' +
    `${lines.join('')}# instead of: 172.17.0.2\tc1\n# written by weave attach: end\n`;
  const words = ['--rewrite-hosts', '--add-host', 'db:10.2.1.9', '--add-host=six:fd00::1', 'c1'];
  assert.equal((await weave(['attach', '10.2.1.5/24', ...words])).code, 0);
  const others = ['10.2.1.9\tdb\n', 'fd00::1\tsix\n'];
  assert.equal(host.hosts, file(line('10.2.1.5'), ...others));
  await weave(['attach', '10.2.1.5/24', ...words]);
  assert.equal(host.hosts, file(line('10.2.1.5'), ...others), 'no duplicate entries');
  await weave(['attach', '10.2.2.5/24', '--rewrite-hosts', 'c1']);
  assert.equal(host.hosts, file(line('10.2.1.5'), ...others, line('10.2.2.5')));
  await weave(['detach', '10.2.1.5/24', 'c1']);
  assert.equal(host.hosts, file(...others, line('10.2.2.5')));
  await weave(['detach', '10.2.2.5/24', 'c1']);
  const kept = `# written by weave attach: begin\n${others.join('')}# written by weave attach: end\n`;
  assert.equal(host.hosts, `127.0.0.1\tlocalhost\n172.17.0.2\tc1\n${kept}`);
});

test("weave attach keeps the engine's /etc/hosts entries without --rewrite-hosts", async (t) => {
  const { host, weave } = await fixture(t);
  await weave(['attach', '10.2.1.5/24', 'c1']);
  await weave(['detach', '10.2.1.5/24', 'c1']);
  assert.equal(host.hosts, ENGINE);
  await weave(['attach', '10.2.1.5/24', '--add-host', 'db:10.2.1.9', 'c1']);
  assert.match(host.hosts, /^172\.17\.0\.2\tc1$/m, 'only the new name');
});

test('weave attach rejects invalid /etc/hosts options before attaching anything', async (t) => {
  const { control, weave } = await fixture(t);
  const unknown = await weave(['attach', '--rewrite-hosts', 'netns1']);
  assert.equal(unknown.code, 2);
  assert.match(unknown.stderr, /^netns1: not a container on this host/);
  for (const wrong of [
    'db',
    'db:',
    ':10.2.1.9',
    'db:10.2.1.300',
    'db:10.2.1.9\n1.1.1.1 x',
    'a b:1.1.1.1',
  ]) {
    const { code, stderr } = await weave(['attach', `--add-host=${wrong}`, 'c1']);
    assert.equal(code, 1, wrong);
    assert.match(stderr, /expected NAME:ADDRESS/);
  }
  assert.deepEqual(control.calls, []);
});
