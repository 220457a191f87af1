/**
 * Chooses this router's peer name from the first available source: `--name`, the previous run, the
 * MAC address of an existing bridge (which preserves the name on upgrade from Weave Net 2), the
 * machine ID, or a random value.
 *
 * Weave Net 2 checks the bridge before the stored name. That order is avoided because other
 * software can change the bridge's MAC address, and every name change strands the peer's IPAM
 * ranges.
 * Source: docs/reference/cli.md 6 "Peer name".
 */
import { WeaveError } from '../../core/errors.js';
import { type PeerName, parsePeerName, UNKNOWN_PEER } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import {
  derivePeerName,
  type SystemIds,
  toLocallyAdministeredPeerName,
} from './derive-peer-name.js';

export type PeerNameSource = 'option' | 'last run' | 'bridge' | 'machine' | 'random';

export interface PeerNameInput {
  readonly option: PeerName | null;
  /** The bridge's MAC address, or null if the bridge does not exist yet. */
  readonly bridgeMac: string | null;
  /** The peer name stored by the previous run, or null. */
  readonly stored: string | null;
  readonly systemIds: SystemIds;
}

export function choosePeerName(
  input: PeerNameInput,
  random: Random,
): { readonly name: PeerName; readonly source: PeerNameSource } {
  if (input.option !== null) return { name: input.option, source: 'option' };
  if (input.stored !== null) return { name: parsePeerName(input.stored), source: 'last run' };
  const bridge = input.bridgeMac === null ? UNKNOWN_PEER : parsePeerName(input.bridgeMac);
  if (bridge !== UNKNOWN_PEER) return { name: bridge, source: 'bridge' };
  try {
    return { name: derivePeerName(input.systemIds), source: 'machine' };
  } catch (error) {
    if (!(error instanceof WeaveError)) throw error;
    return { name: toLocallyAdministeredPeerName(random.bytes(6)), source: 'random' };
  }
}
