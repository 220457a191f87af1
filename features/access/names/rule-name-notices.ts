/**
 * Defines the notices in which hosts share what they know about the names in access rules. Peers
 * send codes and validated parameters, and each host writes the warnings for its own user.
 */

import * as z from 'zod';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { createFactMap, derive, type Fact } from '../../../lib/core/facts.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { decodeJson } from '../../../lib/core/schemas.ts';
import { sh } from '../../../lib/core/shell.ts';
import { isSafeWord } from '../../../lib/core/untrusted-text.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../../mesh/records/signed-record.ts';
import { RULE_NAME_IGNORED, RULE_NAME_KEPT } from '../problems.ts';
import {
  formerNameSchema,
  ruleNameSchema,
  savedRecordSchema,
  staticRecordSchema,
} from '../state.ts';
import { formatDnsCommand } from './target-record-trust.ts';

const NAME_NOTICES_PER_RECORD = 16;
const MAX_NOTICES = 2000;
export const MAX_NAME_WARNINGS = 20;
export const MAX_NAME_HOLDER_CHARS = 100;

const common = { name: ruleNameSchema, address: formerNameSchema.shape.address.optional() };
/** The name of a host, the ID of a workload, or the DNS name or MAC address of a VM. */
const holder = z.string().refine((text) => isSafeWord(text, MAX_NAME_HOLDER_CHARS));

const warningSchema = z.discriminatedUnion('code', [
  z.object({ code: z.enum(['former-host', 'former-workload']), ...common, holder }),
  z.object({ code: z.enum(['vm-name-taken', 'vm-name-free']), ...common, holder }),
  z.object({ code: z.enum(['host-renamed', 'outranked']), ...common }),
  z.object({ code: z.literal('vm-renamed'), ...common, holder, requested: ruleNameSchema }),
]);
export type RuleNameWarning = z.infer<typeof warningSchema>;

const noticeSchema = z.object({
  /**
   * A saved DNS record that no trusted host publishes any more, relayed for hosts that missed it.
   */
  saved: savedRecordSchema.omit({ relay: true, isLocalOnly: true }).optional(),
  /**
   * A DNS record that an operator removed with `weave dns-remove` on the sending host. This ends
   * a protection, so it counts only if every field is known.
   */
  deleted: staticRecordSchema.strict().optional().catch(undefined),
  /** A name that protects the sending host or one of its workloads, but is not in DNS. */
  former: formerNameSchema.optional(),
  /** A warning for the user. An unknown or invalid one does not invalidate the other notices. */
  warning: warningSchema.optional().catch(undefined),
});
export type RuleNameNotice = z.infer<typeof noticeSchema>;

/** The notices of the other hosts, sorted by peer name. */
export type NoticesByHost = readonly (readonly [PeerName, readonly RuleNameNotice[]])[];

/** Collects other hosts' notices, and publishes this host's. Create it before the mesh starts. */
export class NoticeExchange {
  readonly received: Fact<NoticesByHost>;
  readonly #records: Pick<RecordPubSub, 'publish'>;
  #published: readonly string[] = [];

  constructor(records: Pick<RecordPubSub, 'publish' | 'subscribe'>, self: PeerName) {
    const byHost = createFactMap<PeerName, readonly RuleNameNotice[]>();
    this.#records = records;
    this.received = derive(() => [...byHost].sort(([a], [b]) => a - b));
    records.subscribe(HOST_RECORD_TYPE.ruleNames, {
      decode: decodeRuleNameNotices,
      onRecords: (host, lists) => {
        if (lists.length === 0 || host === self) byHost.delete(host);
        else byHost.set(host, lists.flat().slice(0, MAX_NOTICES));
      },
    });
  }

  publish(all: readonly RuleNameNotice[]): void {
    const [notices, before] = [all.slice(0, MAX_NOTICES), this.#published];
    const texts: string[] = [];
    while (notices.length > 0)
      texts.push(JSON.stringify(notices.splice(0, NAME_NOTICES_PER_RECORD)));
    for (let number = 0; number < Math.max(texts.length, before.length); number++) {
      if (texts[number] === before[number]) continue;
      this.#records.publish(HOST_RECORD_TYPE.ruleNames, number, encodeUtf8(texts[number] ?? ''));
    }
    this.#published = texts;
  }
}

/** @throws {DecodeError} If the record is malformed. */
export const decodeRuleNameNotices = (content: Uint8Array): RuleNameNotice[] =>
  decodeJson(
    z.array(noticeSchema).max(NAME_NOTICES_PER_RECORD),
    content,
    'record-invalid',
    'a peer sent a malformed list of DNS names for access rules',
  );

/**
 * Describes a warning. Its advice never removes a rule, which may protect other targets too, nor a
 * target's only protected name.
 */
export function describeRuleNameWarning(
  warning: RuleNameWarning,
  domain: string,
  hasRules: (name: string) => boolean,
): Problem {
  const { name, address } = warning;
  const subject = `rules/${name} ${address ?? ''}`.trim();
  const advise = (goal: string, verb: 'add' | 'remove', place = 'its host'): string | undefined =>
    address &&
    `${goal}, run '${formatDnsCommand(verb, { name, data: address }, domain)}' on ${place}`;
  const adviseMove = (newName: string, condition = ''): string | undefined =>
    hasRules(newName)
      ? advise(`${condition}to let the rules for ${newName} take over`, 'remove')
      : condition +
        sh`protect its new name first, with 'weave allow SOURCE ${`${newName}.${domain.slice(0, -1)}`}' on an admin`;
  const kept = (text: string, fix?: string) => RULE_NAME_KEPT.create(subject, text, fix);
  const ignored = (text: string, place?: string) =>
    RULE_NAME_IGNORED.create(subject, text, advise('if you intended that name', 'add', place));
  switch (warning.code) {
    case 'former-host':
      return kept(
        `the host ${warning.holder} is still protected under its former name ${name}`,
        adviseMove(warning.holder),
      );
    case 'former-workload':
      return kept(
        `the workload ${warning.holder} is still protected under its former name ${name}`,
        sh`to give it that name again, run 'weave dns-add ${warning.holder} -h ${name}.${domain.slice(0, -1)}' on its host; otherwise, add rules for its new name`,
      );
    case 'host-renamed':
      return ignored(
        `a protected host was renamed to ${name}, but the existing rules for ${name} do not apply to it`,
      );
    case 'outranked':
      return ignored(
        `the rules for ${name} do not apply to ${address ?? 'a target'}, because other rules protect it and its own host did not give it that name`,
        'its host or gateway',
      );
    case 'vm-name-taken':
      return kept(
        `the VM ${warning.holder} asked to be named ${name} and is protected by the rules for ${name}, but that name resolves to another machine`,
        sh`if it replaces a stopped VM, run 'weave detach ${name}' on the stopped VM's host, and otherwise change its hostname`,
      );
    case 'vm-name-free':
      return kept(
        `the VM ${warning.holder} is protected by the rules for ${name}, but did not get that name because it was taken, and ${name} no longer resolves`,
        advise('to give it that name', 'add'),
      );
    case 'vm-renamed':
      return kept(
        `the VM ${warning.holder} asked to be named ${warning.requested}, but keeps the name ${name} because rules protect it`,
        adviseMove(warning.requested, 'if you renamed it, '),
      );
  }
}
