/** Tests the shared memory limit for partially received messages across all sessions. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Connection } from '../../../../mesh/peer/connection.ts';
import {
  MAX_BUFFERED_INPUT_BYTES,
  type Session,
  SessionTable,
} from '../../../../mesh/peer/session-table.ts';

/** Creates a stub session whose connection has only the members that the session table uses. */
function session(connId: number): Session & { readonly connection: { bufferedBytes: number } } {
  const connection = { bufferedBytes: 0, nextTimeoutMs: () => Infinity };
  return {
    connId,
    outbound: false,
    remoteAddr: `192.0.2.1:${connId}`,
    localAddr: '192.0.2.2:6783',
    mayBeUnknown: true,
    trustsRemote: false,
    connection: connection as unknown as Connection & { bufferedBytes: number },
    introduction: null,
    openedAtMs: 0,
    established: false,
    establishedAtMs: null,
    lastTransportError: null,
    observedEndpoints: {},
    isWriteBlocked: false,
    bufferedBytes: 0,
    ownNamePriorityMs: 0,
  };
}

test('when all sessions together exceed the memory limit, the session with the most buffered input is closed', () => {
  const table = new SessionTable();
  const a = session(1);
  const b = session(2);
  const c = session(3);
  for (const added of [a, b, c]) table.add(added);
  a.connection.bufferedBytes = MAX_BUFFERED_INPUT_BYTES / 2;
  assert.equal(table.updateBufferedBytes(a), null);
  b.connection.bufferedBytes = MAX_BUFFERED_INPUT_BYTES / 4;
  assert.equal(table.updateBufferedBytes(b), null);
  c.connection.bufferedBytes = MAX_BUFFERED_INPUT_BYTES / 4 + 1;
  assert.equal(table.updateBufferedBytes(c), a);
  table.remove(a);
  assert.equal(table.updateBufferedBytes(c), null);
  c.connection.bufferedBytes = 0;
  assert.equal(table.updateBufferedBytes(c), null);
  c.connection.bufferedBytes = MAX_BUFFERED_INPUT_BYTES;
  assert.equal(table.updateBufferedBytes(c), c);
});
