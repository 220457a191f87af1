/** Tests restoring the aliases of workload ports. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PortAliasRestorer } from '../../../../host/bridge/port-alias-restorer.ts';
import { link } from '../linux/links.ts';

test("a port's first alias is restored after it is overwritten or cleared", () => {
  const restorer = new PortAliasRestorer();
  const plan = (alias: string) =>
    restorer.planRepairs('weave', [link({ name: 'vethwepl1', master: 'weave', alias })]);
  assert.deepEqual(plan(''), []);
  assert.deepEqual(plan('web'), []);
  for (const alias of ['monitored', '']) {
    assert.deepEqual(plan(alias), [{ setLink: 'vethwepl1', alias: 'web' }]);
  }
});
