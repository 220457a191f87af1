/**
 * Chooses the other hosts' records that a router keeps across a restart:
 *
 *   a member that is running or may return   its containers and Docker networks, with their names
 *   a host that has announced that it left   that announcement
 *   a forgotten or removed host              nothing
 *
 * No other announcement may be saved, because catch-up-tracker.ts takes one as proof that a router
 * has been in contact with the network. Nor may the `names` records, which select the addresses in
 * access rules and must end when their host becomes unreachable.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PeerPresenceTracker } from './peer-presence-tracker.ts';
import { type RecordStore, sizeOfRecord } from './record-store.ts';
import { HOST_RECORD_TYPE, type SignedRecord } from './signed-record.ts';

/**
 * Maximum total size of the saved records, which is enough for about 10,000 containers. The hosts
 * that need the most space are left out, so a hostile member displaces only itself.
 */
const MAX_SAVED_BYTES = 2 * 1024 * 1024;

/** Includes empty records, which keep older versions from other hosts' disks from taking effect. */
export function selectSavedRecords(
  store: RecordStore,
  presence: PeerPresenceTracker,
): SignedRecord[] {
  const typesOf = (host: PeerName): number[] => {
    if (presence.hasAnnouncedDeparture(host)) return [HOST_RECORD_TYPE.host];
    if (['left', 'removed'].includes(presence.presenceOf(host))) return [];
    return [HOST_RECORD_TYPE.containers, HOST_RECORD_TYPE.dockerNetworks];
  };
  let totalBytes = 0;
  return store
    .listRemoteOrigins()
    .map((host) => {
      const records = typesOf(host).flatMap((type) => store.recordsFrom(host, type));
      return { records, bytes: records.reduce((sum, record) => sum + sizeOfRecord(record), 0) };
    })
    .sort((a, b) => a.bytes - b.bytes)
    .flatMap(({ records, bytes }) => {
      totalBytes += bytes;
      return totalBytes > MAX_SAVED_BYTES ? [] : records;
    });
}
