/** Tests that a change of the name table disturbs its readers, and no others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostNameGuard } from '../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../dns/name-table.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { trackReaders } from '../../support/fact-readers.ts';
import { entry, LOCAL_PEER, REMOTE_PEER } from './entries.ts';

function setup() {
  const owners = { nameOf: () => null, ownerOf: () => null };
  const [guard, lacksGrant] = [
    new HostNameGuard('weave.local.', () => owners),
    new OwnedFact(false),
  ];
  guard.lacksGrant.value = () => lacksGrant.value;
  const table = new DnsNameTable(LOCAL_PEER, guard);
  const disturbedBy = trackReaders({
    name: () => table.lookUp('web.weave.local.'),
    address: () => table.lookUpReverse('1.0.32.10.in-addr.arpa.'),
    hosts: () => table.listHostEntries(),
    entries: () => table.entriesOf(REMOTE_PEER),
    origin: () => table.hasEntriesOf(REMOTE_PEER),
    dropped: () => table.droppedPeerEntries,
    all: () => [...table.all()],
  });
  return { table, lacksGrant, disturbedBy };
}

test('a record disturbs only the readers of its name, its address, its peer and the table', () => {
  const { table, disturbedBy } = setup();
  const other = { hostname: 'db.weave.local.', data: '10.32.0.2' };
  for (const [changed, readers] of [
    [{}, ['name', 'address', 'entries', 'origin', 'all']],
    [{}, []],
    [other, ['entries', 'all']],
    [{ ...other, containerId: HOST_DNS_PSEUDO_CONTAINER_ID }, ['hosts', 'entries', 'all']],
    [{ ...other, origin: LOCAL_PEER }, ['all']],
    [{ version: 1, tombstone: 1 }, ['name', 'address', 'entries', 'all']],
  ] as const) {
    assert.deepEqual(
      disturbedBy(() => table.merge([entry(changed)])),
      readers,
    );
  }
});

test('a change of the guard, and the loss of a peer, disturb the readers of its records', () => {
  const { table, lacksGrant, disturbedBy } = setup();
  table.merge([entry()]);
  assert.deepEqual(
    disturbedBy(() => Object.assign(lacksGrant, { value: true })),
    ['name', 'address'],
  );
  assert.deepEqual(
    disturbedBy(() => table.dropPeer(REMOTE_PEER)),
    ['name', 'address', 'entries', 'origin', 'dropped', 'all'],
  );
});

test('a lookup that precedes the check for grants is repeated once that is installed', () => {
  const { table, disturbedBy } = setup();
  table.merge([entry()]);
  assert.deepEqual(
    disturbedBy(() =>
      Object.assign((table.guard as HostNameGuard).lacksGrant, { value: () => true }),
    ),
    ['name', 'address'],
  );
});
