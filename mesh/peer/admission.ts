/**
 * Decides whether a peer may join after the handshake. The owner carries out the decision. Both
 * ends decide independently; for duplicate connections they compare the same connection UIDs and so
 * reach the same result. Source: docs/reference/wire-protocol.md 3.10, 3.11.
 */
import { ipOf, isIpv6 } from '../../core/ip.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { excerpt } from '../../core/text.js';
import { type DataCipher, OLD_STYLE_OVERLAY } from '../overlay.js';
import {
  CONNECTED_TO_SELF,
  type LeaveReason,
  leaveLater,
  ORIGINAL_OVER_IPV6,
} from './leave-reasons.js';
import { type Cipher, commonCipher, noCommonCipherText } from './negotiate-cipher.js';

/** The new connection. */
export interface AdmissionRequest {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly connectionUid: bigint;
  /** null: an original. */
  readonly seniorityMs: number | null;
  /** Overlays that the peer supports; null: not announced, old-style sleeve only. */
  readonly overlays: readonly string[] | null;
  /** Ciphers that the peer accepts for datagrams; null: not announced, NaCl only. */
  readonly ciphers: readonly string[] | null;
  /** Datagrams are not encrypted: there is no password, or both ends trust each other's network. */
  readonly inTheClear: boolean;
  /** Both as `ip:port`. */
  readonly remoteAddr: string;
  readonly localAddr: string;
  /**
   * The peer need not be in the topology yet, because it called us or the user specified its
   * address. False for outbound connections to addresses from gossip.
   */
  readonly mayBeUnknown: boolean;
}

/** The state of the mesh that the decision depends on. */
export interface AdmissionView {
  readonly self: { readonly name: PeerName; readonly nickname: string; readonly uid: bigint };
  /** The peer has an entry in the topology. */
  readonly known: boolean;
  /** There is no room for this peer in the topology. */
  readonly topologyFull: boolean;
  /** An admitted connection to the same peer. */
  readonly existing: {
    readonly connId: number;
    readonly connectionUid: bigint;
    /** The peer no longer has it, or it was with an earlier run of the peer. */
    readonly isLost: boolean;
  } | null;
  /** Number of admitted connections, inbound and outbound. */
  readonly connectionCount: number;
  /** 0: no limit. A peer that needs the link is admitted all the same. */
  readonly connLimit: number;
  /** The peer has no other way into the mesh, or only a few links. */
  readonly needsLink: boolean;
  /** Ours, by name; never empty. */
  readonly overlays: readonly string[];
  readonly ciphers: readonly Cipher[];
}

export interface Admission {
  readonly type: 'admit';
  /** Why the older connection to the same peer ends; null: there is none. */
  readonly replaces: LeaveReason | null;
  /** For datagrams, the same at both ends. */
  readonly cipher: DataCipher;
}

export type AdmissionDecision =
  | Admission
  /** @property closes the older connection to the same peer, which must be closed as well. */
  | { readonly type: 'refuse'; readonly reason: LeaveReason; readonly closes: number | null };

export function decideAdmission(request: AdmissionRequest, view: AdmissionView): AdmissionDecision {
  const refused =
    refuseIdentity(request, view) ?? refuseOriginal(request) ?? refuseOverlays(request, view);
  if (refused !== null) return { type: 'refuse', reason: refused, closes: null };
  const cipher = request.inTheClear ? 'none' : commonCipher(view.ciphers, request.ciphers);
  if (cipher === null) {
    const text = noCommonCipherText(view.ciphers, request.ciphers);
    return { type: 'refuse', reason: leaveLater('no-common-cipher', text), closes: null };
  }

  const { existing } = view;
  if (existing?.isLost === false && request.connectionUid >= existing.connectionUid) {
    // With equal UIDs the ends cannot agree on a connection to keep, so both are closed.
    const closes = request.connectionUid === existing.connectionUid ? existing.connId : null;
    return { type: 'refuse', reason: duplicateOf(request), closes };
  }
  // An older connection to the same peer will be replaced, so it does not count.
  const remaining = view.connectionCount - (existing === null ? 0 : 1);
  if (view.connLimit > 0 && remaining >= view.connLimit && !view.needsLink) {
    const text = `connection limit reached (${view.connLimit}); the peer is reached through others`;
    return { type: 'refuse', reason: leaveLater('connection-limit', text), closes: null };
  }
  const replaces = existing === null ? null : existing.isLost ? LOST : duplicateOf(request);
  return { type: 'admit', replaces, cipher };
}

const LOST = leaveLater('lost-by-peer', 'the peer has lost this connection and called again');

/** The reason for closing a duplicate connection. */
export function duplicateOf(peer: { name: PeerName; nickname: string }): LeaveReason {
  return leaveLater(
    'duplicate-connection',
    `more than one connection to ${describe(peer)}; the one with the lower id stays`,
  );
}

function refuseIdentity(request: AdmissionRequest, view: AdmissionView): LeaveReason | null {
  const { self } = view;
  const isOwnName = request.name === self.name;
  if (!isOwnName && !view.known && !request.mayBeUnknown) {
    return leaveLater(
      'unknown-remote-name',
      `Found unknown remote name: ${formatPeerName(request.name)} at ${request.remoteAddr}`,
    );
  }
  if (isOwnName && request.uid !== self.uid) {
    return nameTaken(request, `this host (${self.nickname}, ${request.localAddr})`);
  }
  if (isOwnName) return leaveLater(CONNECTED_TO_SELF, 'cannot connect to ourself');
  if (view.topologyFull) {
    return leaveLater('too-many-peers', 'the mesh has reached its maximum number of peers');
  }
  return null;
}

/**
 * One of the two takes another name by itself, unless it is an original.
 * @param holder the other host with the peer's name
 */
export function nameTaken(
  peer: Pick<AdmissionRequest, 'name' | 'nickname' | 'remoteAddr' | 'seniorityMs'>,
  holder: string,
): LeaveReason {
  const fault =
    `${excerpt(peer.nickname)} (${peer.remoteAddr}) has the same peer name as ${holder}, ` +
    formatPeerName(peer.name);
  return peer.seniorityMs === null
    ? leaveLater('name-collision', `${fault}; start it with another --name`)
    : leaveLater('name-taken', `${fault}; one of the two will take another name`);
}

/** An original listens on IPv6 as well, but no data would pass. */
function refuseOriginal(request: AdmissionRequest): LeaveReason | null {
  const ip = ipOf(request.remoteAddr);
  if (request.seniorityMs !== null || ip === null || !isIpv6(ip)) return null;
  const text = `${describe(request)} runs Weave Net 2, whose data needs IPv4`;
  return leaveLater(ORIGINAL_OVER_IPV6, text);
}

function refuseOverlays(request: AdmissionRequest, view: AdmissionView): LeaveReason | null {
  const theirs = request.overlays ?? [OLD_STYLE_OVERLAY];
  if (theirs.some((name) => view.overlays.includes(name))) return null;
  const shown = excerpt(theirs.join(' '));
  return leaveLater(
    'no-common-overlay',
    `no overlays in common with peer (theirs: ${shown}; ours: ${view.overlays.join(' ')})`,
  );
}

function describe(peer: { readonly name: PeerName; readonly nickname: string }): string {
  return `${formatPeerName(peer.name)}(${excerpt(peer.nickname)})`;
}
