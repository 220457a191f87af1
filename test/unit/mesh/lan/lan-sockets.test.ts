/** Tests LAN announcements when the host has run out of file descriptors. */
import assert from 'node:assert/strict';
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';
import { test } from 'node:test';
import { silentLogger } from '../../../../lib/core/log.ts';
import { LanDiscoverySockets } from '../../../../mesh/io/lan-discovery-sockets.ts';

test('a temporary failure to list local addresses is logged and does not crash LAN discovery', (t) => {
  const noted: string[] = [];
  const log = { ...silentLogger, debug: (text: string) => noted.push(text) };
  const sockets = new LanDiscoverySockets({ onDatagram: () => {}, isExcluded: () => false, log });
  const failing = t.mock.method(os, 'networkInterfaces', () => {
    throw new Error('uv_interface_addresses returned EMFILE (too many open files)');
  });
  syncBuiltinESMExports();
  t.after(() => {
    failing.mock.restore();
    syncBuiltinESMExports();
  });
  sockets.send(new Uint8Array(1));
  assert.deepEqual(noted, ['failed to list local addresses']);
  sockets.close();
});
