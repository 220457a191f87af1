/** The section of `state.json` that holds this host's identity and its known peers. */
import * as z from 'zod';
import { membershipStateSchema } from '../../features/membership/state.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { parseEndpoint } from '../../lib/core/ip.ts';
import { parsePeerName } from '../../lib/core/peer-name.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';

export const peersStateSchema = z.object({
  /** The local peer name, in MAC address format. */
  peerName: z.string().nullable().default(null),
  /**
   * The peers that the router connects to, as `host[:port]` in the form that the user entered. The
   * list includes changes made with `weave connect` and `weave forget`.
   */
  targets: z.array(z.string()).default([]),
  /** The peers from the command line or the configuration file at the last start. */
  configuredTargets: z.array(z.string()).default([]),
  /** Previously connected peers and their addresses (see `KnownPeer`). */
  neighbours: z
    .array(
      z.object({
        name: z.string(),
        address: z.string(),
        endpoints: z.array(z.string()).optional(),
        hasLeft: z.literal(true).optional(),
        hasMoved: z.literal(true).optional(),
        isPunched: z.literal(true).optional(),
        keyId: z.string().optional(),
      }),
    )
    .default([]),
  /** The machine on which the host key was last used (see `MachineBinding`). */
  machineBinding: z
    .object({
      keyId: z.string(),
      /** The hashed IDs, which are empty if unknown, and the MAC addresses of the NICs. */
      machine: z.object({
        machineId: z.string(),
        hardwareUuid: z.string(),
        nics: z.array(z.string()),
      }),
      /** The connected time that remains until the key stops counting as new. */
      newForMs: z.number(),
      /** The connected time that remains until this host stops counting as a copy. */
      copiedForMs: z.number(),
    })
    .nullable()
    .default(null),
  ...membershipStateSchema.shape,
});

export type PeersState = z.infer<typeof peersStateSchema>;

/**
 * Removes invalid peer names and addresses from the stored state. They can result from editing the
 * state file by hand.
 * @param isReadable Runs the given validation function. If that function throws, `isReadable` logs
 *   a warning and returns false.
 */
export function sanitizePeersState(
  { peerName, neighbours }: PeersState,
  isReadable: (check: () => void) => boolean,
): Pick<PeersState, 'peerName' | 'neighbours'> {
  return {
    peerName: isReadable(() => parsePeerName(peerName ?? '::0')) ? peerName : null,
    neighbours: neighbours.filter((neighbour) => isReadable(() => checkNeighbour(neighbour))),
  };
}

/**
 * Checks that an entry in the stored list of previously connected peers is well-formed.
 * @throws {DecodeError} If its name or address is invalid.
 */
function checkNeighbour({ name, address }: PeersState['neighbours'][number]): void {
  parsePeerName(name);
  if (parseEndpoint(address) !== null) return;
  const text = `invalid address "${truncateForErrorMessage(address)}"; expected IP:PORT, such as 192.0.2.1:6783`;
  throw new DecodeError('address-invalid', text);
}
