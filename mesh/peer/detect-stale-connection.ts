/**
 * Lets the initiator list its open connections in the handshake. When a peer that is already
 * connected dials again, the responder uses this list to tell whether the peer has lost the old
 * connection, for example in a crash or an address change. If so, the responder replaces the old
 * connection immediately instead of waiting for it to time out.
 */
/**
 * The handshake feature in which the dialling router lists its open connections. The value contains
 * the low 32 bits of each connection's UID in hex, separated by spaces.
 */
export const OPEN_CONNECTIONS_FEATURE_KEY = 'Connections';
/**
 * Maximum number of connections to list in the handshake. A router with more connections omits the
 * feature, as legacy peers do.
 */
const MAX_ANNOUNCED = 256;

const shortUid = (connectionUid: bigint): string => BigInt.asUintN(32, connectionUid).toString(16);

/** Returns the feature map entry that lists the given connection UIDs. */
export function buildOpenConnectionsHandshakeField(
  connectionUids: readonly bigint[],
): Record<string, string> {
  if (connectionUids.length > MAX_ANNOUNCED) return {};
  return { [OPEN_CONNECTIONS_FEATURE_KEY]: connectionUids.map(shortUid).join(' ') };
}

/** Parses the `Connections` feature. Returns null if the feature is missing. */
export const parseOpenConnectionsHandshakeField = (
  feature: string | undefined,
): ReadonlySet<string> | null => (feature === undefined ? null : new Set(feature.split(' ')));

/**
 * Checks whether a peer that has opened a second connection has lost its first connection. The
 * peer's handshake lists its open connections, so the first connection is lost if it is not in that
 * list.
 * @param existing The first connection. Its `establishedMs` is null if it never carried data.
 * @param acceptedMs The time at which the second connection was accepted. The peer's list is
 *   reliable only for connections that were established before this time.
 */
export function hasInitiatorLostConnection(
  existing: { readonly connectionUid: bigint; readonly establishedMs: number | null },
  connections: ReadonlySet<string> | null,
  acceptedMs: number,
): boolean {
  const { connectionUid, establishedMs } = existing;
  if (connections === null || establishedMs === null) return false;
  return establishedMs < acceptedMs && !connections.has(shortUid(connectionUid));
}
