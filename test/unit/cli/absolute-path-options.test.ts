/** Tests resolving relative paths in `weave launch` options against the working directory. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { makePathOptionsAbsolute } from '../../../cli/absolute-path-options.ts';

test('the CLI converts relative paths in file options to absolute paths', () => {
  const given = [
    ...['--password-file', 'pw', '--config=a/b.yaml', '--db-prefix=state/', '--password-file='],
    ...['--nickname', 'pw', '--tlskey=/k.pem', 'host1'],
  ];
  assert.deepEqual(makePathOptionsAbsolute(given, '/home/me'), [
    ...['--password-file', '/home/me/pw', '--config=/home/me/a/b.yaml'],
    ...['--db-prefix=/home/me/state/', '--password-file=', '--nickname', 'pw', '--tlskey=/k.pem'],
    'host1',
  ]);
});
