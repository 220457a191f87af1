/** Tests that IPAM gossip never contains a change that is not on disk yet. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PersistedStateGossipChannel } from '../../../../ipam/io/persisted-state-gossip.ts';
import { decodeUtf8, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import type { GossipChannel, GossipData } from '../../../../mesh/gossip/gossip-channel.ts';

const decoded = (data: GossipData | null | undefined): string[] =>
  [...(data?.encode() ?? [])].map((payload) => decodeUtf8(payload));

test('all IPAM gossip messages use the last saved state while a disk write is in progress', () => {
  const current: GossipData = { encode: () => [encodeUtf8('current')], merge: () => current };
  const channel: GossipChannel = {
    name: 'IPallocation',
    onGossip: () => current,
    onGossipBroadcast: () => current,
    onGossipUnicast: () => {},
    completeState: () => current,
  };
  const gossip = new PersistedStateGossipChannel(channel, (input) => input());
  const received = [new Uint8Array(), 1 as never, 0] as const;
  const pending = [
    gossip.completeState(),
    gossip.onGossip(...received),
    gossip.onGossipBroadcast(...received),
    gossip.completeState()?.merge(gossip.completeState() as GossipData),
  ];
  gossip.notePersisted([encodeUtf8('persisted')]);
  gossip.setHasUnsavedChanges(true);
  for (const data of pending) assert.deepEqual(decoded(data), ['persisted']);
  gossip.setHasUnsavedChanges(false);
  for (const data of pending) assert.deepEqual(decoded(data), ['current']);
});
