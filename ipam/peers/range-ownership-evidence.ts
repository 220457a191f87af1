/**
 * Defines the read-only view from which claims are checked (range-claim-checks.ts), votes are
 * counted (ownership-votes.ts), a ring is chosen (ring-preference.ts) and a merge is planned. Two
 * of its queries discard outdated state when they are called: `isV3Peer` and `mayConfirm`.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamMeshView } from '../allocator-types.ts';
import type { LocalRangesView } from './local-ranges.ts';
import type { IpamSignatures } from './message-signatures.ts';
import type { IpamPeerTable } from './peer-table.ts';
import type { ClaimView } from './range-claim-table.ts';
import type { PeerHandshakeView } from './range-handshake-state.ts';
import type { TransferLedger } from './range-transfer-ledger.ts';

export interface RangeEvidence {
  readonly localRanges: LocalRangesView;
  readonly claims: ClaimView;
  /** The handshake with each remote peer that is in the topology or has sent a message recently. */
  readonly handshakes: ReadonlyMap<PeerName, PeerHandshakeView>;
  readonly transfers: Pick<TransferLedger, 'isUnclaimed'>;
  readonly mesh: Pick<IpamMeshView, 'uidOf' | 'admitsLegacyPeers'>;
  readonly peers: Pick<IpamPeerTable, 'isV3Peer' | 'isRevoked' | 'votingOwners'>;
  /** A peer that has a host key is a member, which means that it has not been removed. */
  readonly signatures: Pick<IpamSignatures, 'hasKey'>;
  /** The takeovers that this peer has started or agreed to. See removal/departure-handler.ts. */
  readonly departures: { mayConfirm(peer: PeerName): boolean };
}
