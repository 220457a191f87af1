/**
 * Decodes the values that the Weave Net 2 allocator and router store in their database. The
 * database file itself is read by router/state/legacy/.
 * Source: spec/weave-net-2/ipam.md 11, appendix B.
 */
import { DecodeError } from '../../lib/core/errors.ts';
import { GobDecoder, gob } from '../../lib/core/gob/index.ts';
import type { Ipv4, NumericIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { type PeerName, peerNameFromNumber } from '../../lib/core/peer-name.ts';
import type { IpamSnapshot, RingState } from '../allocator-types.ts';
import { checkCount } from '../peers/message-codec.ts';

/**
 * Maximum number of workloads to decode from the stored allocations. The limit is far above what
 * any real host has.
 */
const MAX_ALLOCATIONS = 262_144;
const MAX_TARGETS = 4096;

const cidr = gob.struct('CIDR', { Addr: gob.uint32, PrefixLen: gob.int32 });
const allocation = gob.struct('', { IsContainer: gob.bool, Cidrs: gob.slice(cidr) });
const allocations = gob.map(gob.string, allocation);
const targets = gob.slice(gob.string);

/** The addresses that Weave Net 2 allocated to one owner, such as a container. */
export interface LegacyAllocation {
  readonly ident: string;
  /** Whether the owner is a Docker container, whose addresses are released when it exits. */
  readonly isContainer: boolean;
  readonly cidrs: readonly NumericIpv4Cidr[];
}

/**
 * Decodes the local peer name, which the Weave Net 2 database stores under the key `peername`.
 * @throws {DecodeError} If the value is malformed.
 */
export function decodePeerName(bytes: Uint8Array): PeerName {
  return peerNameFromNumber(new GobDecoder(bytes).next(gob.uint48));
}

/**
 * Decodes the allocated addresses, which the Weave Net 2 database stores under the key
 * `ownedAddresses`.
 * @throws {DecodeError} If the value is malformed, or `ipam-prefix` if a prefix length is invalid.
 */
export function decodeLegacyAllocations(bytes: Uint8Array): readonly LegacyAllocation[] {
  const value = new GobDecoder(bytes).next(allocations);
  checkCount(value.size, MAX_ALLOCATIONS, 'address owners');
  return [...value].map(([ident, { IsContainer, Cidrs }]) => ({
    ident,
    isContainer: IsContainer,
    cidrs: Cidrs.map(({ Addr, PrefixLen }) => {
      if (PrefixLen < 0 || PrefixLen > 32) {
        throw new DecodeError('ipam-prefix', `invalid prefix length ${PrefixLen}`);
      }
      return { address: Addr as Ipv4, prefixLength: PrefixLen };
    }),
  }));
}

/**
 * Decodes the value of the `directPeers` key: the connection targets as the user entered them.
 * @throws {DecodeError} If the value is malformed.
 */
export function decodeLegacyPeerAddresses(bytes: Uint8Array): readonly string[] {
  const value = new GobDecoder(bytes).next(targets);
  checkCount(value.length, MAX_TARGETS, 'targets');
  return value;
}

/**
 * Converts the IPAM state of Weave Net 2 to this version's snapshot format. Returns null if the
 * allocation range has not been divided among peers yet. The snapshot's `vote` is always null,
 * because Weave Net 2 does not save its Paxos state.
 * @param uid A new, non-zero ID that identifies this peer in Paxos votes.
 */
export function legacyStateToSnapshot(
  localPeer: PeerName,
  ring: RingState,
  owned: readonly LegacyAllocation[],
  uid: bigint,
): IpamSnapshot | null {
  if (ring.entries.length === 0) return null;
  return {
    localPeer,
    universe: { start: ring.start, end: ring.end },
    ring: {
      seeds: ring.seeds,
      entries: ring.entries.map(({ token, peer, version, free }) => [token, peer, version, free]),
    },
    owned: owned.map(({ ident, isContainer, cidrs }) => ({
      ident,
      watched: isContainer,
      cidrs: cidrs.map(({ address, prefixLength }) => [address, prefixLength]),
      stranded: [],
    })),
    vote: null,
    uid: uid.toString(),
    reclaimAfterMs: null,
  };
}
