/** Tests that a worker's records cannot make the directory slow. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NetworkDirectory } from '../../../../features/docker/network-directory.ts';
import type { NetworkEntry } from '../../../../features/docker/network-entry.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';

const [HOME, WORKER] = [1, 2] as [PeerName, PeerName];
const COUNT = 200;

test('many containers with one name cost a few grant checks each, and not one for each pair', () => {
  const entries = Array.from(
    { length: COUNT },
    (_, index): NetworkEntry => ({
      network: 'weave',
      kind: 'open',
      subnet: parseCidr('10.32.0.0/12'),
      address: parseIp(`10.32.0.${index + 1}`),
      containerId: 'a'.repeat(64),
      names: ['web'],
    }),
  );
  let checks = 0;
  const directory = new NetworkDirectory({
    localPeer: HOME,
    records: {
      subscribe: (_type, { onRecords }) =>
        onRecords(WORKER, [{ entries, hasUnknownKind: false, hasUnreadableEnd: false } as never]),
      publish: () => {},
      recordsFrom: () => [],
    },
    listOwnEntries: () => [],
    isGranted: (host) => {
      checks += 1;
      return host === HOME;
    },
    isProtectedName: () => false,
    listDnsNames: () => [],
  });
  const found = directory.findByName('weave', 'web');
  assert.equal(found.length, COUNT);
  assert.ok(!found.some(({ origin }) => directory.isNameWithheld(origin, 'weave', 'web')));
  assert.deepEqual(directory.listUngranted(), []);
  assert.ok(checks <= 10 * COUNT, `${checks} checks`);
});
