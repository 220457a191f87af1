/**
 * Finds signs of forgery in the IPAM ring, for `weave remove`. Ring entries have Weave Net 2's
 * format, which has neither an author nor a deletion, so they outlast the host that wrote them.
 */

import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { sh } from '../../lib/core/shell.ts';
import type { IpamStatus } from '../allocator-types.ts';
import { MAX_RING_ENTRIES } from '../peers/message-codec.ts';
import { MAX_RING_ENTRY_VERSION } from '../ring/ring.ts';

const MAX_LISTED_OWNERS = 10;

/** @param isAccountedFor Returns whether a peer is a member, or is about to be removed. */
export function describeRingLeftovers(
  { owners, entries }: Pick<IpamStatus, 'owners' | 'entries'>,
  isAccountedFor: (peer: PeerName) => boolean,
): string[] {
  const unknown = owners.filter(({ peer }) => !isAccountedFor(peer));
  const warnings = unknown.slice(0, MAX_LISTED_OWNERS).map(({ peer, addresses }) => {
    const name = formatPeerName(peer);
    return `${name} has no certificate, but will keep ${addresses} addresses; unless it is one of your Weave Net 2 hosts, run '${sh`weave rmpeer ${name}`}' five minutes after the removal`;
  });
  const unlisted = unknown.length - warnings.length;
  if (unlisted > 0) {
    warnings.push(
      `more peers without a certificate will keep addresses (${unlisted}); see 'weave status ipam'`,
    );
  }
  const frozen = entries.filter(({ version }) => version === MAX_RING_ENTRY_VERSION).length;
  if (frozen > 0) {
    warnings.push(
      `the IPAM ring has entries with a forged version (${frozen}), which will stay; each prevents one address from moving to another host`,
    );
  }
  if (entries.length > MAX_RING_ENTRIES / 2) {
    warnings.push(
      `the IPAM ring uses ${entries.length} of its ${MAX_RING_ENTRIES} entries, which will stay; once it is full, hosts cannot exchange addresses until all of them are reset`,
    );
  }
  return warnings;
}
