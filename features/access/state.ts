/** Defines the keys of access rules and grants in `state.json`. */
import * as z from 'zod';
import { ip, peerName } from '../../lib/core/schemas.ts';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.ts';

export const ruleNameSchema = z.string().regex(/^\w[\w.-]{0,253}$/);

/** An address record or a CNAME. Names are in lower case, without the DNS domain. */
export const staticRecordSchema = z.object({
  name: ruleNameSchema,
  data: z.union([ip, ruleNameSchema]),
});
export type StaticRecord = z.infer<typeof staticRecordSchema>;

/** The ID of a host key, or null if the host has no certificate. */
const keyId = z
  .string()
  .regex(/^[\da-f]{32}$/)
  .nullable()
  .default(null);

export const savedRecordSchema = staticRecordSchema.extend({
  origin: peerName,
  keyId,
  /** The host that passed the record on, or null if this host saw the original. */
  relay: z.object({ origin: peerName, keyId }).nullable().default(null),
  /** The address for which the publisher had authority, or null if it had authority for all. */
  scope: ip.nullable(),
  /** Set if this host published the record without that authority, so other hosts ignore it. */
  isLocalOnly: z.literal(true).optional(),
});
export type SavedRecord = z.infer<typeof savedRecordSchema>;

export const formerNameSchema = z.object({ name: ruleNameSchema, address: ip });
export type FormerName = z.infer<typeof formerNameSchema>;

/** Everything that this host remembers about the names in its rules. See names/rule-names.ts. */
const ruleNamesSchema = z.object({
  /** The `weave dns-add` records that lead to a target, oldest first. */
  records: z.array(savedRecordSchema).default([]),
  /** The saved records of removed hosts. They allow nothing, and keep their addresses closed. */
  closed: z.array(staticRecordSchema).default([]),
  /** The saved records that an operator deleted on this host. */
  deletions: z.array(staticRecordSchema).default([]),
  /** The names under which this host is protected. */
  hostNames: z.array(z.string()).default([]),
  /** This host's latest name, and whether it is barred from selecting rules. */
  hostLabel: z.object({ label: z.string(), isIgnored: z.boolean() }).nullable().default(null),
  /** The names under which each workload is protected, oldest workload first. */
  workloads: z.array(z.tuple([z.string(), z.array(z.string())])).default([]),
  /** The name of each protected VM, oldest VM first. */
  vms: z.array(z.tuple([z.string(), z.string()])).default([]),
  /**
   * The first owner of each DNS name that a rule uses as its source. The owner is a host's peer
   * name, or null if the name first belonged to a workload.
   */
  sourceOwners: z.array(z.tuple([z.string(), peerName.nullable()])).default([]),
  /** The host on which each source and target of a rule was last seen. */
  lastHosts: z.array(z.tuple([z.string(), peerName])).default([]),
});
export type RuleNamesState = z.infer<typeof ruleNamesSchema>;
export const EMPTY_RULE_NAMES: RuleNamesState = ruleNamesSchema.parse({});

/** An address that a DNS record has tied to the subject of a grant. */
const guardedAddressSchema = z.object({
  origin: peerName,
  name: z.string(),
  address: ip,
  subject: z.string(),
  /** Set if this host has never had the grant for the record, so other hosts guard nothing. */
  isLocalOnly: z.literal(true).optional(),
});
export type GuardedAddress = z.infer<typeof guardedAddressSchema>;

export const accessStateSchema = z.object({
  /** The access rules. They are enforced even if `members.json` is lost. */
  signedRules: savedPoliciesSchema,
  ruleNames: ruleNamesSchema.default(EMPTY_RULE_NAMES),
  /**
   * The addresses and networks that the kernel's tables protect, while this host is closed to
   * workers. They are saved, because those tables stay in force during a restart.
   */
  protectedTargets: z.array(z.union([ip, z.cidrv4(), z.cidrv6()])).default([]),
  /** The interface indexes of the bridge ports of VMs whose names were lost. */
  lostVmPorts: z.array(z.int()).default([]),
  /** These are saved, because the nftables sets that trust them outlive a restart. */
  guardedAddresses: z.array(guardedAddressSchema).default([]),
});

export type AccessState = z.infer<typeof accessStateSchema>;
