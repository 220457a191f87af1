/** Logs and counts ring conflicts and rejected rings, and records those that remain unresolved. */
import { ProtocolError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { RingView } from '../ring/ring.ts';
import { type AddressRange, formatRangeAsCidr } from '../space/address-range.ts';
import type { IpamPeerTable } from './peer-table.ts';
import type { ResolvedRingConflict, RingMergePlan } from './plan-ring-merge.ts';
import type { UnresolvedRingConflicts } from './unresolved-conflicts.ts';

export interface RingConflictReporterDeps {
  readonly ring: RingView;
  readonly conflicts: UnresolvedRingConflicts;
  readonly peers: IpamPeerTable;
  readonly outbox: IpamActionQueue;
  readonly countEvent: (event: string) => void;
}

type RefusedRing = AddressRange & { readonly seeds: readonly PeerName[] };

export class RingConflictReporter {
  readonly #deps: RingConflictReporterDeps;

  constructor(deps: RingConflictReporterDeps) {
    this.#deps = deps;
  }

  /** Reports the conflicts with `writer`'s ring, and forgets those that the merge did not find. */
  reportMerge(plan: RingMergePlan, writer: PeerName, nowMs: number): void {
    for (const judged of plan.conflicts) this.#reportConflict(judged, nowMs);
    this.#deps.conflicts.forgetResolved(writer, nowMs);
    if (plan.isTooLarge) this.#deps.countEvent('ipam-ring-full');
  }

  /** Records that a peer is configured with a different allocation range. */
  reportRangeMismatch(peer: PeerName, { start, end }: AddressRange, nowMs: number): void {
    const error = new ProtocolError('ipam-range-differs', 'Received range differs from ours');
    this.reportRejectedRing(peer, { start, end, seeds: [] }, error, nowMs);
  }

  reportRejectedRing(peer: PeerName, ring: RefusedRing, error: ProtocolError, nowMs: number): void {
    const { conflicts, countEvent, peers, outbox } = this.#deps;
    countEvent('ipam-rings-refused');
    const text = this.#explainRefusal(error, ring);
    if (!conflicts.recordRejectedRing(peer, error.code, text, nowMs)) return;
    outbox.log('warn', 'cannot merge IPAM ring received from peer', {
      code: error.code,
      peer: peers.describe(peer),
      reason: text,
    });
  }

  #reportConflict({ conflict, rule, resolution }: ResolvedRingConflict, nowMs: number): void {
    const { conflicts, countEvent, peers, outbox } = this.#deps;
    const range = conflict.text;
    const peer = peers.describe(conflict.theirs.peer);
    switch (rule) {
      case 'undecided':
        return;
      case 'supported':
        countEvent('ipam-claims-refused');
        return;
      case 'between-v3-peers':
        countEvent('ipam-conflicts-resolved');
        outbox.log('warn', 'resolved an IP range ownership conflict', {
          range,
          resolution: resolution === 'take' ? 'given up' : 'kept',
          peer,
        });
        return;
      case 'legacy-takeover':
        countEvent('ipam-conflicts-resolved');
        outbox.log('warn', 'IP range was taken over by a Weave Net 2 peer; giving it up', {
          range,
          peer,
        });
        return;
      case 'quarantined': {
        countEvent('ipam-conflicts-quarantined');
        const reason = `${range}; ${peer} runs Weave Net 2, so the conflict cannot be resolved automatically`;
        if (!conflicts.recordConflict(conflict, reason, nowMs)) return;
        outbox.log('warn', 'IP range ownership conflict; pausing allocation from the range', {
          range,
          peer,
        });
      }
    }
  }

  #explainRefusal(error: ProtocolError, theirs: RefusedRing): string {
    const { peers, ring } = this.#deps;
    const names = (list: readonly PeerName[]): string =>
      list.map((peer) => peers.describeInFull(peer)).join(' ');
    switch (error.code) {
      case 'ipam-seeds-differ':
        return (
          'IP allocation was seeded by different peers ' +
          `(received: [${names(theirs.seeds)}], ours: [${names(ring.seeds)}])`
        );
      case 'ipam-range-differs':
        return (
          'Incompatible IP allocation ranges ' +
          `(received: ${formatRangeAsCidr(theirs)}, ours: ${formatRangeAsCidr(ring.range)})`
        );
      default:
        return error.message;
    }
  }
}
