/**
 * Keeps the publications that this host enforces. They are saved in `state.json`, so that a password
 * which is set by hand, and voids their signatures, neither ends nor hides them.
 */

import { derive } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { sh } from '../../lib/core/shell.ts';
import {
  EnforcedPolicies,
  isEnforcedPolicy,
  type PolicyFormat,
  type SavedPolicy,
} from '../../mesh/members/enforced-policies.ts';
import { firstKeyIdOf } from '../../mesh/members/trust-record.ts';
import { RECORD_UNREADABLE } from '../../mesh/problems.ts';
import type { LocatedPublication } from '../facts.ts';
import { type ListContext, nameOf } from './context.ts';
import { findWorkloadAddress, mapHostAddresses } from './end-addresses.ts';
import { PUBLICATION_FAILED, PUBLICATION_RESTRICTED } from './problems.ts';
import {
  formatPorts,
  type Ports,
  type Publication,
  parseEnds,
  selectPublications,
} from './publication.ts';

export const listServerPorts = (entries: readonly SavedPolicy[], host: PeerName): Ports[] =>
  entries.filter(isEnforcedPolicy).flatMap(({ text }) => {
    const server = parseEnds(text)?.server;
    return server?.host === host ? server.ports : [];
  });

export class PublicationList {
  readonly #context: ListContext;
  readonly #policies: EnforcedPolicies;
  readonly #inForce = derive(() => {
    this.#policies.update();
    const entries = this.#policies.entries.filter(isEnforcedPolicy);
    return selectPublications(entries, this.#context.authority.members);
  });

  constructor(context: ListContext) {
    const { authority, store, env } = context;
    this.#context = context;
    this.#policies = new EnforcedPolicies(store.state.publications, createFormat(context), {
      ...authority,
      log: env.log,
      onChange: (publications) => store.update({ publications }),
    });
    env.health.watch(() => this.#policies.warnings);
  }

  /** Returns the publications in force, which are a fact. */
  list(): readonly Publication[] {
    return this.#inForce.value;
  }

  /** Like `list`, with the current address of each target, which may be a container's. */
  listWithAddresses(): LocatedPublication[] {
    const all = this.list();
    const hosts = all.length === 0 ? null : mapHostAddresses(this.#context);
    return all.map((each) => {
      const { host, workload } = each.target;
      const address =
        workload === undefined
          ? (hosts?.get(host) ?? null)
          : findWorkloadAddress(this.#context, each.target);
      return { ...each, address };
    });
  }

  /** Lists a server's ports, including those of the entries that lack a member's key for now. */
  listPortsOf(host: PeerName): Ports[] {
    this.#policies.update();
    return listServerPorts(this.#policies.entries, host);
  }

  /** Returns the entries that lack a valid signature, whether or not they are still enforced. */
  listUnsigned(): readonly SavedPolicy[] {
    this.#policies.update();
    return this.#policies.entries.filter(({ status }) => status !== 'signed');
  }

  /** @throws {RequestError} `not-admin` or `membership-full`. */
  sign({ add = [], remove = [] }: Partial<Record<'add' | 'remove', readonly string[]>>): void {
    this.#policies.signChanges([
      ...remove.map((text) => ({ text, isActive: false })),
      ...add.map((text) => ({ text, isActive: true })),
    ]);
  }
}

const createFormat = (context: ListContext): PolicyFormat => ({
  type: 'publication',
  subjectOf: (text) => {
    const ends = parseEnds(text);
    if (ends === null) return text;
    const { members } = context.authority;
    const { server, target, keyIds } = ends;
    // A removed host takes its publications with it. One that has renewed its key keeps them.
    const hasEnded = [server, target].some(({ host }, at) => {
      const key = members.store.acceptedKeyOf(host);
      const keyId = keyIds[at] as string;
      return members.store.denylist.has(keyId) && (key === null || firstKeyIdOf(key) !== keyId);
    });
    return hasEnded ? null : `${server.host} ${formatPorts(server.ports)}`;
  },
  isReadable: ({ text, hasUnknownFields }) => !hasUnknownFields && parseEnds(text) !== null,
  describeUnreadable: () =>
    RECORD_UNREADABLE.create(
      'publications',
      'a publication needs a newer version, so this host does not apply it',
    ),
  describeUnsigned: ({ text, status }) => {
    const { server, target } = parseEnds(text) as NonNullable<ReturnType<typeof parseEnds>>;
    const [from, to] = [server, target].map(
      ({ host, ports, workload }) => `${workload ?? nameOf(context, host)}:${formatPorts(ports)}`,
    ) as [string, string];
    const [kind, cause] =
      status === 'lost'
        ? [PUBLICATION_FAILED, 'was lost when the network password changed']
        : [
            PUBLICATION_RESTRICTED,
            'is not signed with the current network password, so only the hosts that have saved it apply it',
          ];
    return kind.create(
      `publications/signature of ${from}`,
      `the publication of ${from} ${cause}`,
      sh`on an admin, run 'weave publish ${from} ${to}' to keep it, or 'weave publish --remove ${from}'`,
    );
  },
});
