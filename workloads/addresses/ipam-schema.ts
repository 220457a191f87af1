/** Schemas of the allocator's stored state. Source: `IpamSnapshot` in ipam/allocator-types.ts. */
import * as z from 'zod';
import type { IpamSnapshot } from '../../ipam/allocator-types.ts';

const u32 = z.number().int().min(0).max(0xffff_ffff);
const peerName = z
  .number()
  .int()
  .min(0)
  .max(2 ** 48 - 1);
const cidr = z.tuple([u32, z.number().int().min(0).max(32)]);

export type ParsedAllocation = IpamSnapshot['owned'][number];
/** The part of a snapshot that excludes the allocated addresses. */
export type IpamSnapshotHeader = Omit<IpamSnapshot, 'owned'>;

export const allocationSchema = z.object({
  ident: z.string(),
  watched: z.boolean(),
  cidrs: z.array(cidr),
  stranded: z.array(u32).default([]),
  anycast: z.array(u32).optional(),
});

export const ipamSnapshotHeaderSchema = z.object({
  localPeer: peerName,
  universe: z.object({
    start: u32,
    end: z
      .number()
      .int()
      .min(1)
      .max(2 ** 32),
  }),
  ring: z.object({
    seeds: z.array(peerName),
    entries: z.array(z.tuple([u32, peerName, u32, u32])),
  }),
  vote: z.string().nullable(),
  uid: z.string().regex(/^\d{1,20}$/),
  reclaimAfterMs: z.number().nullable(),
  releaseVotes: z.array(z.tuple([peerName, peerName])).optional(),
  isUnverified: z.literal(true).optional(),
});

export interface StoredSnapshot extends IpamSnapshot {
  /** A unique ID that links the journal to this snapshot. */
  readonly id: string;
}

export const snapshotSchema: z.ZodType<StoredSnapshot> = ipamSnapshotHeaderSchema.extend({
  owned: z.array(allocationSchema),
  id: z.string(),
});
