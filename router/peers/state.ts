/** The keys of `state.json` that hold this host's identity and what it knows about its peers. */
import { z } from 'zod';
import { DecodeError } from '../../core/errors.js';
import { parseEndpoint } from '../../core/ip.js';
import { parsePeerName } from '../../core/peer-name.js';
import { excerpt } from '../../core/text.js';

export const peersState = z.object({
  /** Peer name in text form. */
  peerName: z.string().nullable().default(null),
  /** As the user wrote them. */
  targets: z.array(z.string()).default([]),
  /** The peer list of command line and configuration file at the last start. */
  givenTargets: z.array(z.string()).default([]),
  /** Peers that were connected, with the addresses at which they can be called. */
  neighbours: z.array(z.object({ name: z.string(), address: z.string() })).default([]),
  /** Of members and removed hosts, by peer name. The mesh forgets those that are off. */
  memberNicknames: z.record(z.string(), z.string()).default({}),
  /** The last peer name that this host has left to another one, which had it before. */
  lostName: z
    .object({
      /** Peer name in text form. */
      name: z.string(),
      /** The other host, for people. */
      holder: z.string(),
      /** Milliseconds since 1970. */
      atMs: z.number(),
    })
    .nullable()
    .default(null),
});

export type PeersState = z.infer<typeof peersState>;

/**
 * Drops the names and addresses that cannot be parsed, for example after a manual edit.
 * @param isReadable Runs a check, and returns false after logging a warning if the check throws.
 */
export function readablePeersState(
  { peerName, neighbours }: PeersState,
  isReadable: (check: () => void) => boolean,
): Pick<PeersState, 'peerName' | 'neighbours'> {
  return {
    peerName: isReadable(() => parsePeerName(peerName ?? '::0')) ? peerName : null,
    neighbours: neighbours.filter((one) => isReadable(() => checkNeighbour(one))),
  };
}

/** @throws {DecodeError} */
function checkNeighbour({ name, address }: PeersState['neighbours'][number]): void {
  parsePeerName(name);
  if (parseEndpoint(address) !== null) return;
  const text = `invalid address "${excerpt(address)}", expected one like 192.0.2.1:6783`;
  throw new DecodeError('address-invalid', text);
}
