/**
 * Reasons for the end of a session, with the texts that users search for. The protocol does not
 * transmit reasons, so a text may add the probable cause.
 * Source of the original's texts: docs/reference/http-api.md 7, docs/reference/wire-protocol.md 3.
 */
import { errorCode, errorText } from '../../core/errors.js';

export interface LeaveReason {
  /** Stable, kebab-case: for counters and logs. */
  readonly code: string;
  /** For people; status pages show it. */
  readonly text: string;
  /** We closed the session, not the peer or the network. */
  readonly byUs: boolean;
}

/** We called ourselves, at an address of our own or through an attacker on the path. */
export const CONNECTED_TO_SELF = 'connected-to-self';

/** We refuse it, and call the peer over IPv4. */
export const ORIGINAL_OVER_IPV6 = 'original-over-ipv6';

/** Both ends as `ip:port`, for the texts of socket errors. */
export interface Endpoints {
  readonly localAddr: string;
  readonly remoteAddr: string;
}

/** We close the session. */
export function leaveLater(code: string, text: string): LeaveReason {
  return { code, text, byUs: true };
}

export function leaveForError(error: unknown): LeaveReason {
  return leaveLater(errorCode(error), errorText(error));
}

/** The expected input when a deadline passed. */
export type AwaitedInput =
  | 'protocol header'
  | 'handshake'
  | 'password proof'
  | 'admission'
  | 'message';

/** Two routers with the newer handshake never use the old one, where each waits for the other. */
const PROOF_HINT =
  '; unless the peer runs Weave Net 2, the handshake may have been altered in transit';

export function timedOut(ends: Endpoints, awaited: AwaitedInput): LeaveReason {
  const hint = awaited === 'password proof' ? PROOF_HINT : '';
  return leaveLater(
    `${awaited.replace(' ', '-')}-timeout`,
    `read tcp ${ends.localAddr}->${ends.remoteAddr}: i/o timeout (waiting for ${awaited}${hint})`,
  );
}

const SOCKET_ERROR_TEXTS: Readonly<Record<string, string>> = {
  ECONNRESET: 'read: connection reset by peer',
  EPIPE: 'write: broken pipe',
  ETIMEDOUT: 'read: connection timed out',
  EHOSTUNREACH: 'read: no route to host',
  ENETUNREACH: 'read: network is unreachable',
};

/** The phase of the session when the socket was closed. It hints at the probable cause. */
export type SessionPhase = 'header' | 'introducing' | 'unanswered' | 'running';

const HINTS: Readonly<Record<SessionPhase, string>> = {
  header: ' (closed before the protocol header: is it a Weave router?)',
  introducing: ' (closed during the handshake: does only one end have a password?)',
  unanswered: ' (closed after the handshake: connection limit reached, or no common overlay?)',
  running: '',
};

/**
 * The peer or the network closed the connection.
 * @param error null after a clean close
 */
export function socketClosed(
  ends: Endpoints,
  error: Error | null,
  phase: SessionPhase,
): LeaveReason {
  const code = error === null ? 'closed-by-peer' : `socket-${errorCode(error).toLowerCase()}`;
  const cause = error === null ? 'EOF' : (SOCKET_ERROR_TEXTS[errorCode(error)] ?? error.message);
  return {
    code: phase === 'header' || phase === 'introducing' ? 'closed-during-handshake' : code,
    text: `read tcp ${ends.localAddr}->${ends.remoteAddr}: ${cause}${HINTS[phase]}`,
    byUs: false,
  };
}
