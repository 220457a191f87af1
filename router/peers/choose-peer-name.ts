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
 * Source: spec/weave-net-2/cli.md 6 "Peer name".
 */

import { createHash } from 'node:crypto';
import { concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import {
  type PeerName,
  parsePeerName,
  toLocallyAdministeredPeerName,
  UNKNOWN_PEER,
} from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';

const SALT = '9oBJ0Jmip-';
/**
 * The values in /etc/machine-id that indicate that no ID has been assigned yet, for example in a
 * disk image that has never been booted. Source: machine-id(5).
 */
const UNSET = ['', 'uninitialized'];

type PeerNameSource = 'option' | 'last run' | 'bridge' | 'machine' | 'random';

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
  const derived = derivePeerName(input.systemIds);
  if (derived !== null) return { name: derived, source: 'machine' };
  return { name: toLocallyAdministeredPeerName(random.bytes(6)), source: 'random' };
}

/**
 * The values that identify this machine. The IDs are the raw contents of their files, including the
 * trailing newline. An ID is empty if its file is missing.
 */
export interface SystemIds {
  /** The contents of /etc/machine-id or /var/lib/dbus/machine-id. */
  readonly machineId: Uint8Array;
  /** The BIOS product UUID or the hypervisor UUID. */
  readonly hardwareUuid: Uint8Array;
  /**
   * The hostname, which is used if there is no machine ID. Containerised hosts, such as k3d nodes,
   * have no machine ID and share the same hardware UUID.
   */
  readonly hostName: string;
}

/**
 * Derives the peer name from the machine ID and the hardware UUID, as Weave Net 2 does.
 * Source: spec/weave-net-2/wire-protocol.md 4.1.
 * @returns Null if the machine has neither.
 */
export function derivePeerName(ids: SystemIds): PeerName | null {
  const { machineId, hardwareUuid, hostName } = ids;
  const isSet = !UNSET.includes(Buffer.from(machineId).toString('latin1').trim());
  const id = concatBytes(isSet ? machineId : encodeUtf8(hostName), hardwareUuid);
  if (!isSet && hardwareUuid.length === 0) return null;
  return peerNameFromSystemId(id);
}

/**
 * Returns the first six bytes of SHA-256(salt ‖ id) as a locally administered unicast MAC address.
 */
export function peerNameFromSystemId(id: Uint8Array): PeerName {
  const hash = createHash('sha256').update(SALT).update(id).digest();
  return toLocallyAdministeredPeerName(hash.subarray(0, 6));
}
