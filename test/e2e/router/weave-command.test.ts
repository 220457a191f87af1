/** Compares the packaged `weave` wrapper script with the CLI that it wraps. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { renderWeaveWrapperScript } from '../../../deploy/package/wrapper-script.js';
import { e2e } from '../../support/e2e.js';
import type { Host } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { waitFor } from '../../support/wait.js';

e2e('the packaged weave wrapper script prints the same status as the CLI', [], async (lab) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  const script = join(h1.folder, 'weave');
  writeFileSync(script, renderWeaveWrapperScript('echo the program:'), { mode: 0o755 });
  const weave = async (args: readonly string[], socket = h1.socketPath): Promise<string> => {
    const env = { WEAVE_SOCKET: socket };
    return (await lab.exec(h1.netns, [script, ...args], { env })).stdout;
  };
  assert.equal(await weave(['status']), 'the program: status\n', 'no router runs');
  const headers = `Content-Length: 5\\r\\nWeave-Socket: ${h1.socketPath}`;
  const answer = `HTTP/1.0 200 OK\\r\\n${headers}\\r\\n\\r\\nwrong`;
  const source = `require('net').createServer((one) => one.end('${answer}')).listen(6784, '127.0.0.1')`;
  const nobody = ['setpriv', '--reuid=65534', '--clear-groups', process.execPath, '-e', source];
  const impostor = lab.start(h1.netns, nobody, { label: 'impostor' });
  await waitFor('the conflicting process to listen', 10_000, async () =>
    (await lab.exec(h1.netns, ['ss', '-Hltn', 'sport = 6784'])).stdout.includes('6784'),
  );
  assert.equal(await weave(['status']), 'the program: status\n', 'another user listens');
  impostor.kill('SIGKILL');
  await impostor.ended;
  await h1.startRouter({ args: ['--ipalloc-range', '10.32.0.0/12'] });
  await h2.startRouter({ peers: [h1.address] });
  await h1.waitEstablished(h2);
  for (const words of [
    ['status'],
    ['status', 'targets'],
    ['status', 'peers'],
    ['status', 'ipam'],
  ]) {
    assert.equal(await weave(words), await h1.weaveOk(...words), words.join(' '));
  }
  // The script delegates to the CLI for other commands, and for a router with a different socket.
  for (const words of [['status', 'npc'], ['status', '--output=json'], ['ps'], []]) {
    assert.equal(await weave(words), `${['the program:', ...words].join(' ')}\n`);
  }
  assert.equal(await weave(['status'], '/other'), 'the program: status\n');
  // Only the CLI can format the summary for a terminal.
  const onTerminal = ['script', '--quiet', '--command', `${script} status`, '/dev/null'];
  const { stdout } = await lab.exec(h1.netns, onTerminal, { env: { WEAVE_SOCKET: h1.socketPath } });
  assert.equal(stdout, 'the program: status\r\n');
});
