/**
 * The reasons for closing a session, and the error message for each reason. The protocol does not
 * transmit a reason, so some messages suggest the likely cause.
 * Source of the Weave Net 2 messages: spec/weave-net-2/http-api.md 7,
 * spec/weave-net-2/wire-protocol.md 3.
 */
import { errorCode, errorText } from '../../lib/core/errors.ts';

export interface CloseReason {
  /** A stable kebab-case code for counters and logs. */
  readonly code: string;
  /** A human-readable message, shown in status output. */
  readonly text: string;
  /** Whether this router closed the session, rather than the peer or the network. */
  readonly byUs: boolean;
}

/**
 * Close code for a connection from this router to itself. This happens if it dials one of its local
 * addresses, or if an attacker reflects the connection.
 */
export const CLOSE_CODE_CONNECTED_TO_SELF = 'connected-to-self';

/** Close code for a legacy peer reached over IPv6. The dialer falls back to IPv4. */
export const CLOSE_CODE_LEGACY_PEER_OVER_IPV6 = 'legacy-over-ipv6';

/** The local and remote `ip:port` of a connection, for socket error messages. */
export interface ConnectionEndpoints {
  readonly localAddr: string;
  readonly remoteAddr: string;
  readonly isPunched?: boolean;
}

const describeSocket = ({ localAddr, remoteAddr, isPunched }: ConnectionEndpoints): string =>
  isPunched ? `direct path through NAT to ${remoteAddr}` : `read tcp ${localAddr}->${remoteAddr}`;

/** Creates the reason for a session that this router closes. */
export function createLocalCloseReason(code: string, text: string): CloseReason {
  return { code, text, byUs: true };
}

export const UNUSED = createLocalCloseReason(
  'unused',
  'the connection was closed because no workload uses it and the peer is reachable through other peers',
);

export function closeReasonFromError(error: unknown): CloseReason {
  return createLocalCloseReason(errorCode(error), errorText(error));
}

/** The input that a session was waiting for when it timed out. */
export type SessionTimeoutStage =
  'protocol header' | 'handshake' | 'password proof' | 'admission' | 'message';

/**
 * A hint that is appended to the error message when the peer does not authenticate in time. This
 * timeout also occurs if an attacker tampers with the handshake to make two version 3 routers use
 * protocol 2.
 */
const PROOF_HINT =
  '; unless the peer runs Weave Net 2, the handshake may have been altered in transit';

export function closeReasonForTimeout(
  endpoints: ConnectionEndpoints,
  awaited: SessionTimeoutStage,
): CloseReason {
  const hint = awaited === 'password proof' ? PROOF_HINT : '';
  return createLocalCloseReason(
    `${awaited.replace(' ', '-')}-timeout`,
    `${describeSocket(endpoints)}: i/o timeout (waiting for ${awaited}${hint})`,
  );
}

const SOCKET_ERROR_TEXTS: Readonly<Record<string, string>> = {
  ECONNRESET: 'read: connection reset by peer',
  EPIPE: 'write: broken pipe',
  ETIMEDOUT: 'read: connection timed out',
  EHOSTUNREACH: 'read: no route to host',
  ENETUNREACH: 'read: network is unreachable',
};

/** The phase that a session was in when its socket closed, which suggests the likely cause. */
export type SessionPhase = 'header' | 'introducing' | 'unanswered' | 'running';

const HINTS: Readonly<Record<SessionPhase, string>> = {
  header: ' (closed before the protocol header: is it a Weave router?)',
  introducing: ' (closed during the handshake: does only one end have a password?)',
  unanswered: ' (closed after the handshake: connection limit reached, or no common overlay?)',
  running: '',
};

/**
 * Creates the reason for a connection that the peer or the network closed.
 * @param error The socket error, or null after a clean close.
 */
export function closeReasonForSocketErrorOrEof(
  endpoints: ConnectionEndpoints,
  error: Error | null,
  phase: SessionPhase,
): CloseReason {
  const code = error === null ? 'closed-by-peer' : `socket-${errorCode(error).toLowerCase()}`;
  const cause = error === null ? 'EOF' : (SOCKET_ERROR_TEXTS[errorCode(error)] ?? error.message);
  return {
    code: phase === 'header' || phase === 'introducing' ? 'closed-during-handshake' : code,
    text: `${describeSocket(endpoints)}: ${cause}${endpoints.isPunched ? '' : HINTS[phase]}`,
    byUs: false,
  };
}

/** Why an attempt to connect, or a session that it had opened, has failed. */
export type DialError = Pick<CloseReason, 'code' | 'text'>;
