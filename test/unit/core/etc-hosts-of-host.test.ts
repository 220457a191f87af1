/** Tests that adding peers to /etc/hosts preserves the lines written by other programs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatHostsLine,
  listManagedHostsLines,
  replaceManagedHostsLines,
} from '../../../core/etc-hosts-of-host.js';

const LINES = [
  formatHostsLine('10.32.0.1', 'p1.weave.local.'),
  formatHostsLine('10.40.0.1', 'p2.weave.local.'),
];

test('adding and removing peers in /etc/hosts preserves all other lines', () => {
  for (const before of ['127.0.0.1\tlocalhost\n', '127.0.0.1 localhost', '']) {
    const after = replaceManagedHostsLines(before, LINES);
    assert.match(after, /^10\.40\.0\.1\tp2\.weave\.local p2 /m);
    assert.equal(replaceManagedHostsLines(after, LINES), after);
    const fewer = replaceManagedHostsLines(`${after}192.0.2.7 printer\n`, LINES.slice(1));
    assert.doesNotMatch(fewer, /p1\.weave/);
    assert.match(fewer, /\n192\.0\.2\.7 printer\n$/);
    const [text = ''] = [replaceManagedHostsLines(after, [])];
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

test('a peer entry in /etc/hosts does not shadow an existing short hostname', () => {
  const before = '127.0.1.1 other\n192.0.2.2 p2.example.com p2 # p1\n';
  const after = replaceManagedHostsLines(before, LINES);
  assert.match(after, /^10\.40\.0\.1\tp2\.weave\.local kept/m);
  assert.match(after, /^10\.32\.0\.1\tp1\.weave\.local p1 kept/m);
  assert.equal(replaceManagedHostsLines(after, LINES), after);
  // The local host gets no short alias, because `hostname -f` would then print p1.weave.local.
  assert.match(replaceManagedHostsLines(before, LINES, 'P1.example.com'), /p1\.weave\.local kept/m);
});
