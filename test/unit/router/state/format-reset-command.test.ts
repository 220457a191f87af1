/** Tests the suggested command for discarding the stored state by running it in a shell. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { test } from 'node:test';
import { DEFAULT_DB_PREFIX, StateFileName } from '../../../../lib/api/host-resource-names.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { RouterConfig } from '../../../../router/options/router-config.ts';
import { describeStartFailure } from '../../../../router/process/describe-start-failure.ts';
import { checkStateFiles } from '../../../../router/state/check-state-files.ts';
import { formatResetCommand } from '../../../../router/state/format-reset-command.ts';

test('the reset command deletes the state under any --db-prefix, and nothing else', (t) => {
  assert.equal(formatResetCommand(DEFAULT_DB_PREFIX), 'weave reset --force');
  const folder = mkdtempSync(join(tmpdir(), 'my "$state" '));
  t.after(() => rmSync(folder, { recursive: true }));
  for (const name of [StateFileName.router, StateFileName.routerMarker, 'other']) {
    writeFileSync(join(folder, name), '');
  }
  const command = formatResetCommand(`${relative('.', folder)}/`);
  const script = `weave() { echo "$*"; }; ${command}`;
  const output = execFileSync('sh', ['-c', script], { cwd: folder, encoding: 'utf8' });
  assert.equal(output, 'reset --force\n');
  assert.deepEqual(readdirSync(folder), ['other']);
});

test('the advice for state from a newer version covers the --db-prefix in use', (t) => {
  const dbPrefix = `${mkdtempSync(join(tmpdir(), 'state-'))}/`;
  t.after(() => rmSync(dbPrefix, { recursive: true }));
  const path = dbPrefix + StateFileName.router;
  writeFileSync(path, '{"schema":999}');
  const config = { dbPrefix, host: [] } as unknown as RouterConfig;
  assert.throws(
    () => checkStateFiles(dbPrefix, silentLogger),
    (error) => describeStartFailure(error, config).includes(`--force && rm -rf ${path}'`),
  );
});
