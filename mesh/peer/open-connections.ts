/**
 * Lets the initiator list its open connections in the handshake. The responder can then tell a
 * reconnect, after a crash or an address change, from a duplicate connection. It replaces the dead
 * connection immediately instead of waiting for a timeout.
 */
/**
 * Feature map key whose value is a space-separated list of the low 32 bits of each connection UID.
 */
export const OPEN_CONNECTIONS_FEATURE_KEY = 'Connections';
/**
 * Maximum number of connections to list in the handshake. A router with more connections omits the
 * feature, as legacy peers do.
 */
const MAX_ANNOUNCED = 256;

const shortUid = (connectionUid: bigint): string => BigInt.asUintN(32, connectionUid).toString(16);

/** Returns the feature map entry that lists the given connection UIDs. */
export function buildOpenConnectionsFeature(
  connectionUids: readonly bigint[],
): Record<string, string> {
  if (connectionUids.length > MAX_ANNOUNCED) return {};
  return { [OPEN_CONNECTIONS_FEATURE_KEY]: connectionUids.map(shortUid).join(' ') };
}

/** Parses the `Connections` feature. Returns null if the feature is missing. */
export const parseOpenConnectionsFeature = (
  feature: string | undefined,
): ReadonlySet<string> | null => (feature === undefined ? null : new Set(feature.split(' ')));

/**
 * Returns whether the initiator of a new connection has lost its existing connection to this
 * router.
 * @param existing The existing connection. Its `establishedMs` is null if it never carried data.
 * @param acceptedMs The time at which the new connection was accepted. The initiator built its list
 *   later, so the list includes every live connection that was established before then.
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
