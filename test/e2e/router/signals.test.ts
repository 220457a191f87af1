/**
 * Tests SIGHUP, which reopens the log file and reloads the configuration.
 *
 *   [h1] ── switch ── [h2]
 *
 * @tools logrotate
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 15_000;

e2e(
  'the router reopens its log after each run of the shipped logrotate configuration',
  ['logrotate', 'pgrep'],
  async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await host.startRouter();
    const { logPath = '', pid } = host.router ?? {};
    const shipped = readFileSync(join(projectRoot, 'deploy/weave.logrotate'), 'utf8');
    const settings = join(lab.folder, 'logrotate.conf');
    // Replace the shipped pkill command, which would also signal routers outside this test.
    const reached = await run(['pgrep', '-x', 'weaver']);
    assert.ok(reached.stdout.split('\n').includes(`${pid}`), reached.stdout);
    writeFileSync(
      settings,
      shipped
        .replace('/var/log/weave.log', logPath)
        .replace('pkill -HUP -x weaver', `kill -HUP ${pid}`),
    );
    const rotate = ['logrotate', '--force', '--state', join(lab.folder, 'state'), settings];
    for (const round of [1, 2]) {
      const { code, stderr } = await run(rotate);
      assert.equal(code, 0, stderr);
      await waitFor(`new log ${round}`, DEADLINE_MS, async () =>
        readFileSync(logPath, 'utf8').includes('log file reopened'),
      );
    }
    assert.match(readFileSync(`${logPath}.1`, 'utf8'), /log file reopened/);
    assert.ok(existsSync(`${logPath}.2.gz`));
    assert.equal(host.router?.running(), true);
  },
);

e2e(
  'SIGHUP reloads the configuration and logs a warning for settings that require a restart',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h2.startRouter();
    const path = join(lab.folder, 'weave.yaml');
    const log = (): string => readFileSync(h1.router?.logPath ?? '', 'utf8');
    const reload = async (text: string, expected: RegExp): Promise<void> => {
      writeFileSync(path, text);
      const before = log().length;
      h1.router?.kill('SIGHUP');
      await waitFor(`${expected}`, DEADLINE_MS, async () => expected.test(log().slice(before)));
    };
    writeFileSync(path, 'peers: []\n');
    await h1.startRouter({ args: ['--config', path] });

    const changed = `peers: [${h2.address}]\nlog-format: json\nport: 7000\n`;
    await reload(changed, /^\{.*"message":"configuration reloaded"/m);
    await h1.waitEstablished(h2);
    assert.match(log(), /^\{"level":"warning".*port was changed; restart the router/m);
    assert.match(await h1.weaveOk('status'), /Warning: port was changed; restart the router/);

    await reload('prot: 7000\nport: many\n', /configuration not reloaded: port in/);
    assert.match(log(), /^\{"level":"warning".*prot in .*unknown option/m);
    assert.match(await h1.weaveOk('status'), /Warning: configuration not reloaded: port in .*many/);
    await h1.waitEstablished(h2);

    await reload('peers: []\n', /configuration reloaded/);
    assert.equal(await h1.weaveOk('status', 'targets'), '');
    assert.doesNotMatch(await h1.weaveOk('status'), /Fault|Warning/);
  },
);
