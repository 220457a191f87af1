/** Tests the file that keeps other hosts' records across a restart. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { StateFileName } from '../../../../lib/api/host-resource-names.ts';
import { persistRecords } from '../../../../router/peers/persist-records.ts';
import { fake, testContext } from '../../../support/context.ts';
import { waitFor } from '../../../support/wait.ts';

function createDirectory(t: TestContext) {
  const directory = mkdtempSync(join(tmpdir(), 'records-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const start = (departures: string[] = []) => {
    const mesh = { records: [] as string[], poll: (): unknown => null };
    const everyWhile = (
      isNeeded: () => boolean,
      _ms: number,
      _name: string,
      run: () => unknown,
    ) => {
      mesh.poll = () => isNeeded() && run();
      return () => {};
    };
    const context = testContext({
      config: { dbPrefix: `${directory}/` },
      env: { scheduler: { everyWhile } },
    });
    context.store.update({ departures });
    persistRecords(
      context,
      fake({
        records: {
          get revision() {
            return Number(mesh.records.join(''));
          },
        },
        listRecordsToSave: () => mesh.records,
        restoreRecords: (messages) => {
          mesh.records = [...messages];
        },
      }),
    );
    return { mesh, health: context.env.health, stop: () => context.scope.stop() };
  };
  return { directory, path: join(directory, StateFileName.records), start };
}

test('changes are saved periodically and at a stop, and nothing else is written', async (t) => {
  const { directory, path, start } = createDirectory(t);
  await start().stop();
  assert.deepEqual(readdirSync(directory), []);

  const { mesh, stop } = start();
  mesh.records = ['01'];
  mesh.poll();
  await waitFor('the periodic save', 10_000, () => `${start().mesh.records}` === '01');
  mesh.records = ['02'];
  await stop();

  const { ino } = statSync(path);
  const idle = start();
  idle.mesh.poll();
  await idle.stop();
  assert.deepEqual([idle.mesh.records, statSync(path).ino], [['02'], ino]);
});

test('the departures that an earlier version stored are restored until the file exists', async (t) => {
  const { start } = createDirectory(t);
  const { mesh, stop } = start(['01']);
  assert.deepEqual(mesh.records, ['01']);
  mesh.records = ['02'];
  await stop();
  assert.deepEqual(start(['01']).mesh.records, ['02']);
});

test('a damaged file is ignored and replaced', async (t) => {
  const { path, start } = createDirectory(t);
  writeFileSync(path, '{"schema":');
  const { mesh, health, stop } = start();
  assert.deepEqual([mesh.records, health.list()], [[], []]);
  mesh.records = ['01'];
  await stop();
  assert.deepEqual(start().mesh.records, ['01']);
});

test('a file that can be neither read nor written causes only a warning', async (t) => {
  const { path, start } = createDirectory(t);
  mkdirSync(path);
  const { mesh, health, stop } = start();
  mesh.records = ['01'];
  await stop();
  assert.match(JSON.stringify(health.list()), /other hosts' names cannot be saved/);
});
