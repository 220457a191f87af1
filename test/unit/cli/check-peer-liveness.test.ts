/** Tests the notes about hosts whose state a command could not confirm. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { checkLiveness } from '../../../cli/check-peer-liveness.ts';
import type { CommandContext } from '../../../cli/command-interface.ts';
import { fake } from '../../support/context.ts';

test('hosts to which delivery was not checked are named, except those that are silent', async () => {
  const notes: string[] = [];
  const router = fake<CommandContext['router']>({
    call: async (_endpoint: unknown, query: unknown) => {
      assert.deepEqual(query, { delivery: 'true' });
      return JSON.parse('{ "silent": ["dead"], "unchecked": ["dead", "legacy"] }');
    },
  });
  await checkLiveness({ router, printNote: (note) => notes.push(note) }, true);
  assert.match(
    notes.join('\n'),
    /^UNKNOWN: no reply from dead .*\nUNCHECKED: delivery to legacy; /,
  );
});
