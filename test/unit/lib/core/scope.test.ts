/** Tests that a scope stops every component, whenever it was added. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../../lib/core/log.ts';
import { Scope } from '../../../../lib/core/scope.ts';

test('components that are added during or after the stop are stopped once', async () => {
  const scope = new Scope(silentLogger);
  const stopped: string[] = [];
  const add = (to: Scope, name: string) => to.add(name, () => stopped.push(name));
  add(scope, 'first');
  scope.add('second', () => add(scope, 'during'));
  await scope.stop();
  add(scope, 'after');
  add(scope.createChild('child'), 'in a late child');
  await new Promise(setImmediate);
  assert.deepEqual(stopped, ['during', 'first', 'in a late child', 'after']);
});
