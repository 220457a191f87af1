/** Tests that adding peers to /etc/hosts preserves the lines written by other programs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatHostsLine,
  listManagedHostsLines,
  parseHostsLineNames,
  replaceManagedHostsLines,
} from '../../../../../lib/core/etc-hosts/host-entries.ts';

const LINES = [
  formatHostsLine('10.32.0.1', 'p1.weave.local.'),
  formatHostsLine('10.40.0.1', 'p2.weave.local.'),
];

test('adding and removing peers in /etc/hosts preserves all other lines', () => {
  for (const before of ['127.0.0.1\tlocalhost\n', '127.0.0.1 localhost', '']) {
    const after = replaceManagedHostsLines(before, LINES);
    assert.match(after, /^10\.40\.0\.1\tp2\.weave\.local /m);
    assert.equal(replaceManagedHostsLines(after, LINES), after);
    const fewer = replaceManagedHostsLines(`${after}192.0.2.7 printer\n`, LINES.slice(1));
    assert.doesNotMatch(fewer, /p1\.weave/);
    assert.match(fewer, /\n192\.0\.2\.7 printer\n$/);
    const text = replaceManagedHostsLines(after, []);
    assert.equal(text, before.endsWith('\n') || before === '' ? before : `${before}\n`);
  }
});

test('peer entries in /etc/hosts are recognised when reordered, reformatted or duplicated', () => {
  const lines = replaceManagedHostsLines('127.0.0.1\tlocalhost\n192.0.2.7 printer\n', LINES).split(
    '\n',
  );
  const changed = [...lines.reverse(), ...LINES].map((line) => line.replace('\t', '  ')).join('\n');
  assert.equal(
    replaceManagedHostsLines(changed, []).trim(),
    '192.0.2.7 printer\n127.0.0.1  localhost',
  );
  assert.equal(
    listManagedHostsLines(replaceManagedHostsLines(changed, LINES)).length,
    LINES.length,
  );
});

test('peer entries in /etc/hosts have no short names, which would shadow names on the LAN', () => {
  const before = '127.0.0.1 localhost\n10.40.0.1\tp2.weave.local p2 kept-by.weave-net\n';
  const names = listManagedHostsLines(replaceManagedHostsLines(before, LINES))
    .flatMap(parseHostsLineNames)
    .filter((name) => name !== 'kept-by.weave-net');
  assert.deepEqual(names, ['p1.weave.local', 'p2.weave.local']);
});
