/**
 * Manages route approvals. Hosts send traffic through a gateway only after an admin has approved
 * that gateway for the subnet. An approval is a `route` entry, signed with the CA key, whose text
 * has this format:
 *
 *   NETWORK PEER-NAME KEY-ID
 *
 * The key ID ties the approval to one host key, so that another host cannot inherit the approval by
 * reusing the peer name. An entry that this version does not understand approves no gateway. Its
 * network stays blocked, so that the traffic does not take the default route unencrypted.
 */

import type { RouteGatewayInfo } from '../../../lib/api/allow-and-route-endpoints.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { derive } from '../../../lib/core/facts.ts';
import { type Cidr, formatCidr } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { parseOrNull, truncateForErrorMessage } from '../../../lib/core/untrusted-text.ts';
import {
  EnforcedPolicies,
  isEnforcedPolicy,
  type PolicyAuthority,
  type PolicyFormat,
  type SavedPolicy,
} from '../../../mesh/members/enforced-policies.ts';
import { RECORD_UNREADABLE } from '../../../mesh/problems.ts';
import type { GatewayContext } from '../context.ts';
import { ROUTE_UNSIGNED } from '../problems.ts';
import { networkSchema, parseRoutedNetwork } from '../route-record.ts';

interface Approval extends SavedPolicy {
  /** The network in canonical CIDR notation. */
  readonly network: string;
  readonly gateway: PeerName;
  readonly keyId: string;
}

export class RouteApprovals {
  readonly #authority: PolicyAuthority;
  readonly #policies: EnforcedPolicies;
  readonly #approvals = derive(() => this.#parseEntries());

  constructor({ store, env }: GatewayContext, authority: PolicyAuthority) {
    this.#authority = authority;
    const format: PolicyFormat = {
      type: 'route',
      subjectOf: (text) => {
        const approval = parseApproval(text);
        if (approval === null) return parseNetwork(text) ?? '';
        return authority.members.store.denylist.has(approval.keyId) ? null : approval.network;
      },
      isReadable: ({ text, hasUnknownFields }) => !hasUnknownFields && parseApproval(text) !== null,
      describeUnreadable,
      describeUnsigned,
    };
    this.#policies = new EnforcedPolicies(store.state.routeApprovals, format, {
      ...authority,
      log: env.log,
      onChange: (routeApprovals) => store.update({ routeApprovals }),
    });
    env.health.watch(() => this.#policies.warnings);
  }

  /** Reloads the route approvals from the membership state. */
  update(): void {
    this.#policies.update();
  }

  /**
   * Returns the subnets that have an approved route. This includes approvals that were signed with
   * a previous CA key and are still enforced, and unreadable ones.
   */
  networks(): string[] {
    const approved = this.#approvals.value.filter(isEnforcedPolicy).map(({ network }) => network);
    const unreadable = [...this.#policies.unreadable].flatMap(
      ({ text }) => parseNetwork(text) ?? [],
    );
    return [...new Set([...approved, ...unreadable])];
  }

  /** Lists the approved LANs, each with the gateways whose approval is valid. */
  listLans(): { cidr: Cidr; gateways: PeerName[] }[] {
    return this.networks()
      .map((network) => ({
        cidr: parseRoutedNetwork(network),
        gateways: this.#approvals.value.flatMap((entry) =>
          entry.network === network && this.has(network, entry.gateway) ? entry.gateway : [],
        ),
      }))
      .filter(({ cidr }) => cidr.prefixLength > 0);
  }

  /** Returns whether the gateway has an approval for the subnet, signed with the current CA key. */
  has(network: string, gateway: PeerName): boolean {
    return this.#findValid(network, gateway) !== undefined;
  }

  /**
   * Lists the gateways that advertise a subnet or are approved for it, with their approval status.
   */
  describe(network: string, offeredBy: readonly PeerName[]): RouteGatewayInfo[] {
    const { members, nicknameOf } = this.#authority;
    const signed = this.#approvals.value.filter(
      (entry) => entry.network === network && entry.status === 'signed',
    );
    return [...new Set([...offeredBy, ...signed.map(({ gateway }) => gateway)])].map((name) => {
      const isOffered = offeredBy.includes(name);
      const approval = isOffered
        ? this.#findValid(network, name)
        : signed.find(({ gateway }) => gateway === name);
      // The gateway's name is printed in a command that the user may paste into a root shell.
      return {
        gateway: members.hostNames.labelOf(name),
        isOffered,
        approvedBy: approval === undefined ? null : nicknameOf(approval.author as PeerName),
      };
    });
  }

  /**
   * Approves a host as a gateway for a subnet, even if the host does not advertise that subnet yet.
   * Returns false if it was already approved.
   * @param host The gateway's nickname or peer name.
   * @throws {RequestError} If this host is a worker, or `host` does not identify one member.
   */
  approve(network: string, host: string): boolean {
    this.#authority.assertAdmin();
    return this.#sign(network, this.#resolve(host));
  }

  /**
   * Revokes a gateway's approval for a subnet. On an admin host, this signs the revocation for the
   * whole network and returns true. A worker host can only discard its local copy of an approval
   * that is no longer signed, and then the result is false, as it is for a repeated revocation.
   * @throws {RequestError} If there has been no such approval since the last password rotation, or
   *   if withdrawing it needs an admin.
   */
  revoke(network: string, host: string): boolean {
    const { members, assertAdmin } = this.#authority;
    const gateway = this.#resolve(host);
    const prefix = `${network} ${formatPeerName(gateway)} `;
    // An unreadable approval may name its gateway in another way, and then any host selects it.
    const isMeant = ({ text }: SavedPolicy): boolean =>
      text.startsWith(prefix) ||
      (parseNetwork(text) === network && !/^\S+ [\da-f:]{17} /.test(text));
    const found = [
      ...this.#find(network, gateway),
      ...[...this.#policies.unreadable].filter(isMeant),
    ];
    if (found.length === 0 || found.some(({ status }) => status === 'signed')) assertAdmin();
    if (found.length === 0) {
      if (members.policies('route').some(({ text }) => text.startsWith(prefix))) return false;
      throw refusal(`${host} is not approved for ${network}; run 'weave route' to list the routes`);
    }
    const texts = found.map(({ text }) => text);
    if (members.isAdmin) this.#policies.sign(texts, false);
    else this.#policies.discard(texts);
    return members.isAdmin;
  }

  /**
   * Approves this host as a gateway for a subnet, or revokes that approval. Returns true if a
   * change was signed. Only admin hosts can sign, so this does nothing on a worker.
   */
  setOwnApproval(network: string, isApproved: boolean): boolean {
    const { isAdmin, name } = this.#authority.members;
    const texts = this.#find(network, name).map(({ text }) => text);
    if (!isAdmin || (!isApproved && texts.length === 0)) return false;
    if (isApproved) return this.#sign(network, name);
    this.#policies.sign(texts, false);
    return true;
  }

  /** Signs an approval. Returns false if it is already signed. */
  #sign(network: string, gateway: PeerName): boolean {
    const key = this.#authority.members.store.acceptedKeyOf(gateway);
    const name = formatPeerName(gateway);
    if (key === null) throw refusal(`${name} is not a member of this network`);
    const text = `${network} ${name} ${key.keyId}`;
    const found = this.#find(network, gateway);
    const outdated = found.flatMap((entry) => (entry.text === text ? [] : entry.text));
    if (found.length === 1 && outdated.length === 0 && this.has(network, gateway)) return false;
    if (outdated.length > 0) this.#policies.sign(outdated, false);
    this.#policies.sign([text], true);
    return true;
  }

  #find(network: string, gateway: PeerName): SavedPolicy[] {
    this.#policies.update();
    return this.#approvals.value.filter(
      (entry) => entry.network === network && entry.gateway === gateway,
    );
  }

  /** Returns the signed approval that matches the gateway's current host key. */
  #findValid(network: string, gateway: PeerName): Approval | undefined {
    const keyId = this.#authority.members.store.acceptedKeyOf(gateway)?.keyId;
    return this.#approvals.value.find(
      (entry) =>
        entry.status === 'signed' &&
        entry.network === network &&
        entry.gateway === gateway &&
        entry.keyId === keyId,
    );
  }

  #resolve(host: string): PeerName {
    const name = this.#authority.members.hostNames.resolve(host);
    if (name !== null) return name;
    throw refusal(
      `no member is called ${truncateForErrorMessage(host)}; use a peer name from 'weave status members'`,
    );
  }

  #parseEntries(): Approval[] {
    return this.#policies.entries.flatMap((entry) => {
      const approval = parseApproval(entry.text);
      return approval === null || this.#policies.unreadable.has(entry)
        ? []
        : { ...entry, ...approval };
    });
  }
}

/** Parses the text of an approval. Returns null unless it is exactly in the canonical format. */
function parseApproval(text: string): Omit<Approval, keyof SavedPolicy> | null {
  const [, network = '', name = '', keyId = ''] = /^(\S+) (\S+) ([0-9a-f]{32})$/.exec(text) ?? [];
  const cidr = parseOrNull(parseRoutedNetwork, network);
  const gateway = parseOrNull(parsePeerName, name);
  if (cidr === null || gateway === null) return null;
  const isCanonical = formatCidr(cidr) === network && formatPeerName(gateway) === name;
  return isCanonical ? { network, gateway, keyId } : null;
}

/** Returns the network with which the text of an approval starts, or null if there is none. */
function parseNetwork(text: string): string | null {
  const [network = ''] = text.split(' ');
  return networkSchema.safeParse(network).data ?? null;
}

function describeUnreadable({ text }: SavedPolicy): Problem {
  const network = parseNetwork(text) ?? 'an unknown network';
  return RECORD_UNREADABLE.create(
    `routes/${network}`,
    `an approval of the route to ${network} needs a newer version, so this host does not use its gateway`,
  );
}

function describeUnsigned({ text, status }: SavedPolicy): Problem {
  const { network, gateway } = parseApproval(text) as Approval;
  const args = `${network} ${formatPeerName(gateway)}`;
  const problem =
    status === 'lost'
      ? `the approval of the route to ${network} was lost when the network password changed`
      : `traffic to ${network} is blocked, because its route is not approved with the current network password`;
  return ROUTE_UNSIGNED.create(
    `routes/${args}`,
    problem,
    sh`restore the route on an admin with 'weave route approve ${args.split(' ')}'; if the route is no longer wanted, discard it here with 'weave route revoke ${args.split(' ')}'`,
  );
}

const refusal = (text: string): RequestError => new RequestError('route-refused', text, 409);
