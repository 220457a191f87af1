/**
 * The rules for admitting a peer after the handshake. Both ends decide independently. If there are
 * two connections between the same peers, both ends compare the same pair of connection UIDs, so
 * they keep the same connection.
 * Source: spec/weave-net-2/wire-protocol.md 3.10, 3.11.
 */
import { isIpv6, parseEndpointIp } from '../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import type { DataCipher } from '../transport/overlay-transport.ts';
import {
  CLOSE_CODE_CONNECTED_TO_SELF,
  CLOSE_CODE_LEGACY_PEER_OVER_IPV6,
  type CloseReason,
  createLocalCloseReason,
} from './close-reasons.ts';
import { type Cipher, describeCipherMismatch, selectCommonCipher } from './negotiate-cipher.ts';

/** The properties of the new connection that admission depends on. */
export interface AdmissionRequest {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly connectionUid: bigint;
  /**
   * The peer's priority in a peer name collision. The priority is based on uptime (see
   * peer-name-conflict-resolver.ts). It is null if the peer runs Weave Net 2.
   */
  readonly namePriorityMs: number | null;
  /** The transports that the peer supports. */
  readonly transportNames: readonly string[];
  /**
   * The data plane ciphers that the peer accepts, or null if it announced none and only supports
   * NaCl.
   */
  readonly ciphers: readonly string[] | null;
  /**
   * Whether datagrams are unencrypted, because there is no password or both ends are in trusted
   * subnets.
   */
  readonly isDataUnencrypted: boolean;
  /** The remote and local addresses as `ip:port`. */
  readonly remoteAddr: string;
  readonly localAddr: string;
  /**
   * Whether to accept the peer even if it is not in the known topology. This is true for inbound
   * connections and for peers that the user configured. It is false for addresses that were learnt
   * from gossip.
   */
  readonly mayBeUnknown: boolean;
  readonly isPunched?: boolean;
}

/** The mesh state that the admission decision depends on. */
export interface AdmissionMeshState {
  readonly localPeer: { readonly name: PeerName; readonly nickname: string; readonly uid: bigint };
  /**
   * Whether the peer is in the mesh topology, or is a former neighbour that this router has saved.
   */
  readonly isPeerKnown: boolean;
  /** Whether the table of known peers has reached its size limit and cannot add this peer. */
  readonly isTopologyFull: boolean;
  /** The existing admitted connection to the same peer, if there is one. */
  readonly existingConnection: {
    readonly connId: number;
    readonly connectionUid: bigint;
    /** Whether the peer has lost this connection or has restarted since it was opened. */
    readonly isLost: boolean;
    readonly isPunched?: boolean;
  } | null;
  /** Number of admitted connections, inbound and outbound. */
  readonly connectionCount: number;
  /** The connection limit, or 0 for no limit. The limit does not apply if `needsLink` is true. */
  readonly connLimit: number;
  /**
   * Whether the peer depends on this connection, because it has few other connections or no other
   * path into the mesh.
   */
  readonly needsLink: boolean;
  /** Names of the local overlay transports. Never empty. */
  readonly transportNames: readonly string[];
  readonly ciphers: readonly Cipher[];
}

export interface PeerAdmittedDecision {
  readonly type: 'admit';
  /**
   * The reason for closing the existing connection to this peer, or null if there is no such
   * connection.
   */
  readonly replacedConnectionReason: CloseReason | null;
  /** The cipher for data traffic. Both ends arrive at the same cipher independently. */
  readonly cipher: DataCipher;
}

export type AdmissionDecision =
  | PeerAdmittedDecision
  /**
   * The peer is refused. `closes` is the ID of an existing connection to the same peer that must
   * also be closed.
   */
  | { readonly type: 'refuse'; readonly reason: CloseReason; readonly closes: number | null };

export function decideAdmission(
  request: AdmissionRequest,
  view: AdmissionMeshState,
): AdmissionDecision {
  const refused =
    refuseIdentity(request, view) ?? refuseLegacyOverIpv6(request) ?? refuseOverlays(request, view);
  if (refused !== null) return { type: 'refuse', reason: refused, closes: null };
  const cipher = request.isDataUnencrypted
    ? 'none'
    : selectCommonCipher(view.ciphers, request.ciphers);
  if (cipher === null) {
    const text = describeCipherMismatch(view.ciphers, request.ciphers);
    return {
      type: 'refuse',
      reason: createLocalCloseReason('no-common-cipher', text),
      closes: null,
    };
  }

  const { existingConnection } = view;
  if (existingConnection?.isLost === false && !isPreferred(request, existingConnection)) {
    // With equal UIDs, the ends cannot agree on which to keep, so both connections are closed.
    const closes =
      request.connectionUid === existingConnection.connectionUid ? existingConnection.connId : null;
    return { type: 'refuse', reason: closeReasonForDuplicateConnection(request), closes };
  }
  // An older connection to the same peer will be replaced, so it does not count towards the
  // connection limit.
  const remaining = view.connectionCount - (existingConnection === null ? 0 : 1);
  if (view.connLimit > 0 && remaining >= view.connLimit && !view.needsLink) {
    const text = `connection limit reached (${view.connLimit}); traffic to this peer is relayed`;
    return {
      type: 'refuse',
      reason: createLocalCloseReason('connection-limit', text),
      closes: null,
    };
  }
  const replacedConnectionReason =
    existingConnection === null
      ? null
      : existingConnection.isLost
        ? LOST
        : closeReasonForDuplicateConnection(request);
  return { type: 'admit', replacedConnectionReason, cipher };
}

type Rival = Pick<AdmissionRequest, 'connectionUid' | 'isPunched'>;

/**
 * Compares two connections to the same peer. Both ends keep the one with the lower UID, but prefer
 * TCP to a hole-punched stream, because only TCP allows lanes, VXLAN and the TCP fallback.
 */
const isPreferred = (a: Rival, b: Rival): boolean =>
  !a.isPunched === !b.isPunched ? a.connectionUid < b.connectionUid : !a.isPunched;

const LOST = createLocalCloseReason(
  'replaced-by-peer',
  'the peer has opened a new connection that replaces this one',
);

/** Returns the close reason for a duplicate connection. */
export function closeReasonForDuplicateConnection(peer: {
  name: PeerName;
  nickname: string;
}): CloseReason {
  return createLocalCloseReason(
    'duplicate-connection',
    `duplicate connection to ${describePeer(peer)}; keeping the connection with the lower ID`,
  );
}

function refuseIdentity(request: AdmissionRequest, view: AdmissionMeshState): CloseReason | null {
  const { localPeer } = view;
  const isLocalName = request.name === localPeer.name;
  if (!isLocalName && !view.isPeerKnown && !request.mayBeUnknown) {
    return createLocalCloseReason(
      'unknown-remote-name',
      `Found unknown remote name: ${formatPeerName(request.name)} at ${request.remoteAddr}`,
    );
  }
  if (isLocalName && request.uid !== localPeer.uid) {
    return closeReasonForDuplicatePeerName(
      request,
      `this host (${localPeer.nickname}, ${request.localAddr})`,
    );
  }
  if (isLocalName)
    return createLocalCloseReason(CLOSE_CODE_CONNECTED_TO_SELF, 'cannot connect to ourself');
  if (view.isTopologyFull) {
    return createLocalCloseReason(
      'too-many-peers',
      'the mesh has reached its maximum number of peers',
    );
  }
  return null;
}

/**
 * Returns the close reason for a peer name collision. A v3 peer resolves the collision
 * automatically by taking a new name, but a legacy peer does not.
 * @param otherHost A description of the other host with the same name.
 */
export function closeReasonForDuplicatePeerName(
  peer: Pick<AdmissionRequest, 'name' | 'nickname' | 'remoteAddr' | 'namePriorityMs'>,
  otherHost: string,
): CloseReason {
  const host = `${truncateForErrorMessage(peer.nickname)} (${peer.remoteAddr})`;
  const name = formatPeerName(peer.name);
  return peer.namePriorityMs === null
    ? createLocalCloseReason(
        'name-collision',
        `host ${host} has the same peer name (${name}) as ${otherHost}; restart ${host} with another --name`,
      )
    : createLocalCloseReason(
        'name-taken',
        `host ${host} has the same peer name (${name}) as ${otherHost}; unless one of them chooses a new name automatically, run 'weave status' on both`,
      );
}

/**
 * Refuses legacy peers over IPv6. Weave Net 2 accepts IPv6 connections, but its data path only
 * supports IPv4.
 */
function refuseLegacyOverIpv6(request: AdmissionRequest): CloseReason | null {
  const ip = parseEndpointIp(request.remoteAddr);
  if (request.namePriorityMs !== null || ip === null || !isIpv6(ip)) return null;
  const text = `peer ${truncateForErrorMessage(request.nickname)} runs Weave Net 2, which requires an IPv4 underlay`;
  return createLocalCloseReason(CLOSE_CODE_LEGACY_PEER_OVER_IPV6, text);
}

function refuseOverlays(request: AdmissionRequest, view: AdmissionMeshState): CloseReason | null {
  if (request.transportNames.some((name) => view.transportNames.includes(name))) return null;
  const shown = truncateForErrorMessage(request.transportNames.join()) || 'none';
  return createLocalCloseReason(
    'no-common-overlay',
    `no overlays in common with peer (theirs: ${shown}; ours: ${view.transportNames.join()})`,
  );
}

export function describePeer(peer: { readonly name: PeerName; readonly nickname: string }): string {
  return `${formatPeerName(peer.name)}(${truncateForErrorMessage(peer.nickname)})`;
}
