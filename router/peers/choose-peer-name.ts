/**
 * Chooses this router's peer name. The first of these sources that is available is used:
 *
 *   1. The `--name` option.
 *   2. The name that the router stored when it last ran.
 *   3. The MAC address of an existing bridge. This keeps the name on upgrade from Weave Net 2.
 *   4. A hash of the machine ID.
 *   5. A random value.
 *
 * Weave Net 2 prefers the bridge's MAC address to the stored name. That is unsafe, because other
 * software can change the MAC address. A peer whose name changes loses its IP address ranges.
 * Source: docs/weave-net-2/cli.md 6 "Peer name".
 */
import { WeaveError } from '../../lib/core/errors.js';
import { type PeerName, parsePeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.js';
import type { Random } from '../../lib/core/random.js';
import {
  derivePeerName,
  type SystemIds,
  toLocallyAdministeredPeerName,
} from './derive-peer-name.js';

export type PeerNameSource = 'option' | 'last run' | 'bridge' | 'machine' | 'random';

export interface PeerNameInput {
  readonly configuredName: PeerName | null;
  /** The bridge's MAC address, or null if the bridge does not exist yet. */
  readonly bridgeMac: string | null;
  /** The peer name that the router stored when it last ran, or null on first start. */
  readonly storedName: string | null;
  readonly systemIds: SystemIds;
}

export function choosePeerName(
  input: PeerNameInput,
  random: Random,
): { readonly name: PeerName; readonly source: PeerNameSource } {
  if (input.configuredName !== null) return { name: input.configuredName, source: 'option' };
  if (input.storedName !== null)
    return { name: parsePeerName(input.storedName), source: 'last run' };
  const bridge = input.bridgeMac === null ? UNKNOWN_PEER : parsePeerName(input.bridgeMac);
  if (bridge !== UNKNOWN_PEER) return { name: bridge, source: 'bridge' };
  try {
    return { name: derivePeerName(input.systemIds), source: 'machine' };
  } catch (error) {
    if (!(error instanceof WeaveError)) throw error;
    return { name: toLocallyAdministeredPeerName(random.bytes(6)), source: 'random' };
  }
}
