/**
 * Keeps some of the other hosts' records in `records.json`, so that their containers' names resolve
 * after a restart while they are offline. The file is only a cache of what peers would send.
 */

import * as z from 'zod';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import type { RouterContext } from '../context.ts';

/** The file is written at most this often, and when the router stops. */
const SAVE_INTERVAL_MS = 10_000;

/** Restores the saved records, and keeps the file up to date. Call this before the mesh starts. */
export function persistRecords(context: RouterContext, mesh: Mesh): void {
  const { config, env, scope } = context;
  const path = `${config.dbPrefix}${StateFileName.records}`;
  const file = new DurableFile(path, z.array(z.string()), env);
  let saved: string[] = [];
  try {
    saved = file.load() ?? [...context.store.state.departures];
    mesh.restoreRecords(saved);
  } catch (error) {
    env.log.warn("failed to restore other hosts' records", errorFields(error));
  }
  const saver = new DebouncedSaver("other hosts' names", {
    save: () => file.replace(saved),
    health: env.health,
  });
  const update = (): void => {
    const messages = mesh.listRecordsToSave();
    if (messages.join() !== saved.join()) saver.markChanged();
    saved = messages;
  };
  const seenRevision = new OwnedFact(0);
  const hasChanged = (): boolean => mesh.records.revision !== seenRevision.value;
  env.scheduler.everyWhile(hasChanged, SAVE_INTERVAL_MS, 'saved records', () => {
    seenRevision.value = mesh.records.revision;
    update();
  });
  scope.add('saved records', async () => {
    update();
    await saver.flush();
    await saver.end();
  });
}
