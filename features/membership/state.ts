/** The keys of `state.json` that concern this host's membership of the network. */
import * as z from 'zod';
import type { PeerName } from '../../lib/core/peer-name.ts';

export const membershipStateSchema = z.object({
  /**
   * The nicknames of current and removed members, by peer name. They are stored because the mesh
   * forgets offline hosts.
   */
  memberNicknames: z.record(z.string(), z.string()).default({}),
  /**
   * The peers that were last removed here with `weave rmpeer`. They tell a repeated command from a
   * mistyped one, because IPAM forgets a peer that owns no addresses.
   */
  removedPeers: z
    .array(
      z.object({ peer: z.number().transform((peer) => peer as PeerName), nickname: z.string() }),
    )
    .default([]),
  /**
   * The signed announcements of members that have left, as stored before `records.json` existed.
   * They are restored until that file does.
   */
  departures: z.array(z.string()).default([]),
  /**
   * The last public CA key for which this host had the password, or null if it has never been an
   * admin. If that key is retired, a rotation has made this host a worker.
   */
  adminCaKey: z.string().nullable().default(null),
  /**
   * The public CA key of a hand-over token whose issuer has yet to confirm that it has deleted its
   * password, or null if there is none.
   */
  unconfirmedHandOver: z.string().nullable().default(null),
  /**
   * Details of the last time that this host had to give up its peer name because another host had
   * the same name. Null if that has never happened.
   */
  nameConflict: z
    .object({
      /** The old peer name, in MAC address format. */
      name: z.string(),
      /** A human-readable description of the host that kept the name. */
      ownerDescription: z.string(),
      /** The time of the conflict, in Unix milliseconds. */
      atMs: z.number(),
    })
    .nullable()
    .default(null),
});

export type StoredMembershipState = z.infer<typeof membershipStateSchema>;
