/** Tests which parts of a problem's advice the dashboard offers for copying. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { splitFixAtCommands } from '../../../../lib/api/split-at-commands.ts';

const commandsOf = (text: string, command: string | null = null): string[] =>
  splitFixAtCommands({ text, command }).filter((_, index) => index % 2 === 1);

test('only complete commands are offered for copying', () => {
  assert.deepEqual(commandsOf('weave ping host2'), ['weave ping host2']);
  assert.deepEqual(commandsOf('modprobe tun', 'modprobe tun'), ['modprobe tun']);
  assert.deepEqual(commandsOf("if it's gone, run 'a b' or 'c'"), ['a b', 'c']);
  assert.deepEqual(commandsOf("run 'a', or 'b'", 'a'), ['a', 'b']);
  assert.deepEqual(commandsOf('upgrade Weave Net on this host'), []);
  const nft = "nft 'insert rule ip filter INPUT accept'";
  assert.deepEqual(commandsOf(`run "${nft}"`, nft), [nft]);
  assert.deepEqual(commandsOf(`run "${nft}" and "b"`, `${nft}; b`), [`${nft}; b`]);
});
